//! Signs, sends and retries the requests of object_store. Its own retries could not be cancelled, and would keep the first
//! signature, which expires and may be for the wrong region.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::backoff::Backoff;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, Response};
use identity::http_client::{Client, ClientSettings, is_permanent, retry_after};
use identity::public_tls::RootCertStore;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::{Mutex, MutexGuard};

use super::replies::{Contact, Endpoint, is_transient, mark_as_partial, retry_time};
use crate::watch::Watch;

const PAUSES: Backoff = Backoff::from_millis(200, 10_000);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// How long a server may be silent. It grows with each timeout, since a gateway may take minutes to pass an upload on.
const SILENCE: Backoff = Backoff::from_secs(20, 300);
/// Several times the largest pack.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
const CORRECTIONS_MAX: u32 = 3;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// What the requests so far have found out.
#[derive(Clone, Debug)]
struct Server {
    endpoint: Endpoint,
    contact: Contact,
    timeouts: u32,
    client: Client,
}

#[derive(Clone, Debug)]
pub(super) struct Requests {
    server: Arc<Mutex<Server>>,
    credential: Arc<AwsCredential>,
    roots: Option<RootCertStore>,
    watch: Watch,
}

fn client(extra_roots: Option<RootCertStore>, timeouts: u32) -> Client {
    Client::new(ClientSettings {
        extra_roots,
        silence_max: SILENCE.after(timeouts),
        ..ClientSettings::default()
    })
}

impl Requests {
    pub(super) fn new(
        endpoint: Endpoint,
        credential: AwsCredential,
        roots: Option<RootCertStore>,
        watch: Watch,
    ) -> Self {
        let client = client(roots.clone(), 0);
        let server = Server { endpoint, contact: Contact::Unreachable, timeouts: 0, client };
        Self { server: Arc::new(server.into()), credential: credential.into(), roots, watch }
    }

    fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock()
    }

    fn signed(&self, mut request: HttpRequest, endpoint: &Endpoint) -> Result<HttpRequest, Failure> {
        let mut url = request.uri().clone().into_parts();
        url.authority = Some(endpoint.server.parse()?);
        *request.uri_mut() = url.try_into()?;
        // The signature covers an upload through its `Content-MD5`, which saves a second hash.
        AwsAuthorizer::new(&self.credential, "s3", &endpoint.region)
            .with_sign_payload(request.method() != Method::PUT)
            .try_authorize(&mut request, None)?;
        Ok(request)
    }

    /// Notes the result of an attempt, and returns the reason to repeat it.
    fn note(&self, used: &Server, result: &io::Result<Response<Bytes>>) -> Option<String> {
        let mut server = self.server();
        match result {
            Ok(reply) => {
                let is_busy = is_transient(reply);
                server.contact = server.contact.max(if is_busy { Contact::Busy } else { Contact::Working });
                is_busy.then(|| reply.status().to_string())
            }
            Err(error) => {
                if error.kind() == ErrorKind::TimedOut && server.timeouts == used.timeouts {
                    server.timeouts += 1;
                    server.client = client(self.roots.clone(), server.timeouts);
                }
                (!is_permanent(error)).then(|| error.to_string())
            }
        }
    }

    /// Files are named by their content, so every request is safe to repeat.
    async fn send(&self, mut request: HttpRequest) -> Result<Response<Bytes>, Failure> {
        if request.method() == Method::PUT {
            add_checksum(&mut request).await?;
        }
        let began = Instant::now();
        let (mut retries, mut corrections) = (0, 0);
        loop {
            self.watch.check()?;
            let used = self.server().clone();
            let signed = self.signed(request.clone(), &used.endpoint)?;
            let result = used.client.exchange(signed, RESPONSE_BYTES_MAX).await;
            let corrected = result.as_ref().ok().and_then(|reply| used.endpoint.corrected_by(reply));
            if let Some(endpoint) = corrected.filter(|_| corrections < CORRECTIONS_MAX) {
                self.server().endpoint = endpoint;
                corrections += 1;
                continue;
            }
            let Some(reason) = self.note(&used, &result) else { return Ok(result?) };
            if retries == 0 {
                tracing::warn!(server = used.endpoint.server, reason, "retrying a request to the bucket");
            } else if began.elapsed() >= retry_time(self.server().contact, self.watch.is_new_target()) {
                return Ok(result?);
            }
            let asked = result.ok().and_then(|reply| retry_after(reply.headers())).unwrap_or_default();
            let pause = PAUSES.after(retries).mul_f64(1.0 - fastrand::f64() / 2.0);
            tokio::time::sleep(asked.clamp(pause, RETRY_AFTER_MAX)).await;
            retries += 1;
        }
    }
}

/// A bucket with Object Lock refuses uploads without one.
async fn add_checksum(request: &mut HttpRequest) -> Result<(), Failure> {
    let (mut body, mut hash) = (request.body().clone(), Md5::new());
    while let Some(frame) = body.frame().await {
        hash.update(frame?.into_data().unwrap_or_default());
    }
    request.headers_mut().insert("content-md5", BASE64_STANDARD.encode(hash.finalize()).parse()?);
    Ok(())
}

#[async_trait::async_trait]
impl HttpService for Requests {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let failed = |error: Failure| HttpError::new_boxed(HttpErrorKind::Unknown, error.to_string().into());
        let mut reply = self.send(request).await.map_err(failed)?;
        mark_as_partial(&mut reply);
        Ok(reply.map(Into::into))
    }
}

impl HttpConnector for Requests {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
