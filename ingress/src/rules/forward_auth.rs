//! Asks another service whether a request may pass.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderName, TE};
use hyper::http::request::Parts;
use hyper::{Request, Response, StatusCode};
use routes::{AuthUrl, BackendProtocol, ForwardAuth, PortTransport};
use tokio::net::lookup_host;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::backend::Backend;
use crate::backend::tls::{TlsPeer, Trust};
use crate::balancer::Balancer;
use crate::headers::{OwnAnswer, RequestTarget, remove_hop_by_hop, remove_in_any_spelling};
use crate::limits::{ATTEMPTS_MAX, AUTH_TIMEOUT};
use crate::pages::{self, ResponseContent};
use crate::peer::Upload;

const FAILED: OwnAnswer =
    OwnAnswer(StatusCode::INTERNAL_SERVER_ERROR, "The authentication service gave no answer.");
/// How long the addresses of a name are used. The system's resolver tells no TTL.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(10);
/// The body of an answer, which is at most a page for signing in.
const ANSWER_BYTES_MAX: usize = 1 << 20;

type Failure = Box<dyn Error + Send + Sync>;

pub struct AuthService {
    url: String,
    copied: Vec<HeaderName>,
    workers: usize,
    /// The addresses of a service outside the cluster, and when they were looked up.
    resolved: Mutex<Option<(Instant, Arc<Balancer>)>>,
    /// Why the last request got no answer.
    failure: ArcSwapOption<String>,
}

impl AuthService {
    pub fn new(auth: &ForwardAuth, workers: usize) -> Self {
        let copied = auth.copy_headers.iter().filter_map(|name| name.parse().ok()).collect();
        Self {
            url: auth.url.clone(),
            copied,
            workers,
            resolved: Mutex::default(),
            failure: ArcSwapOption::empty(),
        }
    }

    pub fn problem(&self) -> Option<String> {
        self.failure
            .load()
            .as_ref()
            .map(|error| format!("its authentication service gives no answer: {error}"))
    }

    /// Returns the service's response if it refuses the request, and otherwise adds its headers. `tasks` are those of the
    /// service if it is an app.
    pub async fn ask(
        &self,
        tasks: Option<Arc<Balancer>>,
        head: &mut Parts,
        target: &RequestTarget,
        worker: usize,
    ) -> Result<Option<Response<ResponseContent>>, OwnAnswer> {
        let answer = timeout(AUTH_TIMEOUT, self.call(tasks, head, target, worker)).await;
        let answer = answer.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if answer.is_err() || self.failure.load().is_some() {
            self.failure.store(answer.as_ref().err().map(|error| error.to_string().into()));
        }
        let (mut answer, body) = answer.or(Err(FAILED))?.into_parts();
        if !answer.status.is_success() {
            remove_hop_by_hop(&mut answer.headers, |_| false);
            let mut refusal =
                pages::plain(answer.status, if head.method == "HEAD" { Bytes::new() } else { body });
            *refusal.headers_mut() = answer.headers;
            return Ok(Some(refusal));
        }
        for name in &self.copied {
            remove_in_any_spelling(&mut head.headers, name);
            answer
                .headers
                .get_all(name)
                .iter()
                .for_each(|value| _ = head.headers.append(name, value.clone()));
        }
        Ok(None)
    }

    async fn call(
        &self,
        tasks: Option<Arc<Balancer>>,
        head: &Parts,
        target: &RequestTarget,
        worker: usize,
    ) -> Result<Response<Bytes>, Failure> {
        let url = AuthUrl::parse(&self.url).ok_or("its URL is invalid")?;
        let balancer = match tasks {
            Some(tasks) => tasks,
            None => self.resolve(url).await?,
        };
        let mut failed = Vec::new();
        loop {
            let mut request = Request::get(url.target).body(Upload::default())?;
            let headers = request.headers_mut();
            headers.clone_from(&head.headers);
            headers.remove(CONTENT_LENGTH);
            headers.remove(TE);
            headers.insert(HOST, url.authority.try_into()?);
            headers.insert("x-forwarded-method", head.method.as_str().try_into()?);
            headers.insert("x-forwarded-uri", target.path_and_query().try_into()?);
            let backend =
                balancer.pick(&failed).ok_or_else(|| format!("no task of {} is ready", url.authority))?;
            match send(&backend, request, worker, failed.is_empty()).await {
                Err(_) if failed.len() + 1 < ATTEMPTS_MAX => failed.push(backend.address),
                answer => return answer,
            }
        }
    }

    async fn resolve(&self, url: AuthUrl<'_>) -> Result<Arc<Balancer>, Failure> {
        let mut resolved = self.resolved.lock().await;
        if let Some((_, balancer)) = resolved.as_ref().filter(|(at, _)| at.elapsed() < ADDRESS_LIFETIME) {
            return Ok(balancer.clone());
        }
        let tls = url.is_https.then(|| TlsPeer { name: Some(url.host.to_owned()), trust: Trust::System });
        let backend =
            |address| Backend::new(address, PortTransport::Tcp, self.workers).with_tls(tls.as_ref());
        let addresses = lookup_host((url.host, url.port_or_default())).await?;
        let balancer = Balancer::new(addresses.map(|address| (1, backend(address).into())).collect(), 0);
        Ok(resolved.insert((Instant::now(), balancer.into())).1.clone())
    }
}

async fn send(
    backend: &Arc<Backend>,
    request: Request<Upload>,
    worker: usize,
    reuses: bool,
) -> Result<Response<Bytes>, Failure> {
    let mut link = match reuses.then(|| backend.reuse(worker, BackendProtocol::Http1)).flatten() {
        Some(link) => link,
        None => backend.open(worker, BackendProtocol::Http1).await?,
    };
    let (head, body) = link.send(request).await.map_err(|error| error.into_error())?.into_parts();
    if head.status.is_informational() {
        return Err("it switches protocols".into());
    }
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes();
    backend.release(worker, link);
    Ok(Response::from_parts(head, body))
}
