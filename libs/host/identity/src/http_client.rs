//! The client for all HTTP requests to servers outside of the cluster: hyper's pooled client, over connections that know
//! proxies and trust stores. URLs may be secrets, so no error has the path or the login, and no redirect is followed.

mod connector;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use hyper::{HeaderMap, Request, Response, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use self::connector::Connector;
pub use self::connector::{ClientSettings, Dialer, ServerAddress, no_answer};
use crate::proxy::{self, Intercept, OutgoingStream, ProxySettings};
use crate::public_tls::{PERMANENT, RootCertStore};

/// Largest response. The longest is a chain of certificates.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

type AnyError = Box<dyn Error + Send + Sync>;
type Pool = legacy::Client<Connector, UnsyncBoxBody<Bytes, AnyError>>;

/// Sends requests to their absolute URLs. Its clones share the idle connections.
#[derive(Clone)]
pub struct Client {
    settings: Arc<ClientSettings>,
    pool: Arc<Mutex<Option<Pool>>>,
}

impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    /// Connects to nothing yet, and needs no runtime.
    pub fn new(settings: ClientSettings) -> Self {
        Self { settings: Arc::new(settings), pool: Arc::default() }
    }

    /// Returns the response, with any status, once its head is there. A login in the URL becomes basic authentication.
    pub async fn open<B>(&self, request: Request<B>) -> io::Result<Response<Incoming>>
    where
        B: Body<Data = Bytes, Error: Into<AnyError>> + Send + 'static,
    {
        let mut request = request.map(boxed);
        let forwarder =
            self.settings.proxies.for_uri(request.uri())?.filter(|_| !proxy::is_secure(request.uri()));
        add_headers(&mut request, forwarder.as_ref()).map_err(io::Error::other)?;
        let response = self.pool().request(request).await;
        if !response.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
            self.close_idle();
        }
        response.map_err(|error| explain(error.source().unwrap_or(&error)))
    }

    /// Like [`Self::open`], and reads a body of at most `bytes_max`.
    pub async fn exchange<B>(&self, request: Request<B>, bytes_max: usize) -> io::Result<Response<Bytes>>
    where
        B: Body<Data = Bytes, Error: Into<AnyError>> + Send + 'static,
    {
        let (head, body) = self.open(request).await?.into_parts();
        Ok(Response::from_parts(head, read(body, bytes_max).await.inspect_err(|_| self.close_idle())?))
    }

    fn pool(&self) -> Pool {
        let new = || {
            legacy::Client::builder(TokioExecutor::new())
                // Well before an idle connection fails for its silence.
                .pool_idle_timeout(self.settings.silence_max / 4)
                .http1_allow_spaces_after_header_name_in_responses(true)
                .http1_allow_obsolete_multiline_headers_in_responses(true)
                // Large bodies are not copied.
                .http1_writev(true)
                .build(Connector(self.settings.clone()))
        };
        self.pool.lock().get_or_insert_with(new).clone()
    }

    /// After a failure the other connections may be dead too, or lead to the same overloaded server.
    fn close_idle(&self) {
        *self.pool.lock() = None;
    }
}

fn boxed(
    body: impl Body<Data = Bytes, Error: Into<AnyError>> + Send + 'static,
) -> UnsyncBoxBody<Bytes, AnyError> {
    body.map_err(Into::into).boxed_unsync()
}

async fn read(body: Incoming, bytes_max: usize) -> io::Result<Bytes> {
    Ok(Limited::new(body, bytes_max).collect().await.map_err(|error| explain(&*error))?.to_bytes())
}

/// Returns the cause of an error of hyper, whose own text names only the step that has failed.
pub fn explain(error: &(dyn Error + 'static)) -> io::Error {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    match causes.find_map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
        None => io::Error::other(error.to_string()),
    }
}

/// Whether a request will fail alike until someone changes a certificate or a setting.
pub fn is_permanent(error: &io::Error) -> bool {
    error.kind() == PERMANENT
}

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

/// Delivers one message, with the proxies and the trusted CAs of this machine. Any status counts as an answer, so a body that
/// is too long or broken is returned as empty.
pub async fn send(request: Request<Bytes>, limit: Duration) -> io::Result<Response<Bytes>> {
    let sending = async {
        let client = Client::new(ClientSettings::default());
        let (head, body) = client.open(request.map(Full::new)).await?.into_parts();
        Ok(Response::from_parts(head, read(body, RESPONSE_BYTES_MAX).await.unwrap_or_default()))
    };
    timeout(limit, sending).await.map_err(|_| no_answer(limit))?
}

/// Sends one small request, with these proxies and CAs.
pub async fn exchange<B>(
    request: Request<B>,
    proxies: &ProxySettings,
    roots: Option<&RootCertStore>,
) -> io::Result<Response<Bytes>>
where
    B: Body<Data: Send, Error: Into<AnyError>> + Send + 'static,
{
    let (head, body) = request.into_parts();
    let body = Full::new(body.collect().await.map_err(io::Error::other)?.to_bytes());
    let settings =
        ClientSettings { proxies: proxies.clone(), roots: roots.cloned(), ..ClientSettings::default() };
    Client::new(settings).exchange(Request::from_parts(head, body), RESPONSE_BYTES_MAX).await
}

/// Adds the headers of every request, and takes the login out of the URL.
fn add_headers<B>(request: &mut Request<B>, forwarder: Option<&Intercept>) -> Result<(), hyper::http::Error> {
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
    let origin = url.scheme().map(|scheme| format!("{scheme}://{server}")).unwrap_or_default();
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    *request.uri_mut() = format!("{origin}{}{query}", url.path()).parse()?;
    Ok(())
}

/// Prepares a request for a connection from [`connect`]. A proxy that forwards without a tunnel needs the absolute form.
pub fn address<B>(request: &mut Request<B>, forwarder: Option<&Intercept>) -> Result<(), hyper::http::Error> {
    add_headers(request, forwarder)?;
    if let Some(path) = request.uri().path_and_query().filter(|_| forwarder.is_none()) {
        *request.uri_mut() = path.clone().into();
    }
    Ok(())
}

/// Connects to the server of a URL, directly or through a proxy, without TLS to that server.
pub async fn connect(url: &Uri, via: Option<&Intercept>) -> io::Result<Box<dyn OutgoingStream>> {
    Ok(ClientSettings::default().reach(url, via).await?.0)
}
