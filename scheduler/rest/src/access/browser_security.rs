//! Refuses requests that a web page of another site causes a browser to send, and adds the headers that every
//! response has (marathon.md section 0).
//!
//! Cross-site writes: the API listens on loopback by default, where a browser on the same machine reaches it, so a page of
//! any site could send a POST, or open a WebSocket and run a command. Browsers add `Origin` to such requests, and one that
//! differs from `Host` is refused. On a connection with TLS its scheme has to be `https` as well: an attacker who can change
//! the traffic can put a page into `http://` of the same name. Without TLS here, a proxy may have ended it, so both schemes
//! are allowed. Other programs send no `Origin`.
//!
//! DNS rebinding: the host name of a web page can be made to resolve to this master's address. The browser
//! then takes the API for a part of that site and allows reads as well. Such a request still has the page's
//! name in `Host`, so only names of masters are allowed. Requests without `Host` come from old health checks,
//! never from browsers, and are allowed. Programs that collect metrics may use any name; browsers may not, because
//! metrics contain the names of apps and agents.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use dns::names::{MASTER_NAMES, NAME_BYTES_MAX};
use master::context::options::MACHINE_NAME;
use master::context::{Leadership, MasterContext};

use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::routes::Route;

/// Number of refused names that are remembered, so that each is logged once. Further names are not logged.
const LOGGED_NAMES_MAX: usize = 64;

/// Checks that requests are sent to a host name of this cluster.
#[derive(Debug, Default)]
pub(crate) struct AllowedHosts {
    logged: Mutex<BTreeSet<String>>,
}

impl AllowedHosts {
    /// Refuses the request with 421 unless every host that it names is allowed.
    pub fn check(&self, request: &ApiRequest, cluster: &MasterContext) -> ApiResult<()> {
        if request.route == Route::Ping
            || request.route == Route::Metrics && !is_from_browser(&request.headers)
        {
            return Ok(());
        }
        let Some(refused) = request.hosts().find(|host| !host.is_empty() && !is_allowed(host, cluster))
        else {
            return Ok(());
        };
        let name = host_name(refused).unwrap_or_else(|| refused.to_owned());
        let name: String = name.chars().take(NAME_BYTES_MAX).collect();
        self.log(&name, request);
        Err(ApiError::unknown_host(&name))
    }

    fn log(&self, name: &str, request: &ApiRequest) {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() < LOGGED_NAMES_MAX && logged.insert(name.to_owned()) {
            let client = request.client.address;
            tracing::warn!(host = name, %client, "request refused: unknown host name (see --allowed-host)");
        }
    }
}

/// Returns whether a browser has sent the request. Browsers add `Accept-Language` to every request, and a page can change
/// it but not remove it (Fetch standard, "HTTP-network-or-cache fetch").
fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ACCEPT_LANGUAGE) || headers.contains_key(header::ORIGIN)
}

/// Returns whether `host` (`name` or `name:port`) is an IP address or a name of this cluster.
fn is_allowed(host: &str, cluster: &MasterContext) -> bool {
    let options = &cluster.options;
    if options.allowed_hosts.iter().any(|allowed| allowed == "*") || is_address(host) {
        return true;
    }
    let Some(name) = host_name(host) else { return false };
    let is_name = |address: &str| host_name(address).as_ref() == Some(&name);
    name == "localhost"
        || name == *MACHINE_NAME
        || is_dns_name_of_master(&name, &options.zone.domain)
        || options.allowed_hosts.iter().any(|allowed| is_name(allowed))
        || is_name(&options.advertised_http)
        || cluster.state().masters.values().any(|master| is_name(&master.info.http))
        || cluster.watch_leadership().borrow().leader_http.as_deref().is_some_and(is_name)
}

/// Returns whether `host` is an IP address, with or without a port. A web page cannot have the address of
/// another machine as its name.
fn is_address(host: &str) -> bool {
    let bracketed = || host.strip_prefix('[')?.strip_suffix(']')?.parse::<Ipv6Addr>().ok();
    host.parse::<IpAddr>().is_ok() || host.parse::<SocketAddr>().is_ok() || bracketed().is_some()
}

/// Returns the name of `name:port` in lower case, without the final dot of a fully qualified name.
fn host_name(host: &str) -> Option<String> {
    let authority: Authority = host.parse().ok()?;
    let name = authority.host();
    Some(name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase())
}

/// Returns whether the DNS zone serves this name for a master: one of [`MASTER_NAMES`], or `master0` and so on.
fn is_dns_name_of_master(name: &str, domain: &str) -> bool {
    let below = name.strip_suffix(domain).and_then(|rest| rest.strip_suffix('.'));
    below.is_some_and(|label| match label.strip_prefix("master") {
        Some(number) => number.bytes().all(|digit| digit.is_ascii_digit()),
        None => MASTER_NAMES.contains(&label),
    })
}

