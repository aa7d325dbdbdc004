//! An S3 bucket as the storage of a repository.

use std::error::Error;
use std::io;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use identity::http_client;
use identity::proxy::{self, ProxySettings};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use spec::backups::BackupTarget;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::backend::Storage;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may be silent. An upload gets a further second for each [`UPLOAD_BYTES_PER_SECOND`].
const SILENCE_MAX: Duration = Duration::from_secs(60);
const UPLOAD_BYTES_PER_SECOND: u64 = 32 << 10;
/// Several times the largest pack.
const RESPONSE_BYTES_MAX: usize = 1 << 30;
const RETRIES: usize = 7;

pub(crate) struct Bucket {
    store: AmazonS3,
    prefix: String,
    /// Its own, so that hashes and TLS delay none of the caller's tasks.
    runtime: Runtime,
}

impl Bucket {
    /// `address` follows `s3:`. The server and the credentials are always given, so no default is ever contacted.
    pub(crate) fn new(address: &str, target: &BackupTarget) -> io::Result<Self> {
        let url = if address.contains("//") { address.to_owned() } else { format!("https://{address}") };
        let url =
            http_client::parse_url(&url).ok().filter(|url| url.query().is_none() && !address.contains('@'));
        let url = url.filter(|url| !url.path().trim_matches('/').is_empty()).ok_or_else(|| {
            io::Error::other(
                "name a bucket with its server and without a login: s3:https://HOST/BUCKET[/PREFIX]",
            )
        })?;
        let is_plain = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        let keys = [&target.access_key_id, &target.secret_access_key];
        if keys.iter().any(|key| key.is_empty() || !is_plain(key)) || !is_plain(&target.region) {
            return Err(io::Error::other(
                "a bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, without spaces",
            ));
        }
        let path = url.path().trim_matches('/');
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let server = url.authority().map_or("", |server| server.as_str());
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("{}://{server}", url.scheme_str().unwrap_or_default()))
            .with_bucket_name(bucket)
            .with_region(if target.region.is_empty() { "us-east-1" } else { &target.region })
            .with_access_key_id(&target.access_key_id)
            .with_secret_access_key(&target.secret_access_key)
            .with_allow_http(true)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: RETRIES,
                retry_timeout: SILENCE_MAX,
                ..RetryConfig::default()
            })
            .with_http_connector(Connections::default());
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { store: store.build().map_err(explain)?, prefix: prefix.to_owned(), runtime })
    }

    fn path(&self, path: &str) -> Path {
        format!("{}/{path}", self.prefix).into()
    }
}

fn explain(error: object_store::Error) -> io::Error {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let cause = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source()).last();
    let cause = cause.map(ToString::to_string).unwrap_or_default();
    let message =
        cause.split_once("<Message>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or(&cause);
    let message = &message[..message.floor_char_boundary(200)];
    io::Error::other(match error {
        PermissionDenied { .. } | Unauthenticated { .. } => {
            format!("the server refuses the access key or its secret: {message}")
        }
        NotFound { .. } => format!("the bucket does not exist: {message}"),
        _ => message.to_owned(),
    })
}

impl Storage for Bucket {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let files = self.store.list(Some(&self.path(directory)));
        let files = files.map_ok(|file| (file.location.filename().unwrap_or_default().to_owned(), file.size));
        self.runtime.block_on(files.try_collect()).map_err(explain)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>> {
        let options = GetOptions::new().with_range(range);
        match self
            .runtime
            .block_on(async { self.store.get_opts(&self.path(path), options).await?.bytes().await })
        {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            read => read.map(Some).map_err(explain),
        }
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        self.runtime
            .block_on(self.store.put(&self.path(path), parts.into_iter().collect()))
            .map(drop)
            .map_err(explain)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.runtime.block_on(self.store.delete(&self.path(path))).map_err(explain)
    }
}

/// The idle connections to one server.
#[derive(Debug, Default)]
struct Connections(Mutex<Vec<SendRequest<HttpRequestBody>>>);

impl Connections {
    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
        let silent = |_| "the server does not answer";
        let idle = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let url = request.uri().clone();
        let via = ProxySettings::from_env().for_uri(&url)?;
        http_client::address(&mut request, via.as_ref().filter(|_| !proxy::is_secure(&url)))?;
        let open = std::iter::from_fn(|| idle().pop()).find(|sender| !sender.is_closed());
        let mut sender = match open {
            Some(sender) => sender,
            None => {
                let connecting = async {
                    proxy::with_tls(http_client::connect(&url, via.as_ref()).await?, &url, None).await
                };
                let stream = timeout(CONNECT_TIMEOUT, connecting).await.map_err(silent)??;
                let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
                tokio::spawn(connection);
                sender
            }
        };
        let limit = SILENCE_MAX
            + Duration::from_secs(request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND);
        timeout(SILENCE_MAX, sender.ready()).await.map_err(silent)??;
        let (head, body) = timeout(limit, sender.send_request(request)).await.map_err(silent)??.into_parts();
        let mut body = Limited::new(body, RESPONSE_BYTES_MAX);
        let mut bytes = Vec::new();
        while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(silent)? {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        idle().push(sender);
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connections {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Errors of this kind are retried. Files are named by their content, so that is always safe.
        self.exchange(request).await.map_err(|error| HttpError::new_boxed(HttpErrorKind::Request, error))
    }
}

impl HttpConnector for Connections {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Self::default()))
    }
}
