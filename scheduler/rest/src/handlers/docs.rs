//! `GET /docs`: the documentation of this version, with a search (`/docs/search?q=...`). The program that runs the master has its
//! files ([`MasterOptions::docs`](master::context::options::MasterOptions)).

use axum::http::{StatusCode, header};

use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// What pages may load: files of this master, and neither scripts nor styles within the page. The search is a form.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                           base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// Pictures have their styles within them.
const PICTURE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

/// Sends a file.
pub(crate) fn show(api: &ApiContext, request: &ApiRequest, path: &str) -> ApiResult {
    let file = (api.cluster.options().docs)(path, request.query.get("q").unwrap_or_default());
    let file =
        file.ok_or_else(|| ApiError::not_found(format!("There is no page '/docs/{path}': see /docs")))?;
    let policy = if file.content_type.starts_with("image/") { PICTURE_POLICY } else { PAGE_POLICY };
    let response = response::plain(StatusCode::OK, file.body);
    let response = response::with_header(response, header::CONTENT_TYPE, file.content_type);
    let response = response::with_header(response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    Ok(response::with_header(response, header::CONTENT_SECURITY_POLICY, policy))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt;
    use master::context::MasterContext;
    use master::context::options::{DocsFile, MasterOptions};
    use tokio_util::sync::CancellationToken;

    use super::*;

    fn two_pages(path: &str, query: &str) -> Option<DocsFile> {
        let body = match path {
            "apps" => "<h1>Apps</h1>".to_owned(),
            "search" => format!("found: {query}"),
            _ => return None,
        };
        Some(DocsFile { content_type: "text/html", body: body.into_bytes().into() })
    }

    fn get(target: &str) -> ApiResult {
        let options = MasterOptions { docs: two_pages, ..crate::tests::options() };
        let api = ApiContext::new(MasterContext::new(options).0, CancellationToken::new());
        let (request, target, _) =
            crate::routes::parse(Request::builder().uri(target).body(Body::empty()).unwrap());
        show(&api, &request, &target.id)
    }

    #[tokio::test]
    async fn pages_load_nothing_from_elsewhere() {
        let page = get("/docs/apps").unwrap();
        assert_eq!(page.headers()[header::CONTENT_TYPE], "text/html");
        assert_eq!(page.headers()[header::CONTENT_SECURITY_POLICY], PAGE_POLICY);
        assert_eq!(get("/docs/nowhere").unwrap_err().into_response().status(), StatusCode::NOT_FOUND);
    }

    #[tokio::test]
    async fn the_search_page_gets_the_text_that_is_searched_for() {
        for (target, expected) in
            [("/docs/search?q=back+up%21", "found: back up!"), ("/docs/search", "found: ")]
        {
            let page = get(target).unwrap().into_body().collect().await.unwrap().to_bytes();
            assert_eq!(page, expected, "{target}");
        }
    }
}
