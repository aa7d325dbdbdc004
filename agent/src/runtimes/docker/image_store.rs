//! Hides the differences between Docker's two image stores, the classic one and containerd's (the default since Docker 29):
//! what an inspection returns, and where images are on the disk.

use std::path::{Path, PathBuf};

use bollard::errors::Error;
use bollard::models::ImageInspect;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::net::UnixStream;

use super::answers::EngineInfo;
use super::transport::ApiVersion;

/// Characters that cannot stand for themselves in the path of a URL.
const ESCAPED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'`');
/// The fields of an inspection that the agent uses.
const INSPECTED_FIELDS: [&str; 6] = ["Id", "RepoTags", "RepoDigests", "Config", "Created", "Metadata"];
/// The socket and the root directory of a containerd that runs as a service with its default settings.
const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";
const CONTAINERD_ROOT: &str = "/var/lib/containerd";
/// The database that containerd keeps open, relative to its root directory.
const CONTAINERD_DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";

/// Inspects an image; the result has only the [`INSPECTED_FIELDS`]. `inspect_image` of `bollard` fails on others that
/// containerd's store can leave empty, such as `RootFS`.
pub(super) async fn inspect(engine: &ApiVersion, image: &str) -> Result<ImageInspect, Error> {
    let mut found = engine.get_json(&format!("/images/{}/json", utf8_percent_encode(image, ESCAPED))).await?;
    if let Some(fields) = found.as_object_mut() {
        fields.retain(|name, _| INSPECTED_FIELDS.contains(&name.as_str()));
    }
    Ok(serde_json::from_value(found)?)
}

/// The directories that the Engine fills, the one with the images first. With containerd's store, images and the files of
/// containers are in containerd's root directory; logs and volumes stay in Docker's.
pub(super) async fn storage_dirs(engine: &ApiVersion, info: &EngineInfo) -> Vec<PathBuf> {
    let mut status = info.driver_status.iter().flatten().flatten();
    let has_containerd_store = status.any(|text| text.starts_with("io.containerd.snapshotter."));
    let images = if has_containerd_store { containerd_root(engine).await } else { None };
    images.into_iter().chain(info.docker_root_dir.iter().map(PathBuf::from)).collect()
}

/// Docker reports containerd's socket (since API version 1.46), but not its root directory. An agent that may not look at the
/// process behind the socket assumes the default. A containerd that Docker has started itself is inside Docker's directory.
async fn containerd_root(engine: &ApiVersion) -> Option<PathBuf> {
    let info = engine.get_newest_json("/info").await.unwrap_or_default();
    let socket = info["Containerd"]["Address"].as_str().unwrap_or(CONTAINERD_SOCKET);
    let default = || socket.ends_with(CONTAINERD_SOCKET).then(|| CONTAINERD_ROOT.into());
    root_of_listener(Path::new(socket)).await.or_else(default)
}

/// Finds the root directory among the open files of the containerd at `socket`, so it does not matter which flag or
/// configuration file has set it.
async fn root_of_listener(socket: &Path) -> Option<PathBuf> {
    let pid = UnixStream::connect(socket).await.ok()?.peer_cred().ok()?.pid()?;
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let mut files = descriptors.filter_map(|descriptor| std::fs::read_link(descriptor.ok()?.path()).ok());
    Some(files.find(|file| file.ends_with(CONTAINERD_DATABASE))?.parent()?.parent()?.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::runtimes::docker::{DockerRuntime, fake_engine};
    use crate::task::RuntimeImages;

    #[tokio::test]
    async fn the_disk_of_containerd_is_watched_if_it_holds_the_images() {
        let containerd = tempfile::tempdir().unwrap();
        let root = containerd.path().canonicalize().unwrap();
        let (socket, database) = (root.join("socket"), root.join(CONTAINERD_DATABASE));
        std::fs::create_dir(database.parent().unwrap()).unwrap();
        let _open =
            (std::fs::File::create(database).unwrap(), tokio::net::UnixListener::bind(&socket).unwrap());
        let docker_root = PathBuf::from("/srv/docker");
        for (status, expected) in [
            (["driver-type", "io.containerd.snapshotter.v1"], vec![root, docker_root.clone()]),
            (["Backing Filesystem", "extfs"], vec![docker_root.clone()]),
        ] {
            let info = json!({"ApiVersion": "1.51", "DockerRootDir": docker_root, "DriverStatus": [status],
                "Containerd": {"Address": socket}});
            let dir = tempfile::tempdir().unwrap();
            let engine = fake_engine::serve(dir.path(), move |_| (200, info.to_string()));
            assert_eq!(DockerRuntime::connect(Some(engine), "owner").await.unwrap().storage_dirs(), expected);
        }
    }
}
