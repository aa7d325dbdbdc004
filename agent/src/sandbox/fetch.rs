//! Fetches the artifacts of an app (`fetch`) into the sandbox before the task starts.
//!
//! Files of the machine are read with the permissions of the task's user, and artifacts are written with
//! those of the sandbox's owner. An app can therefore not obtain files through the agent that its task could
//! not read itself.

pub(crate) mod archive;
mod http;
mod local;
mod proxy;
pub(crate) mod zip;

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base::hex;
use bytes::Bytes;
use dns::resolver::ClusterNames;
use futures_util::{Stream, StreamExt};
use identity::proxy::ProxySettings;
use ring::digest;
use spec::app::Artifact;
use spec::limits::{FETCH_SECONDS_MAX, FETCH_SILENCE_SECONDS_MAX};
use spec::policy::Policy;
use system::disk_space::DiskSpace;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::ConfinedDir;
use crate::host::reserve_files::is_full;
use crate::host::user::{UnixUser, run_as};
use crate::limits::{FETCH_BYTES_MAX, LARGE_XZ_FILES_MAX};

/// Longest time for one artifact, and longest time without data from its source.
const TOTAL_MAX: Duration = Duration::from_secs(FETCH_SECONDS_MAX);
const SILENCE_MAX: Duration = Duration::from_secs(FETCH_SILENCE_SECONDS_MAX);

/// Longest reason of a failure. It is logged, and may repeat what a server has sent, such as a name in an archive.
const REASON_CHARS_MAX: usize = 500;

/// Memory for unpacking an `.xz` file, in KiB. `xz` needs 9 MiB with its default options.
const XZ_KIB_MAX: u32 = 10 << 10;
/// The same for the few files that [`LARGE_XZ`] admits at once. `xz -9` needs 65 MiB; the header of a file may ask for 4 GiB.
const LARGE_XZ_KIB_MAX: u32 = 130 << 10;
/// Limits how many `.xz` files that need more than [`XZ_KIB_MAX`] this process unpacks at once.
static LARGE_XZ: Semaphore = Semaphore::const_new(LARGE_XZ_FILES_MAX);

/// Why an artifact could not be fetched.
#[derive(Debug, thiserror::Error)]
#[error("fetching {uri} failed: {reason}")]
pub struct FetchError {
    /// The URI of the artifact, without the parts that can be secret.
    pub uri: String,
    /// The reason, for users.
    pub reason: String,
    /// Whether the disk of the sandbox has no space left.
    pub is_disk_full: bool,
    /// The size of the artifact, if it is larger than the free space and its source says so.
    pub bytes: Option<u64>,
}

/// An artifact is larger than the free space. The value is its size in bytes.
#[derive(Debug, thiserror::Error)]
#[error("No space left on device for its {0} bytes")]
struct TooLargeForDisk(u64);

/// The users with whose permissions artifacts are read and written; `None` is the agent itself.
#[derive(Clone, Debug, Default)]
pub struct FetchUsers {
    /// Reads files of the machine.
    pub reader: Option<UnixUser>,
    /// Owns the sandbox and the artifacts in it.
    pub owner: Option<UnixUser>,
}

impl FetchUsers {
    /// The users for a process task, which runs as `user` of this machine.
    pub fn of_process(user: Option<&str>) -> io::Result<Self> {
        let Some(user) = user else { return Ok(Self::default()) };
        let identity = UnixUser::find(user)?.ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("there is no user `{user}` on this machine"))
        })?;
        let owner = Some(identity).filter(|identity| !identity.is_current());
        Ok(Self { reader: owner.clone(), owner })
    }

    /// The users for a container. As under Mesos, `user` reads the artifacts and owns the sandbox. If the app names no
    /// user, the image does, and its users may exist only there. So for no name, and for one that this machine does not
    /// know, only files that all users can read are available. An agent that does not run as root reads and writes with
    /// its own permissions.
    pub fn of_container(user: Option<&str>) -> io::Result<Self> {
        if !rustix::process::geteuid().is_root() {
            return Ok(Self::default());
        }
        let owner = user.map(UnixUser::find).transpose()?.flatten();
        let reader = owner.clone().unwrap_or_else(UnixUser::anyone);
        let is_other = |user: &UnixUser| !user.is_current();
        Ok(Self { reader: Some(reader).filter(is_other), owner: owner.filter(is_other) })
    }
}

/// Rules and name resolution for artifacts that are fetched over HTTP.
#[derive(Clone, Debug, Default)]
pub struct FetchRules {
    /// The addresses of the masters, to which servers may not redirect the agent.
    pub masters: Vec<IpAddr>,
    /// The policy of the app: its list of addresses to fetch from holds for redirects too.
    pub policy: Policy,
    /// Finds names of the cluster. Without it, the machine's resolvers are asked for all names.
    pub names: Option<ClusterNames>,
    /// Says which addresses of the cluster network the task itself reaches.
    pub gate: Option<std::sync::Arc<dyn crate::task::TaskGate>>,
}

