//! Parses requests: method, path, query parameters and JSON body.
//!
//! A body takes at most [`BODY_BYTES_MAX`] of memory.

use std::time::Duration;

use api::limits::BODY_BYTES_MAX;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, Method, header};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use identity::TokenHash;
use parking_lot::Mutex;
use serde_json::Value;
use spec::explain::document_hints::syntax_error;
use transfer::TransferBody;
use views::request::principal::Principal;
use views::request::query_params::QueryParams;

use crate::limits::BODY_SECONDS_MAX;
use crate::requests::cost::Cost;
use crate::requests::credentials::{AuthenticationError, adopt_cookie, token_hash};
use crate::responses::error::{ApiError, ApiResult};
use crate::transport::server::ClientConnection;

/// Header to which masters add themselves when they proxy a request; the name is Marathon's. `Via` holds the
/// same for other proxies.
pub(crate) const MARATHON_VIA: &str = "x-marathon-via";
/// Header with the addresses that a request was sent from, beginning with its client.
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// Header with which a master says that the client of a proxied request is a process of its machine. It only counts if the
/// sender has proved that it is a master.
pub(crate) const LOCAL_CLIENT: HeaderName = HeaderName::from_static("x-gantry-local-client");

/// A request as handlers see it, without its body.
#[derive(Debug)]
pub(crate) struct ApiRequest {
    pub method: Method,
    /// The path as the client sent it, still percent-encoded.
    pub path: String,
    /// The path and the query as the client sent them.
    pub target: String,
    /// The cost of its operation; `Measured` for a request that was not looked up in the table of routes.
    pub cost: Cost,
    pub query: QueryParams,
    /// `host:port` of a request target in absolute form (`GET http://host:port/path`).
    authority: Option<Authority>,
    pub headers: HeaderMap,
    pub client: ClientConnection,
    /// The hash of the access token; `None` without credentials, and an error if they contain none. It is computed once, and
    /// looked up in the current state whenever the rights of the client are checked.
    pub token: Option<Result<TokenHash, AuthenticationError>>,
    /// Who has sent the request. An error until [`Self::set_principal`] is called, so it has no rights by default.
    pub principal: Result<Principal, AuthenticationError>,
    /// The connection itself, once it is no longer used for HTTP. Only servers with upgrades set it.
    pub upgrade: Option<OnUpgrade>,
    /// The body of a [`Cost::Transfer`] that is no read, until it is taken.
    upload: Mutex<Option<TransferBody>>,
}

impl ApiRequest {
    /// Whether it may touch the data, passwords and mirrors of a protected group.
    pub fn overrides_protection(&self) -> bool {
        self.headers.get(api::OVERRIDE_PROTECTION).is_some_and(|value| value == "true")
    }

    /// Whether its client may send traffic to the tasks that it learns of, as Traefik does. The web UI has paths of its own.
    pub fn may_direct_traffic(&self) -> bool {
        self.headers.get(header::USER_AGENT).is_none_or(|agent| agent != api::OWN_CLIENT)
    }

    /// Splits a request into its parsed head and its unread body.
    pub fn new(request: Request) -> (Self, Body) {
        let (mut parts, body) = request.into_parts();
        let mut query = QueryParams::parse(parts.uri.query().unwrap_or_default());
        query.hides_values = true;
        adopt_cookie(&mut parts.headers);
        let request = Self {
            path: parts.uri.path().to_owned(),
            cost: Cost::Measured,
            target: parts.uri.path_and_query().map_or("/", |target| target.as_str()).to_owned(),
            query,
            authority: parts.uri.authority().cloned(),
            client: parts.extensions.remove().unwrap_or_else(ClientConnection::local),
            token: token_hash(&parts.headers),
            principal: Err(AuthenticationError::NoToken),
            upgrade: parts.extensions.remove(),
            upload: Mutex::default(),
            method: parts.method,
            headers: parts.headers,
        };
        (request, body)
    }

    /// Whether the body is streamed to the handler or to the leader, and never in memory as a whole.
    pub fn is_upload(&self) -> bool {
        self.cost == Cost::Transfer && !self.is_read()
    }

    /// Keeps the body of an upload for [`Self::take_upload`].
    pub(crate) fn set_upload(&mut self, body: Body) {
        let body =
            if body.is_end_stream() { TransferBody::default() } else { TransferBody::of_request(body) };
        self.upload = Mutex::new(Some(body));
    }

    /// Takes the body of an upload. It is empty after the first call.
    pub(crate) fn take_upload(&self) -> TransferBody {
        self.upload.lock().take().unwrap_or_default()
    }

