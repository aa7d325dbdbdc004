//! HTTP requests to servers outside of the cluster, each on a connection of its own. Their URLs may be secrets, so no error has
//! the path or the login, and no redirect is followed.

use std::error::Error;
use std::io;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::proxy::{self, Intercept, OutgoingStream, ProxySettings};
use crate::public_tls::RootCertStore;

/// Largest response. The longest is a chain of certificates.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// Reads an `http://` or `https://` URL.
pub fn parse_url(text: &str) -> io::Result<Uri> {
    let is_http =
        |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && !proxy::host(url).is_empty();
    text.parse()
        .ok()
        .filter(is_http)
        .ok_or_else(|| io::Error::other("expected a URL that begins with https:// or http://"))
}

/// Returns the pause that a response asks for, in seconds or as a date.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match base::time::Timestamp::from_http_date(value) {
        Some(time) => Some(Duration::from_millis(time.millis_since(system::clock::now()))),
        None => Duration::try_from_secs_f64(value.parse().ok()?).ok(),
    }
}

/// Sends a request with the proxies and the trusted CAs of this machine. Any status counts as an answer.
pub async fn send(request: Request<Bytes>, limit: Duration) -> io::Result<Response<Bytes>> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", limit.as_secs()));
    timeout(limit, exchange(request.map(Full::new), &ProxySettings::from_env(), None)).await.map_err(late)?
}

/// Sends a request to its absolute URL, without a time limit. A login in the URL becomes basic authentication.
pub async fn exchange<B>(
    mut request: Request<B>,
    proxies: &ProxySettings,
    roots: Option<&RootCertStore>,
) -> io::Result<Response<Bytes>>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let url = request.uri().clone();
    let via = proxies.for_uri(&url)?;
    address(&mut request, via.as_ref().filter(|_| !proxy::is_secure(&url))).map_err(io::Error::other)?;
    let stream = proxy::with_tls(connect(&url, via.as_ref()).await?, &url, roots).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let (parts, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    Ok(Response::from_parts(parts, body.to_bytes()))
}

/// Moves the server and the login from the URL to headers. A proxy that forwards without a tunnel needs the absolute form.
pub fn address<B>(request: &mut Request<B>, forwarder: Option<&Intercept>) -> Result<(), hyper::http::Error> {
    let url = request.uri().clone();
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let (login, server) = authority.rsplit_once('@').unwrap_or(("", authority));
    let headers = request.headers_mut();
    headers.insert(HOST, server.parse()?);
    headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("gantry"));
    if !login.is_empty() {
        let login: Vec<u8> =
            percent_decode_str(login).chain((!login.contains(':')).then_some(b':')).collect();
        headers.insert(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(login)).parse()?);
    }
    if let Some(login) = forwarder.and_then(Intercept::basic_auth) {
        headers.insert(PROXY_AUTHORIZATION, login.clone());
    }
    let origin = forwarder.map(|_| format!("http://{server}")).unwrap_or_default();
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    *request.uri_mut() = format!("{origin}{}{query}", url.path()).parse()?;
    Ok(())
}

/// Connects to the server of a URL, directly or through a proxy, without TLS to that server.
pub async fn connect(url: &Uri, via: Option<&Intercept>) -> io::Result<Box<dyn OutgoingStream>> {
    let Some(via) = via else {
        return Ok(Box::new(TcpStream::connect((proxy::host(url), proxy::port(url))).await?));
    };
    let connecting = async {
        let stream = TcpStream::connect((proxy::host(via.uri()), proxy::port(via.uri()))).await?;
        // Other CAs than the machine's are for the server alone.
        proxy::connect_through(stream, via, url, None).await
    };
    connecting.await.map_err(|error| proxy::of_proxy(via, &error))
}