/// The content of an artifact as it is received.
type ContentStream = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// The content of an artifact, and its size in bytes if the source says it.
type SourceContent = (ContentStream, Option<u64>);

/// The location of an artifact.
#[derive(Debug, PartialEq, Eq)]
enum ArtifactSource<'a> {
    File(&'a str),
    Http(&'a str),
}

/// Fetches all artifacts in order. The option `cache` has no effect: each task fetches its own copy. `bytes_max` is the `disk`
/// of the app: artifacts, with what archives unpack to, may not take more; [`u64::MAX`] is no limit.
pub async fn fetch(
    sandbox: &Path,
    artifacts: &[Artifact],
    users: &FetchUsers,
    rules: &FetchRules,
    bytes_max: u64,
) -> Result<(), FetchError> {
    let mut bytes_left = bytes_max;
    for artifact in artifacts {
        let taken = fetch_one(sandbox, artifact, users, rules, bytes_left).await;
        let taken = taken.map_err(|error| {
            let is_limited = error.kind() == io::ErrorKind::FileTooLarge && bytes_max != u64::MAX;
            let hint = format!("; the app asks for {} MiB of `disk`", bytes_max >> 20);
            let text: String = error.to_string().chars().take(REASON_CHARS_MAX).collect();
            let reason = format!("{text}{}", if is_limited { hint.as_str() } else { "" });
            let too_large = error.get_ref().and_then(|inner| inner.downcast_ref::<TooLargeForDisk>());
            FetchError {
                uri: public_part(&artifact.uri),
                reason,
                is_disk_full: is_full(&error),
                bytes: too_large.map(|TooLargeForDisk(bytes)| *bytes),
            }
        })?;
        bytes_left = bytes_left.saturating_sub(taken);
    }
    Ok(())
}

/// Returns a URI without user, password and query, since it becomes a part of messages and logs.
fn public_part(uri: &str) -> String {
    let uri = uri.split('?').next().unwrap_or_default();
    let Some((scheme, rest)) = uri.split_once("://") else { return uri.to_owned() };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    format!("{scheme}://{host}{path}")
}

/// Downloads one artifact to its destination. Archives are unpacked into the sandbox itself, also if `destPath` names a
/// directory in it, as Mesos' fetcher does. Returns the number of bytes that were written.
async fn fetch_one(
    sandbox: &Path,
    artifact: &Artifact,
    users: &FetchUsers,
    rules: &FetchRules,
    bytes_max: u64,
) -> io::Result<u64> {
    let (source, path) = (source(&artifact.uri)?, destination(artifact)?);
    let (parent, name) = (
        path.parent().unwrap_or(Path::new("")).to_owned(),
        PathBuf::from(path.file_name().unwrap_or_default()),
    );
    let (mode, extract) = if artifact.executable { (0o755, false) } else { (0o644, artifact.extract) };
    let (sandbox, file_name) = (ConfinedDir::open(sandbox)?, name.clone());
    let (sandbox, directory, file, bytes_free) = run_as(users.owner.clone(), move || {
        let directory = sandbox.create_directories(&parent)?;
        let file = directory.replace(&file_name, mode)?;
        // Some file systems do not say their size.
        let space = DiskSpace::of(&directory.proc_path())?;
        let bytes_free = if space.total_bytes > 0 { space.free_bytes } else { u64::MAX };
        Ok((sandbox, directory, file, bytes_free))
    })
    .await?;
    let receiving = receive(source, users, rules, file, artifact.sha256.as_deref(), bytes_max, bytes_free);
    let received = timeout(TOTAL_MAX, receiving).await;
    let received = received.unwrap_or_else(|_| Err(too_slow("not complete", TOTAL_MAX)));
    let file = match received {
        Ok(file) => file,
        Err(error) => {
            return run_as(users.owner.clone(), move || directory.remove_file(&name).and(Err(error))).await;
        }
    };
    let fetched = Arc::new(FetchedFile { file, name, extract, sandbox, bytes_max });
    let unpacking = async {
        match fetched.unpack(users, None).await {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                fetched.unpack(users, Some(LARGE_XZ.acquire().await.map_err(io::Error::other)?)).await
            }
            unpacked => unpacked,
        }
    };
    timeout(TOTAL_MAX, unpacking).await.unwrap_or_else(|_| Err(too_slow("not unpacked", TOTAL_MAX)))
}

/// An artifact that is in the sandbox.
struct FetchedFile {
    file: File,
    name: PathBuf,
    /// Whether it is unpacked if it is an archive.
    extract: bool,
    sandbox: ConfinedDir,
    /// Bytes that it may take, with what it unpacks to.
    bytes_max: u64,
}

