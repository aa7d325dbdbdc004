//! Finds the anonymous volumes of a container to which its task has written, before the container is removed with them.
//!
//! Docker fills such a volume with what the image has at its path, so files alone don't show that a task has written. A second
//! container of the same image, which is never started, has both for the comparison: the image's files at that path, and the
//! task's volume at another, where none of the task's other mounts lies within it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::ids::TaskId;
use bollard::errors::Error;
use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, HostConfig, Mount, MountPoint, MountType,
    MountVolumeOptions,
};
use bollard::query_parameters::RemoveContainerOptionsBuilder;
use ring::digest;
use spec::app::App;
use system::clock::now;
use tracing::warn;
use transfer::TransferBody;

use super::create::container_name;
use super::task_image::is_anonymous;
use super::{DockerRuntime, container, copy, errors};
use crate::task::{RunStatus, RuntimeError, WrittenVolume};

/// Lists the paths of a container's volumes that its definition calls scratch space, with colons between them.
const SCRATCH_LABEL: &str = "gantry.scratch-volumes";
/// Time that Docker has to describe a container. The removal is tried again later.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Where the second container has the task's volume.
const WRITTEN: &str = "/gantry-written";

/// Marks the volumes that a Compose service lists with `x-persistent: false`. Only those reach Docker without a source.
pub(super) fn mark_scratch(app: &App, body: &mut ContainerCreateBody) {
    if let Some(paths) = &body.volumes
        && app.labels.contains_key("com.docker.compose.project")
    {
        body.labels.get_or_insert_default().insert(SCRATCH_LABEL.to_owned(), paths.join(":"));
    }
}

impl DockerRuntime {
    /// Returns the anonymous volumes of a task that have a file which its image lacks.
    pub(super) async fn find_written_volumes(
        &self,
        task: &TaskId,
    ) -> Result<Vec<WrittenVolume>, RuntimeError> {
        let name = container_name(task);
        let answer = tokio::time::timeout(INSPECT_TIMEOUT, self.exec_transport.version.inspect(&name)).await;
        let found = match answer
            .map_err(|_| RuntimeError::Unavailable("Docker does not answer".to_owned()))?
        {
            Ok(found) => found,
            Err(error) if errors::is_status(&error, 404) => return Ok(Vec::new()),
            Err(error) if errors::is_status(&error, 500) => {
                warn!(%task, %error, "Docker cannot inspect a container, so its anonymous volumes stay in Docker");
                let without_volumes = RemoveContainerOptionsBuilder::default().force(true).build();
                self.api
                    .remove_container(&name, Some(without_volumes))
                    .await
                    .map_err(errors::runtime_error)?;
                return Ok(Vec::new());
            }
            Err(error) => return Err(errors::runtime_error(error)),
        };
        let ended_at = match container::parse_inspected(found.clone()).status {
            RunStatus::Created => return Ok(Vec::new()),
            RunStatus::Exited(exit) => exit.at.unwrap_or_else(now),
            RunStatus::Running => now(),
        };
        // A container that restarts in place has kept its volumes since it was created.
        let started_at = found.created.as_ref().and_then(|time| time.parse().ok()).unwrap_or(ended_at);

        let mut written = Vec::new();
        for mount in found.mounts.iter().flatten().filter(|mount| is_anonymous(mount)) {
            let Some(path) = mount.destination.clone() else { continue };
            let directory = own_directory(&found, mount);
            if is_scratch(&found, &path) || is_empty(directory.as_deref()).await {
                continue;
            }
            let twin = format!("{name}-volumes");
            let compared = self.differs_from_image(&twin, &found, mount).await;
            container::discard(&self.api, &twin).await;
            let is_written = compared.unwrap_or_else(|error| {
                warn!(%task, path, %error, "comparing a volume with its image failed, so it counts as written");
                true
            });
            if is_written {
                written.push(WrittenVolume { path, directory, started_at, ended_at });
            }
        }
        Ok(written)
    }

    /// Creates the second container under the name `twin`, and compares the two directories in it.
    async fn differs_from_image(
        &self,
        twin: &str,
        original: &ContainerInspectResponse,
        volume: &MountPoint,
    ) -> io::Result<bool> {
        let mount = Mount {
            typ: Some(MountType::VOLUME),
            source: volume.name.clone(),
            target: Some(WRITTEN.to_owned()),
            volume_options: Some(MountVolumeOptions { no_copy: Some(true), ..MountVolumeOptions::default() }),
            ..Mount::default()
        };
        let body = ContainerCreateBody {
            image: original.image.clone(),
            cmd: Some(vec!["none".to_owned()]),
            host_config: Some(HostConfig { mounts: Some(vec![mount]), ..HostConfig::default() }),
            ..ContainerCreateBody::default()
        };
        // An agent that was killed may have left one.
        container::discard(&self.api, twin).await;
        container::try_create(&self.api, twin, body).await.map_err(io::Error::other)?;

        let path = Path::new(volume.destination.as_deref().unwrap_or_default());
        let of_image = match self.archive(twin, path).await {
            Err(error) if errors::is_status(&error, 404) => Listing::new(),
            archive => archive.map_err(io::Error::other)?.read_by(|input| list(input)).await?,
        };
        // Docker creates an empty file for each single file that is mounted within the volume.
        let targets = original.mounts.iter().flatten().filter_map(|mount| mount.destination.as_deref());
        let mount_points: Vec<PathBuf> = targets
            .filter_map(|target| Path::new(target).strip_prefix(path).ok())
            .map(Path::to_owned)
            .collect();
        let archive = self.archive(twin, Path::new(WRITTEN)).await.map_err(io::Error::other)?;
        archive.read_by(move |input| has_other_file(input, &of_image, &mount_points)).await
    }