/// Refuses a request that changes something or runs a command, and was sent by a page of another site.
pub(crate) fn check_origin(request: &ApiRequest) -> ApiResult<()> {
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

/// Removes the header that has a browser ask for a password, if a script of a page has sent one that is not valid. The browser
/// would ask at each request of the script. The page says itself that the access token is not valid, and leads to the question.
/// A request without credentials gets the header, since with it the browser sends those that it has.
pub(crate) fn remove_challenge(request: &ApiRequest, response: &mut Response) {
    if response.status() != StatusCode::UNAUTHORIZED {
        return;
    }
    let headers = &request.headers;
    let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|kinds| kinds.to_str().ok());
    let is_script = is_from_browser(headers) && !accepted.any(|kinds| kinds.contains("text/html"));
    if is_script && headers.contains_key(header::AUTHORIZATION) {
        response.headers_mut().remove(header::WWW_AUTHENTICATE);
    }
}

/// Adds the headers that Marathon sets on every response; some of them only if this master leads.
pub(crate) fn add_common_headers(
    response: &mut Response,
    leadership: &Leadership,
    own_url: Option<&HeaderValue>,
) {
    let headers = response.headers_mut();
    let no_store = HeaderValue::from_static("no-cache, no-store, must-revalidate");
    headers.insert(header::CACHE_CONTROL, no_store);
    headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    headers.insert(header::EXPIRES, HeaderValue::from_static("0"));
    if !leadership.leading {
        return;
    }
    if let Some(leader) = own_url {
        headers.insert(HeaderName::from_static("x-marathon-leader"), leader.clone());
    }
    headers.insert(header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(header::X_XSS_PROTECTION, HeaderValue::from_static("1; mode=block"));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use master::context::options::MasterOptions;
    use spec::ids::MasterId;
    use state::testing::master_fixture;

    use super::*;

    /// A master at `m1.example:8080`; another one is at `m2.example:8080`.
    fn cluster(allowed: &[&str]) -> Arc<MasterContext> {
        let options = MasterOptions {
            advertised_http: "m1.example:8080".to_owned(),
            allowed_hosts: allowed.iter().map(|name| (*name).to_owned()).collect(),
            ..crate::tests::options()
        };
        let (cluster, _receivers) = MasterContext::new(options);
        let mut state = (*cluster.state()).clone();
        let mut other = master_fixture::entry(2, "m2");
        other.info.http = "m2.example:8080".to_owned();
        state.masters.insert(MasterId(2), Arc::new(other));
        cluster.publish(state, []);
        cluster
    }

    #[test]
    fn addresses_and_names_of_masters_are_allowed() {
        let cluster = cluster(&["gantry.example.com"]);
        for host in [
            "127.0.0.1:8080",
            "10.0.0.1",
            "[::1]:8080",
            "[::1]",
            "::1",
            "localhost",
            "LocalHost:8080",
            "localhost.:8080",
            "leader.mesos:8080",
            "master.mesos",
            "master0.mesos.",
            "MASTER12.mesos",
            "marathon.mesos:8080",
            "metronome.mesos:8080",
            "ns1.mesos:8123",
            "m1.example",
            "M2.example:99",
            "gantry.example.com:8443",
            "Gantry.Example.com.",
            &MACHINE_NAME,
        ] {
            assert!(is_allowed(host, &cluster), "{host}");
        }
    }

    #[test]
    fn other_names_are_refused() {
        let cluster = cluster(&["gantry.example.com"]);
        for host in [
            "evil.example",
            "evil.example:8080",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "x.gantry.example.com",
            "example.com",
            "web.marathon.mesos",
            "mastery.mesos",
            "leadermesos",
            "mesos",
            "[::1]evil.example",
            "evil.example/127.0.0.1",
            "?",
            ":8080",
        ] {
            assert!(!is_allowed(host, &cluster), "{host}");
        }
    }

    #[test]
    fn an_asterisk_allows_every_name() {
        assert!(is_allowed("evil.example", &cluster(&["*"])));
    }
}

#[cfg(test)]
mod guard_tests {
    use axum::body::Body;
    use axum::http::Request;

    use super::*;
    use crate::access::ClientProof;

    fn allowed(method: &Method, path: &str, origin: Option<&'static str>) -> bool {
        allowed_on(ClientProof::Plain, method, path, origin)
    }

    fn allowed_on(proof: ClientProof, method: &Method, path: &str, origin: Option<&'static str>) -> bool {
        let request = Request::builder().method(method).uri(path).header(header::HOST, "127.0.0.1:8080");
        let request =
            origin.into_iter().fold(request, |request, origin| request.header(header::ORIGIN, origin));
        let (mut request, _) = ApiRequest::new(request.body(Body::empty()).unwrap());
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
