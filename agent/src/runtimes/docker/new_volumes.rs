//! Gives a new persistent or shared volume what the image has where it is mounted: files, owner and mode, as a new Docker volume gets them.
//!
//! The Engine does the copying, since only it has the rights and knows how it maps users. It fills the volumes of a container when
//! it creates it, so the directories become Docker volumes of a container that is removed again without being started. The task's
//! own container gets plain bind mounts, whose content no `docker volume prune` or `docker rm -v` can reach.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::Path;

use bollard::models::{
    ContainerCreateBody, HostConfig, Mount, MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig,
};
use spec::app::Volume;

use super::create::is_docker_type;
use crate::task::{LaunchSpec, split_host_path};

/// Returns the request for the container that fills the new volumes of the container `body`; `None` if it has none.
pub(super) async fn filler(launch: &LaunchSpec, body: &ContainerCreateBody) -> Option<ContainerCreateBody> {
    let app = &launch.app;
    // The volumes of a MESOS container belong to its `user`.
    if launch.has_data || (!is_docker_type(app) && app.user.is_some()) {
        return None;
    }
    let mut mounts = Vec::new();
    for volume in app.container.iter().flat_map(|container| &container.volumes) {
        let Volume::Host { container_path, host_path, .. } = volume else { continue };
        // A relative `containerPath` is in the sandbox, where an image has nothing.
        if !container_path.starts_with('/') || split_host_path(app, host_path).is_none() {
            continue;
        }
        let dir = launch.volumes.join(host_path);
        if is_empty(&dir).await == Some(true) {
            mounts.push(as_volume(dir.to_str()?, container_path));
        }
    }
    for (mount, place) in launch.shared_mounts().filter(|(mount, _)| !mount.no_copy && mount.tree.is_none()) {
        // The Engine would open a part by a path that tasks can change.
        if super::volume_parts::is_pinned(mount, place) {
            continue;
        }
        let dir = place.source(mount);
        // Another task may be filling a new one. This one then waits for its turn, and the Engine leaves the content alone.
        if is_empty(&dir).await.is_some_and(|is_empty| is_empty || !place.has_data) {
            mounts.push(as_volume(dir.to_str()?, &mount.target));
        }
    }
    (!mounts.is_empty()).then(|| ContainerCreateBody {
        image: body.image.clone(),
        // With the labels of the task it is found and removed if the agent is killed meanwhile.
        labels: body.labels.clone(),
        cmd: Some(vec!["none".to_owned()]),
        host_config: Some(HostConfig { mounts: Some(mounts), ..HostConfig::default() }),
        ..ContainerCreateBody::default()
    })
}

/// Whether a directory is empty; `None` if it is none. A missing one is created.
async fn is_empty(dir: &Path) -> Option<bool> {
    match tokio::fs::read_dir(dir).await {
        Ok(mut entries) => Some(entries.next_entry().await.ok()?.is_none()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            tokio::fs::create_dir_all(dir).await.ok().map(|()| true)
        }
        Err(_) => None,
    }
}

/// An anonymous volume whose content is in a directory of the machine, and stays there when the volume is removed.
fn as_volume(dir: &str, target: &str) -> Mount {
    let options = [("type", "none"), ("o", "bind"), ("device", dir)];
    let options = HashMap::from(options.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let driver = MountVolumeOptionsDriverConfig { name: Some("local".to_owned()), options: Some(options) };
    Mount {
        typ: Some(MountType::VOLUME),
        target: Some(target.to_owned()),
        volume_options: Some(MountVolumeOptions { driver_config: Some(driver), ..Default::default() }),
        ..Mount::default()
    }
}