impl FetchedFile {
    /// Unpacks the file if that is wanted, and returns the number of bytes that it takes with its content. The work ends when the
    /// future is dropped. With a `permit` of [`LARGE_XZ`], which is held until then, it may take more memory.
    async fn unpack(
        self: &Arc<Self>,
        users: &FetchUsers,
        permit: Option<SemaphorePermit<'static>>,
    ) -> io::Result<u64> {
        let (fetched, cancelled) = (self.clone(), CancellationToken::new());
        let _cancels = cancelled.clone().drop_guard();
        run_as(users.owner.clone(), move || {
            let Self { file, name, extract, sandbox, bytes_max } = &*fetched;
            let length = file.metadata()?.len();
            if !extract {
                return Ok(length);
            }
            let xz_kib_max = if permit.is_some() { LARGE_XZ_KIB_MAX } else { XZ_KIB_MAX };
            let left = bytes_max.saturating_sub(length);
            Ok(length + archive::extract(name, file.try_clone()?, sandbox, left, xz_kib_max, cancelled)?)
        })
        .await
    }
}

fn too_large(bytes_max: u64) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("larger than {} MiB", bytes_max >> 20))
}

/// Writes the content of a source into `file`, with the same limits for all kinds of sources. Fails if it does not have
/// the expected checksum. `bytes_free` is the free space of the disk: what is known to need more is not begun, because the disk
/// would be full for all tasks until the file is removed.
async fn receive(
    source: ArtifactSource<'_>,
    users: &FetchUsers,
    rules: &FetchRules,
    file: File,
    sha256: Option<&str>,
    bytes_max: u64,
    bytes_free: u64,
) -> io::Result<File> {
    let bytes_max = bytes_max.min(FETCH_BYTES_MAX);
    let opening = async {
        match source {
            ArtifactSource::Http(uri) => http::open(uri, rules, &ProxySettings::from_env(), None).await,
            ArtifactSource::File(path) => local::open(path, users.reader.clone()).await,
        }
    };
    let (mut parts, size) = opening.await.map_err(of_source)?;
    match size {
        Some(size) if size > bytes_max => return Err(too_large(bytes_max)),
        Some(size) if size > bytes_free => {
            return Err(io::Error::new(io::ErrorKind::StorageFull, TooLargeForDisk(size)));
        }
        _ => {}
    }
    let (mut file, mut written) = (tokio::fs::File::from_std(file), 0);
    let mut digest = sha256.map(|_| digest::Context::new(&digest::SHA256));
    while let Some(part) = with_silence_limit(parts.next()).await? {
        let part = part.map_err(of_source)?;
        written += part.len() as u64;
        if written > bytes_max {
            return Err(too_large(bytes_max));
        }
        digest.iter_mut().for_each(|digest| digest.update(&part));
        file.write_all(&part).await?;
    }
    file.flush().await?;
    if let (Some(digest), Some(expected)) = (digest, sha256) {
        let found = hex::encode(digest.finish().as_ref());
        if found != expected {
            return Err(io::Error::other(format!("its SHA-256 is {found}, and the app expects {expected}")));
        }
    }
    Ok(file.into_std().await)
}

/// Returns the error of a source. What it says of space does not concern the disk of the sandbox.
fn of_source(error: io::Error) -> io::Error {
    if is_full(&error) { io::Error::other(error) } else { error }
}

async fn with_silence_limit<T>(step: impl Future<Output = T>) -> io::Result<T> {
    timeout(SILENCE_MAX, step).await.map_err(|_| too_slow("no data", SILENCE_MAX))
}

fn too_slow(what: &str, limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{what} after {} s", limit.as_secs()))
}

fn source(uri: &str) -> io::Result<ArtifactSource<'_>> {
    let refused = |text: String| Err(io::Error::other(text));
    match uri.split_once("://") {
        Some(("http" | "https", _)) => Ok(ArtifactSource::Http(uri)),
        Some(("file", path)) if path.starts_with('/') => Ok(ArtifactSource::File(path)),
        None if uri.starts_with('/') => Ok(ArtifactSource::File(uri)),
        Some((scheme, _)) => refused(format!("`{scheme}` is not supported; use https, http or file")),
        None => refused("expected an https://, http:// or file:// URI or an absolute path".to_owned()),
    }
}

/// The destination in the sandbox: `destPath`, or the last component of the URI's path.
fn destination(artifact: &Artifact) -> io::Result<PathBuf> {
    let path = match artifact.dest_path.as_deref().filter(|path| !path.is_empty()) {
        Some(path) => path,
        None => {
            let end = artifact.uri.find(['?', '#']).unwrap_or(artifact.uri.len());
            let rest = artifact.uri[..end].split_once("://").map_or(&artifact.uri[..end], |(_, rest)| rest);
            rest.rsplit_once('/').map_or("", |(_, name)| name)
        }
    };
    let path = Path::new(path);
    let is_plain = path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    let Some(_) = path.file_name().filter(|_| is_plain) else {
        return Err(io::Error::other(format!(
            "`{}` is not a valid file path in the sandbox",
            path.display()
        )));
    };
    Ok(path.components().filter(|part| *part != Component::CurDir).collect())
}

#[cfg(test)]
mod tests;
