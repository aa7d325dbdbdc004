//! Refuses requests for an unknown host name, those that a page of another site causes a browser to send, and huge heads.
//!
//! Cross-site writes: the API listens on loopback by default, where a browser on the same machine reaches it, so a page of
//! any site could send a POST, or open a WebSocket and run a command. Browsers add `Origin` to such requests, and one that
//! differs from `Host` is refused. On a connection with TLS its scheme has to be `https` as well: an attacker who can change
//! the traffic can put a page into `http://` of the same name. Without TLS here, a proxy may have ended it, so both schemes
//! are allowed. Other programs send no `Origin`.

use axum::http::{HeaderMap, Method, header};
use views::request::query_params::QueryParams;

use crate::context::ApiContext;
use crate::limits::{HTTP_HEAD_BYTES_MAX, HTTP_PARAMETERS_MAX};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::routes::HostCheck;

/// Refuses a request whatever the rights of its client are.
pub(super) fn check(api: &ApiContext, request: &ApiRequest, hosts: HostCheck) -> ApiResult<()> {
    if hosts == HostCheck::All || hosts == HostCheck::Browsers && is_from_browser(&request.headers) {
        api.allowed_hosts.check(request, api.cluster.unrestricted())?;
    }
    check_origin(request)?;
    check_head_size(request)?;
    check_query_size(&request.query)
}

/// The server's buffer bounds only what one read adds to, so it lets a head pass that arrives at once.
fn check_head_size(request: &ApiRequest) -> ApiResult<()> {
    let headers =
        request.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    if request.target.len() + headers.sum::<usize>() <= HTTP_HEAD_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the request line and the headers can have at most {HTTP_HEAD_BYTES_MAX} bytes");
    Err(ApiError::head_too_large(message))
}

/// Returns whether a browser has sent the request. Browsers add `Accept-Language` to every request, and a page can change
/// it but not remove it (Fetch standard, "HTTP-network-or-cache fetch").
pub(super) fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ACCEPT_LANGUAGE) || headers.contains_key(header::ORIGIN)
}

/// Refuses a request that changes something or runs a command, and was sent by a page of another site.
fn check_origin(request: &ApiRequest) -> ApiResult<()> {
    let headers = &request.headers;
    if request.is_read() || request.method == Method::OPTIONS {
        return Ok(());
    }
    let Some(origin) = headers.get(header::ORIGIN) else {
        return Ok(());
    };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    let has_tls = request.client.proof.has_tls();
    let is_own = origin.zip(host).is_some_and(|((scheme, site), host)| {
        site.eq_ignore_ascii_case(host) && (!has_tls || scheme.eq_ignore_ascii_case("https"))
    });
    if is_own { Ok(()) } else { Err(ApiError::cross_site()) }
}

/// Refuses a query of very many parameters, which would take much memory while the body of its request is awaited.
fn check_query_size(query: &QueryParams) -> ApiResult<()> {
    if query.iter().count() <= HTTP_PARAMETERS_MAX {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("a query can have at most {HTTP_PARAMETERS_MAX} parameters")))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;

    use super::*;
    use crate::transport::client_proof::ClientProof;

    fn allowed(method: &Method, path: &str, origin: Option<&'static str>) -> bool {
        allowed_on(ClientProof::Plain, method, path, origin)
    }

    fn allowed_on(proof: ClientProof, method: &Method, path: &str, origin: Option<&'static str>) -> bool {
        let request = Request::builder().method(method).uri(path).header(header::HOST, "127.0.0.1:8080");
        let request =
            origin.into_iter().fold(request, |request, origin| request.header(header::ORIGIN, origin));
        let (mut request, ..) = crate::routes::parse(request.body(Body::empty()).unwrap());
        request.client.proof = proof;
        check_origin(&request).is_ok()
    }

    #[test]
    fn a_page_without_tls_is_another_site_than_the_api_with_tls() {
        let exec = "/v1/exec/web.instance-1?command=ls";
        for (method, path) in [(Method::POST, "/v2/apps"), (Method::GET, exec)] {
            for (proof, is_http_allowed) in [
                (ClientProof::Encrypted, false),
                // A proxy may have ended TLS.
                (ClientProof::Plain, true),
                (ClientProof::Trusted, true),
            ] {
                let from = |origin| allowed_on(proof, &method, path, Some(origin));
                assert_eq!(from("http://127.0.0.1:8080"), is_http_allowed, "{proof:?} {method}");
                assert!(from("https://127.0.0.1:8080"), "{proof:?} {method}");
            }
        }
    }

    #[test]
    fn writes_and_commands_from_other_sites_are_refused() {
        let (apps, exec) = ("/v2/apps", "/v1/exec/web.instance-1?command=ls");
        assert!(allowed(&Method::GET, apps, Some("http://evil.example")));
        for (method, path) in [
            (Method::POST, apps),
            (Method::PUT, apps),
            (Method::PATCH, apps),
            (Method::DELETE, apps),
            (Method::GET, exec),
        ] {
            assert!(allowed(&method, path, None));
            assert!(allowed(&method, path, Some("http://127.0.0.1:8080")));
            for origin in ["http://evil.example", "http://127.0.0.1:9090", "null"] {
                assert!(!allowed(&method, path, Some(origin)), "{method} {path} {origin}");
            }
        }
    }
}