    /// Whether the request can be handled or passed on once more.
    pub(crate) fn is_repeatable(&self) -> bool {
        !self.is_upload() || self.upload.lock().is_some()
    }

    /// Sets who has sent the request.
    pub(crate) fn set_principal(&mut self, principal: Result<Principal, AuthenticationError>) {
        self.query.hides_values = !principal.as_ref().is_ok_and(Principal::sees_values);
        self.principal = principal;
    }

    /// Returns whether the request only reads. Requests that do more may not come from another site, and are not repeated when
    /// their outcome is unknown. `GET /v1/exec` runs a command.
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && self.cost != Cost::Session
    }

    /// Returns whether the request reads, or only says what a change would do.
    pub(crate) fn changes_nothing(&self) -> bool {
        self.is_read() || self.cost == Cost::Plan || self.query.flag("dryRun", false)
    }

    /// Returns whether the client takes JSON. A client that does not say what it takes does.
    pub(crate) fn accepts_json(&self) -> bool {
        let accepted = self.headers.get_all(header::ACCEPT).iter().filter_map(|kinds| kinds.to_str().ok());
        let kinds = accepted.flat_map(|kinds| kinds.split(','));
        let kinds = kinds.map(|kind| kind.split(';').next().unwrap_or_default().trim());
        let mut kinds = kinds.filter(|kind| !kind.is_empty()).peekable();
        let is_json = |kind: &str| {
            ["*/*", "application/*", "application/json"].iter().any(|json| kind.eq_ignore_ascii_case(json))
        };
        kinds.peek().is_none() || kinds.any(is_json)
    }

    /// Returns every `host:port` that the request names as its target; `?` stands for a value that is not
    /// text.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        let target = self.authority.iter().map(Authority::as_str);
        target.chain(self.headers.get_all(header::HOST).iter().map(|host| host.to_str().unwrap_or("?")))
    }

    /// Returns the `Host` that the client used, if it is text and can be sent back in a header.
    pub fn host(&self) -> Option<&str> {
        self.headers.get(header::HOST).and_then(|host| host.to_str().ok())
    }
}

/// Bytes of the body of a refused request which are read and discarded, so that a client that writes all of it before it reads
/// gets the answer.
const DISCARD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Reads a whole body into memory, so that the request can be sent to another master.
pub(crate) async fn read_body(headers: &HeaderMap, body: Body) -> ApiResult<Bytes> {
    let expects = headers.contains_key(header::EXPECT);
    tokio::time::timeout(
        Duration::from_secs(BODY_SECONDS_MAX),
        read_limited(body, declared_length(headers), expects),
    )
    .await
    .map_err(|_| ApiError::bad_request("The body did not arrive in time"))?
}

/// Reads and discards the body of a request that was refused before its body was needed.
pub(crate) async fn discard_body(headers: &HeaderMap, body: Body) {
    // A client that sent `Expect` has not sent the body yet.
    if !headers.contains_key(header::EXPECT) {
        let time = Duration::from_secs(BODY_SECONDS_MAX);
        let _is_in_time = tokio::time::timeout(time, discard(body, 0)).await;
    }
}

/// Parses a JSON body and refuses other content types (marathon.md section 0).
pub(crate) fn parse_json(headers: &HeaderMap, body: &Bytes) -> ApiResult<Value> {
    if !declares_json(headers) {
        return Err(ApiError::unsupported_media_type());
    }
    parse_json_of_any_type(body)
}

/// Parses a JSON body and ignores its content type, for the resources that do not declare one in Marathon.
pub(crate) fn parse_json_of_any_type(body: &Bytes) -> ApiResult<Value> {
    // Editors on Windows begin a file with a byte order mark. Marathon skips it, too.
    let text = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    if text.iter().all(u8::is_ascii_whitespace) {
        return Err(ApiError::missing_body());
    }
    serde_json::from_slice(text).map_err(|error| ApiError::invalid_json(syntax_error(&error)))
}

fn declares_json(headers: &HeaderMap) -> bool {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return true;
    };
    let essence = value.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
    ["application/json", "text/json"].iter().any(|json| essence.eq_ignore_ascii_case(json))
}

fn declared_length(headers: &HeaderMap) -> usize {
    headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok()).unwrap_or(0)
}

async fn read_limited(mut body: Body, declared: usize, expects: bool) -> ApiResult<Bytes> {
    if declared > BODY_BYTES_MAX {
        // A client that sent `Expect` has not sent the body yet, so there is nothing to discard.
        if !expects {
            discard(body, 0).await;
        }
        return Err(ApiError::body_too_large(BODY_BYTES_MAX));
    }
    let mut received = BytesMut::with_capacity(declared);
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            return Err(ApiError::bad_request("The body ended early"));
        };
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if received.len() + data.len() > BODY_BYTES_MAX {
            let read = received.len() + data.len();
            drop(received);
            discard(body, read).await;
            return Err(ApiError::body_too_large(BODY_BYTES_MAX));
        }
        received.extend_from_slice(&data);
    }
    Ok(received.freeze())
}

