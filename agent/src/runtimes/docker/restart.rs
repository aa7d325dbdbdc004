//! Starts a container again that has exited.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use base::ids::TaskId;
use base::time::Timestamp;
use bollard::models::{ContainerCreateBody, HostConfig};

use super::cluster_network::NETWORK as CLUSTER_NETWORK;
use super::container::{HostPorts, parse_inspected};
use super::transport::ApiVersion;
use super::{DockerRuntime, container_name, errors, network, usage};
use crate::task::{ObservedTask, RuntimeError};

/// Marks a container that restarts in place. Its value is the result of [`links`] when its mounts were checked.
const LABEL: &str = "gantry.restart-in-place";
/// How often a reader of a log looks whether its container runs again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn mark(body: &mut ContainerCreateBody) {
    let links = body.host_config.as_ref().map(links).unwrap_or_default();
    body.labels.get_or_insert_default().insert(LABEL.to_owned(), links);
}

fn bind_sources(host: &HostConfig) -> impl Iterator<Item = &Path> {
    let sources = host.binds.iter().flatten().filter_map(|bind| bind.split(':').next());
    sources.map(Path::new).filter(|path| path.is_absolute())
}

/// Lists the symbolic links on the way to the mounts of a container.
fn links(host: &HostConfig) -> String {
    let links = bind_sources(host).flat_map(Path::ancestors).filter(|path| path.is_symlink());
    let mut links: Vec<_> = links.map(Path::to_string_lossy).collect();
    links.sort();
    links.join(":")
}

/// Docker would follow a new link, and create a missing volume empty. The launch of a new task checks both.
fn check_mounts(host: &HostConfig, known_links: &str) -> Result<(), RuntimeError> {
    let is_missing = |path: &&Path| path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
    match bind_sources(host).find(is_missing) {
        Some(path) => Err(RuntimeError::Failed(format!("{} is missing", path.display()))),
        None if links(host) == known_links => Ok(()),
        None => Err(RuntimeError::Unsupported("one of its mounts has become a link".to_owned())),
    }
}

impl DockerRuntime {
    pub(super) async fn start_again(
        &self,
        task: &TaskId,
        ports: HostPorts,
    ) -> Result<ObservedTask, RuntimeError> {
        let found = self
            .exec_transport
            .version
            .inspect(&container_name(task))
            .await
            .map_err(errors::container_error)?;
        let id = found.id.unwrap_or_default();
        let host = found.host_config.unwrap_or_default();
        let is_on_host = host.network_mode.as_deref() == Some(network::HOST);
        let known_links = found.config.and_then(|config| config.labels?.remove(LABEL)).unwrap_or_default();
        let checking = system::tasks::spawn_blocking(move || check_mounts(&host, &known_links));
        checking.await.map_err(|error| RuntimeError::Failed(error.to_string()))??;
        if let Some(network) =
            found.network_settings.and_then(|it| it.networks?.remove(CLUSTER_NETWORK)?.network_id)
            && self
                .find_network(CLUSTER_NETWORK)
                .await?
                .is_some_and(|now| !network.is_empty() && now.id != Some(network))
        {
            return Err(RuntimeError::Unsupported(
                "its network was created again, as after an upgrade of Docker".to_owned(),
            ));
        }
        self.memory_kills.lock().remove(task);
        HostPorts { is_on_host, ..ports }.start(&self.api, &id).await?;
        let inspected = self.inspect(task).await.map_err(errors::after_start)?;
        usage::correct_weight(&id, inspected.cpu_shares);
        Ok(ObservedTask { image: self.image_of_task(task).await, ..self.remember_inspected(task, inspected) })
    }
}

/// Waits until a container has started after `last`, and returns when it did; `None` if it never will.
pub(super) async fn next_start(engine: &ApiVersion, id: &str, last: Option<Timestamp>) -> Option<Timestamp> {
    loop {
        let found = engine.inspect(id).await.ok()?;
        found.config.as_ref()?.labels.as_ref()?.get(LABEL)?;
        match parse_inspected(found).started_at {
            started_at if started_at != last => return started_at,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_that_has_vanished_or_become_a_link_prevents_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let binds = vec![format!("{}:/data:rw", data.display()), "named:/other".to_owned()];
        let host = HostConfig { binds: Some(binds), ..HostConfig::default() };
        let known = links(&host);
        assert!(matches!(check_mounts(&host, &known), Err(RuntimeError::Failed(_))));
        std::os::unix::fs::symlink(dir.path(), &data).unwrap();
        assert!(matches!(check_mounts(&host, &known), Err(RuntimeError::Unsupported(_))));
        assert!(check_mounts(&host, &links(&host)).is_ok());
    }
}
