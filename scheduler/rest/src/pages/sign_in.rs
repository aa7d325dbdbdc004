//! Signing in with a browser. The token goes into a cookie, which [`credentials`](crate::requests::credentials) reads; the masters
//! keep no sessions, so a revoked token ends them all.

use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use identity::AccessToken;
use system::clock::now;
use ui::SignInPage;
use views::request::query_params::QueryParams;

use super::{add_page_headers, html_response};
use crate::context::ApiContext;
use crate::requests::credentials::{AuthenticationError, cookie_name};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// Size of the largest form that is read: a token, and the address of a page.
const FORM_BYTES_MAX: usize = 16 * 1024;
const NOT_VALID: &str = "This token is not known, was revoked or has expired.";

/// `GET /ui/sign-in`: the page, also for a cluster that requires no token.
pub(crate) fn show(api: &ApiContext, request: &ApiRequest) -> Response {
    page(api, request, StatusCode::OK, "/ui", None)
}

/// `POST /ui/sign-in` with the form of that page: has the browser keep a valid token, and leads to the page that was asked for.
pub(crate) fn accept(api: &ApiContext, request: &ApiRequest, body: &Bytes) -> ApiResult {
    if request.principal == Err(AuthenticationError::NoTls) {
        return Err(ApiError::forbidden(AuthenticationError::NoTls.to_string()));
    }
    let form = std::str::from_utf8(body).ok().filter(|form| form.len() <= FORM_BYTES_MAX);
    let form = QueryParams::parse(form.unwrap_or_default());
    let next = form.get("next").filter(|next| is_own_address(next)).unwrap_or("/ui");
    let master = api.cluster.unrestricted();
    let token = form.get("token").and_then(|token| token.parse::<AccessToken>().ok());
    let Some(token) = token.filter(|token| master.state().access.token(token.hash(), now()).is_some()) else {
        api.refusals.record(master, request, NOT_VALID.to_owned());
        return Ok(page(api, request, StatusCode::FORBIDDEN, next, Some(NOT_VALID)));
    };
    Ok(lead_to(request, next, &token.to_string()))
}

/// `POST /ui/sign-out`: has the browser forget its token.
pub(crate) fn sign_out(request: &ApiRequest) -> Response {
    lead_to(request, "/ui", "; Max-Age=0")
}

/// Changes a response with the status 401 for a browser. A person gets the page for signing in, and a script keeps its JSON. Neither
/// is asked for a password, which would open a dialog of the browser.
pub(crate) fn invite(api: &ApiContext, request: &ApiRequest, response: &mut Response) {
    let mut accepted = request.headers.get_all(header::ACCEPT).iter().filter_map(|kinds| kinds.to_str().ok());
    if request.method == Method::GET && accepted.any(|kinds| kinds.contains("text/html")) {
        let refusal = (request.principal == Err(AuthenticationError::InvalidToken)).then_some(NOT_VALID);
        *response = page(api, request, StatusCode::UNAUTHORIZED, &request.target, refusal);
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        add_page_headers(request, "", response);
    }
    response
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Gantry\""));
}

fn page(
    api: &ApiContext,
    request: &ApiRequest,
    status: StatusCode,
    next: &str,
    refusal: Option<&str>,
) -> Response {
    let label = api.cluster.options().label.as_ref();
    html_response(status, SignInPage { label, next, refusal, has_token: request.token.is_some() }.render())
}

/// Whether an address stays on this master. Browsers take `//host` and `/\host` for other sites, and drop tabs.
fn is_own_address(address: &str) -> bool {
    let is_plain = address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    is_plain && address.starts_with('/') && !address.starts_with("//")
}

/// Redirects, and sets the cookie. Scripts cannot read it, and it ends when the browser is closed.
fn lead_to(request: &ApiRequest, address: &str, value: &str) -> Response {
    // A proxy may have ended TLS.
    let origin = request.headers.get(header::ORIGIN);
    let has_tls = request.client.proof.has_tls()
        || origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let secure = if has_tls { "; Secure" } else { "" };
    let cookie = format!("{}={value}; Path=/; HttpOnly; SameSite=Lax{secure}", cookie_name(&request.headers));
    let response =
        response::with_header(response::plain(StatusCode::SEE_OTHER, ""), header::LOCATION, address);
    response::with_header(response, header::SET_COOKIE, &cookie)
}