async fn discard(mut body: Body, mut discarded: usize) {
    while let Some(Ok(frame)) = body.frame().await {
        discarded += frame.data_ref().map_or(0, Bytes::len);
        if discarded > DISCARD_BYTES_MAX {
            return;
        }
    }
}

/// A document up to this size takes less than a millisecond to validate, unless it has regular expressions.
pub(crate) const SMALL_BYTES_MAX: usize = 16 * 1024;

/// The parsed JSON body of a request.
pub(crate) struct JsonDocument {
    pub json: Value,
    /// Whether validating it takes long.
    pub is_large: bool,
}

impl JsonDocument {
    /// Parses the JSON body of a request.
    pub fn parse(request: &ApiRequest, body: &Bytes) -> ApiResult<Self> {
        Ok(Self { json: parse_json(&request.headers, body)?, is_large: is_large(body) })
    }

    /// Parses the JSON body of a request and ignores its content type.
    pub(crate) fn parse_of_any_type(body: &Bytes) -> ApiResult<Self> {
        Ok(Self { json: parse_json_of_any_type(body)?, is_large: is_large(body) })
    }
}

/// Returns whether validating a document takes long. Even a short one may have constraints with regular expressions that take
/// long to compile. The name of their operator ends in `LIKE`, unless characters are escaped.
pub(crate) fn is_large(document: &[u8]) -> bool {
    document.len() > SMALL_BYTES_MAX || contains(document, b"LIKE") || contains(document, br"\u")
}

/// Whether a document contains a text. Its length is known to the compiler, so that no function is called at each position.
fn contains<const LENGTH: usize>(document: &[u8], text: &[u8; LENGTH]) -> bool {
    document.windows(LENGTH).any(|part| part == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::RouteMatch;

    #[test]
    fn a_request_has_no_rights_until_its_client_is_known() {
        let (mut request, _) = ApiRequest::new(Request::new(Body::empty()));
        let is_refused = |request: &ApiRequest| {
            let permission = RouteMatch::of("GET", "/v2/apps").route.permission;
            permission.check(&request.principal, true, "/", Vec::new).is_err()
        };
        assert!(is_refused(&request) && request.query.hides_values);
        request.set_principal(Ok(Principal::local()));
        assert!(!is_refused(&request) && !request.query.hides_values);
    }

    #[test]
    fn clients_rule_4_booleans_in_any_case() {
        let query = QueryParams::parse("force=True&scale=FALSE&wipe=true&x=1");
        assert!(query.flag("force", false) && query.flag("wipe", false));
        assert!(!query.flag("scale", true) && !query.flag("x", true) && query.flag("absent", true));
    }

    #[test]
    fn a_byte_order_mark_before_json_is_skipped() {
        let parsed = |text: &'static [u8]| parse_json_of_any_type(&Bytes::from_static(text));
        assert!(parsed(b"\xef\xbb\xbf{\"a\": 1}").is_ok_and(|json| json["a"] == 1));
        assert!(parsed(b"{} and more").is_err());
    }

    #[test]
    fn large_documents_and_regular_expressions_take_long_to_validate() {
        assert!(is_large(&[b' '; SMALL_BYTES_MAX + 1]) && !is_large(&[b' '; SMALL_BYTES_MAX]));
        for (constraint, is_long) in [
            (r#"["host", "UNLIKE", "a.*"]"#, true),
            (r#"["host", "\u004cIKE", "a.*"]"#, true),
            (r#"["host", "UNIQUE"]"#, false),
        ] {
            assert_eq!(is_large(constraint.as_bytes()), is_long, "{constraint}");
        }
    }

    #[test]
    fn query_parameters_are_decoded_and_may_repeat() {
        let query = QueryParams::parse("embed=app.tasks&embed=app%2Ecounts&label=a+in+(b)&flag");
        assert_eq!(query.get_all("embed").collect::<Vec<_>>(), ["app.tasks", "app.counts"]);
        assert_eq!(query.get("label"), Some("a in (b)"));
        assert_eq!(query.get("flag"), Some(""));
        assert_eq!(query.with("embed", None), "label=a+in+%28b%29");
        assert_eq!(query.with("label", Some("ä&b")), "embed=app.tasks&embed=app.counts&label=%C3%A4%26b");
    }
}
