//! Handlers of `/v1/maintenance` and `/v1/error-pages`.

use axum::http::StatusCode;
use base::ids::GroupId;
use routes::{PageKind, parse_network};
use spec::limits::ROUTE_RULES_BYTES_MAX;
use state::{Command, IngressPage};

use crate::context::ApiContext;
use crate::handlers::changes;
use crate::handlers::rights::group_id;
use crate::limits::INGRESS_PAGE_BYTES_MAX;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// A missing id is not taken for `/`, which would close every site.
fn id_of(request: &ApiRequest) -> ApiResult<GroupId> {
    let id = request.query.get("id").filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| ApiError::unprocessable("The parameter 'id' must name an app or a group"))?;
    group_id(&format!("/{}", id.trim_matches('/')))
}

/// `PUT`.
pub(crate) async fn put(api: &ApiContext, request: &ApiRequest, kind: PageKind, body: &[u8]) -> ApiResult {
    let id = id_of(request)?;
    let state = api.cluster.state();
    if !id.is_root() && !state.has_group(id.as_str()) && state.app_by_path(id.as_str()).is_none() {
        return Err(ApiError::not_found(format!("There is no app or group {id}")));
    }
    // That is how the UI and other JSON clients send nothing.
    let body = if body == b"{}" { &[] } else { body };
    let fits = body.len() <= INGRESS_PAGE_BYTES_MAX && (kind == PageKind::Maintenance || !body.is_empty());
    let html = str::from_utf8(body).ok().filter(|_| fits).ok_or_else(|| {
        ApiError::unprocessable(format!(
            "The page must be HTML in UTF-8, of at most {INGRESS_PAGE_BYTES_MAX} bytes"
        ))
    })?;
    let listed = request.query.get_all("allow").collect::<Vec<_>>().join(",");
    let allow: Option<_> =
        listed.split([',', ' ']).filter(|text| !text.is_empty()).map(parse_network).collect();
    let allow = allow.filter(|_| listed.len() <= ROUTE_RULES_BYTES_MAX).ok_or_else(|| {
        ApiError::unprocessable(
            "'allow' must be a short list of IP addresses, or of networks such as 10.0.0.0/8",
        )
    })?;
    // A change of `allow` alone must not bring back the built-in page.
    let kept = || state.ingress_pages.get(&(id.clone(), kind))?.html.clone();
    let page = IngressPage { html: if html.is_empty() { kept() } else { Some(html.to_owned()) }, allow };
    changes::execute(api, Command::SetIngressPage { id, kind, page: Some(page.into()) }).await?;
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}

/// `DELETE`. It can be repeated, but does not pretend to end the maintenance of a group around the id.
pub(crate) async fn remove(api: &ApiContext, request: &ApiRequest, kind: PageKind) -> ApiResult {
    let id = id_of(request)?;
    let state = api.cluster.state();
    match id.enclosing().find(|group| state.ingress_pages.contains_key(&(group.clone(), kind))) {
        Some(group) if group != id => {
            return Err(ApiError::conflict(format!("This is set for all of {group}, not for {id}")));
        }
        None if !id.is_root()
            && !state.has_group(id.as_str())
            && state.app_by_path(id.as_str()).is_none() =>
        {
            return Err(ApiError::not_found(format!("There is no app or group {id}")));
        }
        _ => changes::execute(api, Command::SetIngressPage { id, kind, page: None }).await?,
    };
    Ok(response::plain(StatusCode::NO_CONTENT, ""))
}
