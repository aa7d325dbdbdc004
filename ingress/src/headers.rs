//! Checks the head of a request, and rewrites heads in both directions.

use hyper::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, HeaderMap, HeaderName, HeaderValue,
    SET_COOKIE, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::http::uri::{PathAndQuery, Scheme};
use hyper::{Method, StatusCode, Uri, Version};
use routes::{BackendProtocol, HttpRoute};

use crate::front::Visitor;
use crate::limits::{HEAD_BYTES_MAX, HEADERS_MAX};

/// A response of the ingress itself: its status and its cause, which the client only learns with 4xx.
#[derive(Clone, Copy)]
pub struct OwnAnswer(pub StatusCode, pub &'static str);

const BAD_HOST: OwnAnswer = OwnAnswer(StatusCode::BAD_REQUEST, "The request needs exactly one valid host.\n");
pub(crate) const BAD_PATH: OwnAnswer =
    OwnAnswer(StatusCode::BAD_REQUEST, "The path of the request is invalid.\n");

/// What a request asks for, as the client wrote it.
pub struct RequestTarget {
    /// The host, with its port if it has one.
    pub authority: HeaderValue,
    pub uri: Uri,
}

impl RequestTarget {
    /// Checks a request's head.
    pub fn of(head: &Parts) -> Result<Self, OwnAnswer> {
        let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
        let headers: usize = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        if target + headers > HEAD_BYTES_MAX || head.headers.len() > HEADERS_MAX {
            return Err(OwnAnswer(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                "The request's head is too large.\n",
            ));
        }
        if head.method == Method::CONNECT {
            return Err(OwnAnswer(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported.\n"));
        }
        if !head.uri.path().starts_with('/') {
            return Err(BAD_PATH);
        }
        if head
            .headers
            .get_all(TRANSFER_ENCODING)
            .iter()
            .any(|value| !value.as_bytes().eq_ignore_ascii_case(b"chunked"))
        {
            return Err(OwnAnswer(
                StatusCode::BAD_REQUEST,
                "The only supported transfer coding is chunked.\n",
            ));
        }
        let mut hosts = head.headers.get_all(HOST).iter();
        let authority = match (head.uri.authority(), hosts.next(), hosts.next()) {
            (Some(authority), _, None) => HeaderValue::from_str(authority.as_str()).or(Err(BAD_HOST))?,
            (None, Some(host), None) => host.clone(),
            // Health checks of other load balancers ask like this.
            (None, None, _) if head.version == Version::HTTP_10 => HeaderValue::from_static("localhost"),
            _ => return Err(BAD_HOST),
        };
        let target = Self { authority, uri: head.uri.clone() };
        let (host, port) = target.host_and_port();
        let extra: &[u8] = if host.starts_with('[') { b"[:.]" } else { b".-_" };
        let valid = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || extra.contains(&byte));
        if host.is_empty() || !valid || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(BAD_HOST);
        }
        Ok(target)
    }

    pub fn host_and_port(&self) -> (&str, &str) {
        host_and_port(&self.authority)
    }

    /// Returns the query with its `?`.
    pub fn query(&self) -> &str {
        self.path_and_query().find('?').map_or("", |start| &self.path_and_query()[start..])
    }

    pub fn path_and_query(&self) -> &str {
        self.uri.path_and_query().map_or("/", |target| target.as_str())
    }
}

pub fn host_and_port(authority: &HeaderValue) -> (&str, &str) {
    let authority = authority.to_str().unwrap_or_default();
    authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, ""))
}

/// Returns whether a backend might resolve `path` to something outside the prefix that it seems to have.
pub fn climbs(path: &str) -> bool {
    if !path.contains("..") && !path.contains('%') {
        return false;
    }
    let decoded = path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    // Servlet containers ignore what follows a semicolon.
    decoded.split(['/', '\\']).any(|segment| segment.split(';').next() == Some(".."))
}

pub fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    separator: char,
) -> impl Iterator<Item = &'a str> {
    let values =
        headers.get_all(name).into_iter().filter_map(|value| std::str::from_utf8(value.as_bytes()).ok());
    values.flat_map(move |value| value.split(separator)).map(str::trim)
}

pub fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    tokens(headers, name, ',').any(|found| found.eq_ignore_ascii_case(token))
}

/// Returns the protocol to which a request wants to switch. HTTP/2 is refused, since its requests would bypass the routes.
pub(crate) fn wanted_upgrade(head: &Parts) -> Option<HeaderValue> {
    let protocol = head.headers.get(UPGRADE)?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    let allowed = head.version == Version::HTTP_11 && !name.contains("h2") && !name.contains("http/");
    (allowed && has_token(&head.headers, &CONNECTION, "upgrade")).then(|| protocol.clone())
}

/// Asks for a switch of protocols, or confirms it.
pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Removes the headers that concern only one connection (RFC 9110, section 7.6.1), and those that `also` selects.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&str) -> bool) {
    let unwanted = |name: &&HeaderName| match name.as_str() {
        "connection"
        | "keep-alive"
        | "proxy-connection"
        | "proxy-authenticate"
        | "proxy-authorization"
        | "te"
        | "transfer-encoding"
        | "upgrade" => true,
        name => also(name),
    };
    // First, since `Connection` may name this header too.
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    while let Some(name) = headers.keys().find(unwanted).cloned() {
        if name == CONNECTION {
            let named =
                tokens(headers, &CONNECTION, ',').filter(|token| !token.eq_ignore_ascii_case("keep-alive"));
            for name in named.filter_map(|token| token.parse().ok()).collect::<Vec<HeaderName>>() {
                headers.remove(name);
            }
        }
        headers.remove(name);
    }
}

