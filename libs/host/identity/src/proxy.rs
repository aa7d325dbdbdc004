//! The HTTP proxy that `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` name for servers outside of the cluster, and tunnels through it.

use std::io;
use std::net::IpAddr;

use hyper::client::conn::http1;
use hyper::header::{HOST, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode, Uri};
pub use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::public_tls::{self, RootCertStore};

/// A connection to a server or a proxy, possibly with TLS and through a tunnel.
pub use system::streams::ByteStream as OutgoingStream;

/// The values of the proxy variables; empty if not set. It has no `Debug`, because the URLs may contain passwords.
#[derive(Clone, Default)]
pub struct ProxySettings {
    http: String,
    https: String,
    exceptions: String,
}

impl ProxySettings {
    /// Reads the environment of this process.
    pub fn from_env() -> Self {
        Self::read(|name| std::env::var(name).ok())
    }

    /// Reads the variables. As in Docker, the name in upper case comes first, and an empty variable counts as not set.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let value = |name: &str| {
            let filled = |name: &str| {
                variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
            };
            filled(name).or_else(|| filled(&name.to_ascii_lowercase())).unwrap_or_default()
        };
        Self { http: value("HTTP_PROXY"), https: value("HTTPS_PROXY"), exceptions: value("NO_PROXY") }
    }

    /// Returns the proxy for a request; `None` for a direct connection. A proxy that cannot be used is an error, so that
    /// no request bypasses it unnoticed.
    pub fn for_uri(&self, uri: &Uri) -> io::Result<Option<Intercept>> {
        let (name, url) =
            if is_secure(uri) { ("HTTPS_PROXY", &self.https) } else { ("HTTP_PROXY", &self.http) };
        if url.is_empty() || is_local(host(uri)) || self.is_exception(uri) {
            return Ok(None);
        }
        let proxy = Matcher::builder().all(with_escaped_login(url)).build().intercept(uri);
        let proxy = proxy.filter(|proxy| matches!(proxy.uri().scheme_str(), Some("http" | "https")));
        proxy.map(Some).ok_or_else(|| {
            io::Error::new(
                public_tls::PERMANENT,
                format!(
                    "{name} is not the URL of an HTTP proxy: expected http://[USER:PASSWORD@]HOST:PORT, with \
                 special characters percent-encoded"
                ),
            )
        })
    }

    /// Whether `NO_PROXY` lists the server. The matcher knows domains, addresses and networks; Docker also accepts
    /// `*.example.com` and `host:port`, and its `*` covers addresses too.
    fn is_exception(&self, uri: &Uri) -> bool {
        let own_port = format!(":{}", port(uri));
        let entries = self.exceptions.split([',', ' ']).map(|entry| {
            let entry = entry.strip_suffix(own_port.as_str()).unwrap_or(entry).trim_matches(['[', ']']);
            if entry == "*" { "*,0.0.0.0/0,::/0" } else { entry.trim_start_matches('*') }
        });
        let matcher = Matcher::builder().all("proxy").no(entries.collect::<Vec<_>>().join(","));
        matcher.build().intercept(uri).is_none()
    }
}

/// Escapes the characters of a password that would end it early; a part of it would then pass for the host.
pub fn with_escaped_login(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let Some((login, server)) = rest.rsplit_once('@') else { return format!("{scheme}://{rest}") };
    let login = login.replace('@', "%40").replace('/', "%2F").replace('?', "%3F").replace('#', "%23");
    format!("{scheme}://{login}@{server}")
}

/// Whether a proxy would take a host for another one than this machine does.
fn is_local(host: &str) -> bool {
    let top = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    top.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_local_address)
}

/// Whether an address has a meaning only on this machine or its link.
pub fn is_local_address(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback()
        || ip.is_unspecified()
        || ip.is_multicast()
        || match ip {
            IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        }
}

/// Whether a URL asks for TLS.
pub fn is_secure(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// Returns the host of a URL, without the brackets of an IPv6 address.
pub fn host(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Returns the port of a URL, or that of its scheme.
pub fn port(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(if is_secure(uri) { 443 } else { 80 })
}

/// Prepares a connection to a proxy for a request to `uri`. For HTTPS it opens a tunnel to the server, so the proxy sees neither
/// the request nor the content.
pub(crate) async fn connect_through(
    stream: TcpStream,
    proxy: &Intercept,
    uri: &Uri,
    roots: Option<&RootCertStore>,
) -> io::Result<Box<dyn OutgoingStream>> {
    let stream = with_tls(Box::new(stream), proxy.uri(), roots).await?;
    if !is_secure(uri) {
        return Ok(stream);
    }
    let server = format!("{}:{}", uri.host().unwrap_or_default(), port(uri));
    let request = Request::connect(&server).header(HOST, &server).header(USER_AGENT, "gantry");
    let request = with_proxy_login(request, proxy).body(String::new()).map_err(io::Error::other)?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    if !response.status().is_success() {
        return Err(refusal(response.status()));
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
}

/// Adds the user and the password in the URL of a proxy to a request.
pub(crate) fn with_proxy_login(request: Builder, proxy: &Intercept) -> Builder {
    match proxy.basic_auth() {
        Some(login) => request.header(PROXY_AUTHORIZATION, login),
        None => request,
    }
}

/// The error for an answer that has come from a proxy, or through it.
pub fn refusal(status: StatusCode) -> io::Error {
    let hint = match status {
        StatusCode::PROXY_AUTHENTICATION_REQUIRED => "; check USER:PASSWORD@ in the URL of the proxy",
        _ => "",
    };
    io::Error::other(format!("the answer was {status}{hint}"))
}

/// Names the proxy in an error. Its URI has no password.
pub fn of_proxy(proxy: &Intercept, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("through the proxy {}: {error}", proxy.uri()))
}

/// Starts TLS if `uri` asks for it.
pub async fn with_tls(
    stream: Box<dyn OutgoingStream>,
    uri: &Uri,
    roots: Option<&RootCertStore>,
) -> io::Result<Box<dyn OutgoingStream>> {
    if !is_secure(uri) {
        return Ok(stream);
    }
    Ok(Box::new(public_tls::handshake(stream, host(uri), roots).await?))
}
