//! An S3 bucket as the storage of a repository.

mod replies;
mod requests;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use futures_util::TryStreamExt;
use identity::http_client;
use identity::public_tls::{RootCertStore, roots_from_pem};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use spec::backups::BackupTarget;
use tokio::runtime::{Builder, Runtime};

use self::replies::{Endpoint, between};
use self::requests::Requests;
use crate::backend::Storage;
use crate::watch::Watch;

const LASTING_KEYS: &str =
    "Backups need a long-term access key: temporary keys and instance roles don't work";
/// The advice for errors that contain a phrase.
const ADVICE: [(&str, &str); 4] = [
    ("is not trusted", "You can also name the CA's file in RESTIC_CACERT when you give the target"),
    ("InvalidAccessKeyId", LASTING_KEYS),
    ("non-partial response", "The server ignores `Range`, which restores need"),
    (" region", "Set AWS_DEFAULT_REGION to the region of the bucket"),
];

pub(crate) struct Bucket {
    store: AmazonS3,
    prefix: String,
    /// Its own, so that hashes and TLS delay none of the caller's tasks.
    runtime: Runtime,
}

impl Bucket {
    /// `address` follows `s3:`. The server and the credentials are always given, so no default is ever contacted.
    pub(crate) fn new(address: &str, target: &BackupTarget, watch: Watch) -> io::Result<Self> {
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
            return Err(io::Error::other(format!(
                "a bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, without spaces. {LASTING_KEYS}"
            )));
        }
        let path = url.path().trim_matches('/');
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let server = &signed_server(&url);
        let [key_id, secret_key] = keys.map(String::clone);
        let credential = AwsCredential { key_id, secret_key, token: None };
        let requests =
            Requests::new(Endpoint::new(server, &target.region), credential, extra_roots(target)?, watch);
        // Without keys, the builder would set up a provider that asks the instance's metadata service.
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("{}://{server}", url.scheme_str().unwrap_or_default()))
            .with_bucket_name(bucket)
            .with_skip_signature(true)
            .with_access_key_id(&target.access_key_id)
            .with_secret_access_key(&target.secret_access_key)
            .with_allow_http(true)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(requests);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { store: store.build().map_err(explain)?, prefix: prefix.to_owned(), runtime })
    }

    fn path(&self, path: &str) -> Path {
        format!("{}/{path}", self.prefix).into()
    }
}

/// Returns the server as signatures spell it, which the `Host` header must match.
fn signed_server(url: &hyper::Uri) -> String {
    let default_port = if url.scheme_str() == Some("http") { ":80" } else { ":443" };
    url.authority().map_or("", |server| server.as_str()).trim_end_matches(default_port).to_lowercase()
}

fn extra_roots(target: &BackupTarget) -> io::Result<Option<RootCertStore>> {
    match roots_from_pem(&target.ca_certificates) {
        None if !target.ca_certificates.is_empty() => {
            Err(io::Error::other("the certificates of the bucket's CA are not valid PEM"))
        }
        roots => Ok(roots),
    }
}

fn explain(error: object_store::Error) -> io::Error {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let cause = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source()).last();
    let cause = cause.map(ToString::to_string).unwrap_or_default();
    let code = between(&cause, "<Code>", "<");
    let mut message = match (between(&cause, "<Message>", "<"), code) {
        (Some(message), _) if !message.is_empty() => message.to_owned(),
        // Ceph sends no message.
        (_, Some(code)) => format!("{} {code}", between(&cause, "status code: ", " ").unwrap_or("error")),
        _ => cause.clone(),
    };
    message.truncate(message.floor_char_boundary(400));
    if let Some((_, advice)) = ADVICE.iter().find(|(phrase, _)| cause.contains(phrase)) {
        message = format!("{}. {advice}", message.trim_end_matches('.'));
    }
    io::Error::other(match error {
        _ if code.is_some_and(|code| code.contains("Quota")) => format!("the bucket is full: {message}"),
        PermissionDenied { .. } | Unauthenticated { .. } => {
            format!("the server refuses the access key or its secret: {message}")
        }
        NotFound { .. } => format!("the bucket does not exist: {message}"),
        _ => message,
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