/// Returns whether backends expect a header to come from a proxy. CGI and its heirs read `_`, `.` and other signs as `-`, and
/// `Proxy` as the setting `HTTP_PROXY`.
fn is_reserved(name: &str) -> bool {
    let is_other_sign = |sign: char| sign != '-' && !sign.is_ascii_alphanumeric();
    if name.starts_with('x') && name.contains(is_other_sign) {
        return is_reserved(&name.replace(is_other_sign, "-"));
    }
    name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "x-real-ip" | "proxy")
}

/// Removes a header, also where it has other signs for `-`.
pub(crate) fn remove_in_any_spelling(headers: &mut HeaderMap, name: &HeaderName) {
    let name = name.as_str();
    let letter = |byte: u8| byte.is_ascii_alphanumeric().then_some(byte);
    let is_alike =
        |other: &str| other.len() == name.len() && other.bytes().map(letter).eq(name.bytes().map(letter));
    while let Some(found) = headers.keys().find(|other| is_alike(other.as_str())).cloned() {
        headers.remove(found);
    }
}

/// Returns the prefix that a route removes from a request, and the path and query that are left.
pub fn stripped<'a>(route: &'a HttpRoute, target: &RequestTarget) -> Option<(&'a str, String)> {
    let path = target.uri.path();
    let own = route.path.trim_end_matches('/');
    let (prefix, rest) = match route.strip_prefix && !own.is_empty() {
        true => (own, route.path_after_prefix(path)?),
        false => route
            .strip_prefixes
            .iter()
            .find_map(|prefix| Some((prefix.as_str(), path.strip_prefix(prefix)?)))?,
    };
    Some((prefix, format!("/{}{}", rest.trim_start_matches('/'), target.query())))
}

/// Turns the head of a client's request into that for a backend of `route`.
pub(crate) fn rewrite_request(
    head: &mut Parts,
    target: &RequestTarget,
    route: &HttpRoute,
    protocol: BackendProtocol,
    visitor: Visitor,
) -> Result<(), OwnAnswer> {
    let headers = &mut head.headers;
    let wants_trailers = has_token(headers, &TE, "trailers");
    // The ingress answers `Expect` itself, when the backend is ready for the body.
    remove_hop_by_hop(headers, |name| name == EXPECT.as_str() || is_reserved(name));
    headers.reserve(8);
    if wants_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    let scheme = if visitor.is_https { "https" } else { "http" };
    headers.insert(const { HeaderName::from_static("x-forwarded-for") }, visitor.ip_header.clone());
    headers.insert(const { HeaderName::from_static("x-real-ip") }, visitor.ip_header);
    headers.insert(const { HeaderName::from_static("x-forwarded-proto") }, HeaderValue::from_static(scheme));
    headers.insert(const { HeaderName::from_static("x-forwarded-host") }, target.authority.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-port") }, visitor.port_header);

    let path = target.uri.path();
    let mut uri = hyper::http::uri::Parts::default();
    uri.path_and_query = target.uri.path_and_query().cloned();
    if route.path.len() > 1 && route.path_after_prefix(path).is_some_and(|rest| climbs(path) || climbs(rest))
    {
        return Err(BAD_PATH);
    }
    if let Some((prefix, rest)) = stripped(route, target) {
        let rest = rest.parse::<PathAndQuery>().ok().filter(|rest| !climbs(rest.path()));
        uri.path_and_query = Some(rest.ok_or(BAD_PATH)?);
        headers.insert("x-forwarded-prefix", HeaderValue::from_str(prefix).or(Err(BAD_PATH))?);
    }
    if protocol == BackendProtocol::H2c {
        headers.remove(HOST);
        uri.scheme = Some(if route.rules.as_ref().is_some_and(|rules| rules.https) {
            Scheme::HTTPS
        } else {
            Scheme::HTTP
        });
        uri.authority = Some(target.authority.as_bytes().try_into().or(Err(BAD_HOST))?);
        head.version = Version::HTTP_2;
    } else {
        headers.insert(HOST, target.authority.clone());
        head.version = Version::HTTP_11;
    }
    head.uri = Uri::from_parts(uri).or(Err(BAD_PATH))?;
    Ok(())
}

/// HTTP/2 allows a header for each cookie, and HTTP/1.1 only one for all (RFC 9113, section 8.2.3). Joined, they also count
/// as one header.
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<_> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        let joined = HeaderValue::from_bytes(&cookies.join(&b"; "[..])).expect("the parts are valid");
        headers.insert(COOKIE, joined);
    }
}

/// Returns the backend's token in the sticky cookie called `name`.
pub(crate) fn sticky_token(headers: &HeaderMap, name: &str) -> Option<u64> {
    let value =
        tokens(headers, &COOKIE, ';').find_map(|cookie| cookie.strip_prefix(name)?.strip_prefix('='))?;
    u64::from_str_radix(value, 16).ok()
}

/// Sets a sticky cookie, which shared caches must not pass on to other clients.
pub(crate) fn set_sticky_token(headers: &mut HeaderMap, name: &str, token: u64) {
    if let Ok(cookie) = format!("{name}={token:016x}; Path=/; HttpOnly").try_into() {
        headers.append(SET_COOKIE, cookie);
        headers.append(CACHE_CONTROL, HeaderValue::from_static("private"));
    }
}
