//! Deletes what containers have written, for an agent that is not root: the files belong to root or to users of the image.
//!
//! No program is needed for it, so no image has to be pulled. When the Engine copies a file into a container, it first deletes a
//! directory that is in the way, with its own rights.

use std::io;
use std::path::Path;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, HostConfig, Mount, MountType};
use bollard::query_parameters::UploadToContainerOptionsBuilder;

use super::container;
use super::empty_image::EmptyImage;

/// The repository of the empty image, which exists during a removal.
const REPOSITORY: &str = "gantry-remover";
/// Where the container has the parent of the directory.
const PARENT: &str = "/parent";

/// Handles the `error` with which the removal of `dir` has failed: if permissions were missing, the Engine at `socket` (`None`: the
/// usual one) removes it. Blocks, so it must not be called in an async task.
pub fn remove_if_denied(socket: Option<&Path>, dir: &Path, error: io::Error) -> io::Result<()> {
    if error.kind() != io::ErrorKind::PermissionDenied || rustix::process::geteuid().is_root() {
        return Err(error);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(remove_by_engine(socket, dir)).map_err(|reason| {
        io::Error::new(error.kind(), format!("{error}, and Docker could not delete it either: {reason}"))
    })
}

/// Removes a directory with the rights of the Engine. The caller has to own its parent.
pub async fn remove_by_engine(socket: Option<&Path>, dir: &Path) -> io::Result<()> {
    let dir = dir.canonicalize()?;
    let (Some(parent), Some(name)) = (dir.parent().and_then(Path::to_str), dir.file_name()) else {
        return Err(io::ErrorKind::InvalidFilename.into());
    };
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(0);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, name, io::empty())?;
    let archive = archive.into_inner()?;
    let empty = EmptyImage::import(socket, REPOSITORY).await?;
    let copied = copy_into(&empty.api, &empty.container, &empty.image, parent, archive).await;
    empty.remove().await;
    copied.map_err(io::Error::other)?;
    std::fs::remove_file(dir)
}

/// Unpacks an archive in a directory of the machine, through a container that is never started.
async fn copy_into(
    api: &bollard::Docker,
    container: &str,
    image: &str,
    dir: &str,
    archive: Vec<u8>,
) -> Result<(), Error> {
    let (source, target) = (Some(dir.to_owned()), Some(PARENT.to_owned()));
    let mount = Mount { typ: Some(MountType::BIND), source, target, ..Mount::default() };
    let body = ContainerCreateBody {
        image: Some(image.to_owned()),
        cmd: Some(vec!["none".to_owned()]),
        host_config: Some(HostConfig { mounts: Some(vec![mount]), ..HostConfig::default() }),
        ..ContainerCreateBody::default()
    };
    container::try_create(api, container, body).await?;
    let options = UploadToContainerOptionsBuilder::default().path(PARENT).no_overwrite_dir_non_dir("false");
    api.upload_to_container(container, Some(options.build()), bollard::body_full(archive.into())).await
}