    async fn archive(&self, container: &str, path: &Path) -> Result<TransferBody, Error> {
        let route = format!("/containers/{container}/archive?{}", copy::query(path));
        let version = &self.exec_transport.version;
        let answer = version.stream_archive(hyper::Method::GET, &route, TransferBody::default()).await?;
        Ok(TransferBody::new(answer.into_body()))
    }
}

fn is_scratch(container: &ContainerInspectResponse, path: &str) -> bool {
    let label = container.config.as_ref().and_then(|config| config.labels.as_ref()?.get(SCRATCH_LABEL));
    label.is_some_and(|paths| paths.split(':').any(|scratch| Path::new(scratch) == Path::new(path)))
}

/// Returns Docker's directory of a volume, if it is a plain one that Docker has created for this container.
fn own_directory(container: &ContainerInspectResponse, volume: &MountPoint) -> Option<PathBuf> {
    let host = container.host_config.as_ref()?;
    let name = volume.name.as_deref()?;
    let is_borrowed = host.volumes_from.iter().flatten().next().is_some()
        || host.binds.iter().flatten().any(|bind| bind.starts_with(name))
        || host.mounts.iter().flatten().any(|mount| mount.target == volume.destination);
    if is_borrowed || volume.driver.as_deref() != Some("local") {
        return None;
    }
    volume.source.as_ref().map(PathBuf::from)
}

/// Whether the agent can see that there is nothing in a volume. That is the usual case, and saves the second container.
async fn is_empty(directory: Option<&Path>) -> bool {
    let Some(directory) = directory else { return false };
    match tokio::fs::read_dir(directory).await {
        Ok(mut entries) => matches!(entries.next_entry().await, Ok(None)),
        Err(_) => false,
    }
}

/// What counts of a file. Entrypoints set owners and modes, and create empty directories.
#[derive(Debug, PartialEq, Eq)]
struct FileContent {
    size: u64,
    link_target: Option<PathBuf>,
    hash: Vec<u8>,
}

/// All but the directories of an archive, by their paths below its top directory.
type Listing = BTreeMap<PathBuf, FileContent>;

fn list(archive: impl Read) -> io::Result<Listing> {
    let mut listing = Listing::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_dir() {
            let path = below_top(&entry.path()?);
            listing.insert(path, content_of(&mut entry)?);
        }
    }
    Ok(listing)
}

/// Whether an archive has a file that is not in `known`. It is read only up to the first.
fn has_other_file(archive: impl Read, known: &Listing, ignored: &[PathBuf]) -> io::Result<bool> {
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let path = below_top(&entry.path()?);
        if entry.header().entry_type().is_dir() || ignored.contains(&path) {
            continue;
        }
        let Some(before) = known.get(&path) else { return Ok(true) };
        if before.size != entry.size() || *before != content_of(&mut entry)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn content_of(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<FileContent> {
    let is_hard_link = entry.header().entry_type().is_hard_link();
    let link_target =
        entry.link_name()?.map(|target| if is_hard_link { below_top(&target) } else { target.into_owned() });
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = [0; 16 << 10];
    loop {
        match entry.read(&mut buffer)? {
            0 => break,
            length => hash.update(&buffer[..length]),
        }
    }
    Ok(FileContent { size: entry.size(), link_target, hash: hash.finish().as_ref().to_vec() })
}

fn below_top(path: &Path) -> PathBuf {
    path.components().skip(1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(files: &[(&str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_entry_type(if path.ends_with('/') {
                tar::EntryType::Directory
            } else {
                tar::EntryType::Regular
            });
            builder.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    #[test]
    fn only_a_new_or_changed_file_counts_as_written() {
        let of_image = list(archive(&[("data/", ""), ("data/seed", "one")]).as_slice()).unwrap();
        for (files, is_written) in [
            (&[("top/seed", "one"), ("top/new/", ""), ("top/mounted", "")][..], false),
            (&[("top/", "")], false),
            (&[("top/seed", "two")], true),
            (&[("top/seed", "one"), ("top/flag", "")], true),
        ] {
            let found = has_other_file(archive(files).as_slice(), &of_image, &["mounted".into()]);
            assert_eq!(found.unwrap(), is_written, "{files:?}");
        }
    }
}
