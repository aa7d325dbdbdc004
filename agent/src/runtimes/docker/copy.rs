//! Copies files from and to a running container. No program of its image is needed.
//!
//! The Engine copies with the rights of root. So the agent itself copies for a container with another user ([`TaskView`]).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bollard::errors::Error;
use bollard::models::ContainerInspectResponse;
use hyper::body::Incoming;
use hyper::{Method, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use system::tasks::spawn_blocking;
use transfer::{TaskPath, TransferBody, TransferError, TransferResult};

use super::create::{SANDBOX, container_name};
use super::errors;
use super::transport::ApiVersion;
use crate::host::user::UnixUser;
use crate::sandbox::task_view::{TaskView, whole_root};
use crate::task::{RuntimeError, not_running};

/// The bits for a directory and for a link in Go's `fs.FileMode`.
const IS_DIRECTORY: u32 = 1 << 31;
const IS_LINK: u32 = 1 << 27;

/// Who copies the files of a container.
enum Copier {
    Engine { is_root: bool },
    Agent(TaskView),
}

/// Returns a tar archive of a file or a directory; `None` if the container does not run.
pub(super) async fn read(engine: &ApiVersion, at: &TaskPath) -> TransferResult<Option<TransferBody>> {
    match copier(engine, at).await? {
        None => Ok(None),
        Some(Copier::Agent(view)) => view.read(at.path.clone()).await.map(Some),
        Some(Copier::Engine { .. }) => {
            let (path, _) = resolve(engine, at).await?;
            path.file_name().ok_or_else(whole_root)?;
            let answer = ask(engine, Method::GET, at, &query(&path), TransferBody::default()).await?;
            Ok(Some(TransferBody::new(answer.into_body())))
        }
    }
}

/// Returns a tar archive of an anonymous volume, with its owners; `None` if the container has none at this path.
pub(super) async fn read_anonymous_volume(
    engine: &ApiVersion,
    at: &TaskPath,
) -> TransferResult<Option<TransferBody>> {
    let container = match engine.inspect(&container_name(&at.task)).await {
        Err(error) if errors::is_status(&error, 404) => return Ok(None),
        inspected => inspected.map_err(|error| failure(at, error))?,
    };
    let path = Path::new(&at.path);
    if !super::task_image::anonymous_volumes(container.mounts).any(|target| Path::new(&target) == path) {
        return Ok(None);
    }
    let answer = ask(engine, Method::GET, at, &query(path), TransferBody::default()).await?;
    Ok(Some(TransferBody::new(answer.into_body())))
}

/// Unpacks a tar archive into a directory.
pub(super) async fn write(engine: &ApiVersion, at: &TaskPath, archive: TransferBody) -> TransferResult<()> {
    match copier(engine, at).await?.ok_or_else(|| not_running(&at.task))? {
        Copier::Agent(view) => view.write(at.path.clone(), archive).await,
        Copier::Engine { is_root } => {
            let (path, mode) = resolve(engine, at).await?;
            if mode & IS_DIRECTORY == 0 {
                return Err(TransferError::NotFound(format!("{}: not a directory", at.path)));
            }
            let owner = if is_root { "" } else { "&copyUIDGID=true" };
            let query = format!("{}&noOverwriteDirNonDir=true{owner}", query(&path));
            ask(engine, Method::PUT, at, &query, archive).await.map(drop)
        }
    }
}

/// Returns `None` if the container is gone, or would have to run.
async fn copier(engine: &ApiVersion, at: &TaskPath) -> TransferResult<Option<Copier>> {
    let container = match engine.inspect(&container_name(&at.task)).await {
        Err(error) if errors::is_status(&error, 404) => return Ok(None),
        inspected => inspected.map_err(|error| failure(at, error))?,
    };
    let user = container.config.as_ref().and_then(|config| config.user.as_deref()).unwrap_or_default();
    let is_root = matches!(user.split(':').next(), Some("" | "0" | "root"));
    if container.state.as_ref().and_then(|state| state.running) != Some(true) {
        // The sandbox outlasts a container that is about to be removed. Another user's rights can be taken only from a process.
        let is_in_sandbox = Path::new(SANDBOX).join(&at.path).starts_with(SANDBOX);
        return Ok((is_root && !is_in_sandbox).then_some(Copier::Engine { is_root }));
    }
    // An agent that is not root cannot take another user's rights. Nor does it keep tasks from the Engine's socket.
    if is_root || !rustix::process::geteuid().is_root() {
        return Ok(Some(Copier::Engine { is_root }));
    }
    let view = spawn_blocking(move || view(&container)).await.map_err(io::Error::from)?;
    view.map(|view| Some(Copier::Agent(view))).map_err(|error| {
        TransferError::Refused(format!("the agent cannot reach the container's files as its user: {error}"))
    })
}

fn view(container: &ContainerInspectResponse) -> io::Result<TaskView> {
    let hidden = || io::Error::other("its processes are not visible on the machine");
    let pid = container.state.as_ref().and_then(|state| state.pid).ok_or_else(hidden)?;
    let user = user_in(&fs::read_to_string(format!("/proc/{pid}/status"))?).ok_or_else(hidden)?;
    let view = TaskView::of_running(Some(pid), Path::new(SANDBOX), Some(user))?;
    // In another pid namespace, or with a runtime such as gVisor, the number is not that of a process in the container.
    let mut mounts = container.mounts.iter().flatten();
    let sandbox = mounts.find(|mount| mount.destination.as_deref() == Some(SANDBOX));
    let is_same =
        sandbox.and_then(|mount| mount.source.as_ref()).is_some_and(|dir| view.has_sandbox(Path::new(dir)));
    if is_same { Ok(view) } else { Err(hidden()) }
}

/// Returns the real user and the groups in the `status` file of a process.
fn user_in(status: &str) -> Option<UnixUser> {
    let numbers = |key: &str| -> Option<Vec<u32>> {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        line.split_whitespace().map(|number| number.parse().ok()).collect()
    };
    Some(UnixUser {
        uid: *numbers("Uid:")?.first()?,
        gid: *numbers("Gid:")?.first()?,
        groups: numbers("Groups:")?,
    })
}

/// What the Engine says of a path.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PathStat {
    mode: u32,
    /// Absolute, and with all links resolved.
    #[serde(default)]
    link_target: PathBuf,
}

