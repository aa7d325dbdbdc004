//! Requests to an ACME authority, each on a connection of its own.

use std::error::Error;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use base::time::Timestamp;
use bytes::Bytes;
use hyper::header::{RETRY_AFTER, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use identity::http_client;
use identity::proxy::ProxySettings;
use identity::public_tls::{RootCertStore, roots_from_pem};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use state::AcmeSettings;
use system::clock;
use tokio::time::timeout;

/// Time for a request, from the connect to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

type AnyError = Box<dyn Error + Send + Sync>;

/// The HTTP client of `instant-acme`.
#[derive(Clone)]
pub(super) struct AuthorityClient {
    /// The trusted CAs, if not those of this machine.
    pub(super) roots: Option<RootCertStore>,
    pub(super) proxies: Arc<ProxySettings>,
    /// The `Retry-After` of the last response. The errors of `instant-acme` lack it.
    pub(super) retry_after: Arc<ArcSwapOption<Timestamp>>,
}

/// Returns the host and the port of a URL, if it is one with HTTPS and without credentials.
pub(super) fn server_of(url: &Uri) -> Option<(&str, u16)> {
    let authority =
        url.authority().filter(|it| url.scheme_str() == Some("https") && !it.as_str().contains('@'))?;
    let host = authority.host().trim_matches(['[', ']']);
    (!host.is_empty()).then_some((host, authority.port_u16().unwrap_or(443)))
}

/// Reads a `Retry-After`, which is a number of seconds or a date.
pub(super) fn retry_time(value: &str, now: Timestamp) -> Option<Timestamp> {
    let seconds = value.trim().parse::<u32>().ok();
    seconds.map(|seconds| now.plus_seconds(seconds.into())).or_else(|| Timestamp::from_http_date(value))
}

/// Whether a problem is the error of ACME with this name.
pub(super) fn has_type(problem: &Problem, name: &str) -> bool {
    problem.r#type.as_deref().and_then(|kind| kind.strip_prefix("urn:ietf:params:acme:error:")) == Some(name)
}

impl AuthorityClient {
    pub(super) fn new(settings: &AcmeSettings) -> Self {
        let roots = settings.ca.as_deref().and_then(roots_from_pem);
        Self { roots, proxies: Arc::new(ProxySettings::from_env()), retry_after: Arc::default() }
    }

    /// Reads a document that needs no account.
    pub(super) async fn get(&self, url: &str) -> Option<serde_json::Value> {
        let request = Request::get(url).header(USER_AGENT, "gantry").body(BodyWrapper::default()).ok()?;
        let mut response = self
            .request(request)
            .await
            .inspect_err(|error| tracing::warn!(%error, "no answer from the certificate authority"))
            .ok()?;
        serde_json::from_slice(&response.body.into_bytes().await.ok()?).ok()
    }

    /// Returns the time before which the last response has asked for no further request.
    pub(super) fn asked_time(&self) -> Option<Timestamp> {
        self.retry_after.load_full().as_deref().copied()
    }

    async fn exchange(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, AnyError> {
        server_of(request.uri()).ok_or("it is not an https:// URL")?;
        self.retry_after.store(None);
        let (parts, body) =
            http_client::exchange(request, &self.proxies, self.roots.as_ref()).await?.into_parts();
        let retry_after = parts.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        self.retry_after.store(retry_after.and_then(|value| retry_time(value, clock::now())).map(Arc::new));
        // A load balancer before the authority answers without a problem document, and a response to HEAD has no body.
        let is_limit =
            || serde_json::from_slice(&body).is_ok_and(|problem| has_type(&problem, "rateLimited"));
        if parts.status.is_server_error() || parts.status == StatusCode::TOO_MANY_REQUESTS && !is_limit() {
            return Err(format!("it answered {}", parts.status).into());
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for AuthorityClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let url = request.uri().to_string();
            let cause = match timeout(REQUEST_TIMEOUT, client.exchange(request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no answer within {} s", REQUEST_TIMEOUT.as_secs()),
            };
            Err(instant_acme::Error::Other(format!("{url}: {cause}").into()))
        })
    }
}