/// Returns the absolute path with its mode, or those of its target if it is a link.
async fn resolve(engine: &ApiVersion, at: &TaskPath) -> TransferResult<(PathBuf, u32)> {
    let path: PathBuf = Path::new(SANDBOX).join(&at.path).components().collect();
    let found = stat(engine, at, &path).await?;
    if found.mode & IS_LINK == 0 {
        return Ok((path, found.mode));
    }
    let mode = stat(engine, at, &found.link_target).await?.mode;
    Ok((found.link_target, mode))
}

async fn stat(engine: &ApiVersion, at: &TaskPath, path: &Path) -> TransferResult<PathStat> {
    let answer = ask(engine, Method::HEAD, at, &query(path), TransferBody::default()).await?;
    let encoded = answer.headers().get("x-docker-container-path-stat").and_then(|value| value.to_str().ok());
    // Podman uses the URL-safe alphabet.
    let json = encoded.and_then(|text| STANDARD.decode(text.replace('-', "+").replace('_', "/")).ok());
    let found = json.and_then(|json| serde_json::from_slice(&json).ok());
    found.ok_or_else(|| TransferError::Refused(format!("{}: Docker does not describe it", at.path)))
}

pub(super) fn query(path: &Path) -> String {
    format!("path={}", utf8_percent_encode(&path.to_string_lossy(), NON_ALPHANUMERIC))
}

async fn ask(
    engine: &ApiVersion,
    method: Method,
    at: &TaskPath,
    query: &str,
    body: TransferBody,
) -> TransferResult<Response<Incoming>> {
    let path = format!("/containers/{}/archive?{query}", container_name(&at.task));
    engine.stream_archive(method, &path, body).await.map_err(|error| failure(at, error))
}

fn failure(at: &TaskPath, error: Error) -> TransferError {
    match errors::container_error(error) {
        RuntimeError::NotFound => TransferError::NotFound(format!("{}: No such file or directory", at.path)),
        RuntimeError::Unavailable(reason) => TransferError::Unavailable(reason),
        error => TransferError::Refused(format!("{}: {error}", at.path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_a_process_is_its_real_one() {
        let status = "Name:\tUid:\nUid:\t70\t0\t0\t0\nGid:\t71\t0\t0\t0\nGroups:\t71 4 \n";
        assert_eq!(user_in(status), Some(UnixUser { uid: 70, gid: 71, groups: vec![71, 4] }));
        assert_eq!(user_in("Name:\tsh\n"), None);
    }
}
