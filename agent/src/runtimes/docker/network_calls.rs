//! The namespaces of containers, and the networks that they join.

use std::path::PathBuf;

use async_trait::async_trait;
use base::ids::TaskId;

use super::DockerRuntime;
use super::create::container_name;
use super::{INSPECTIONS_MAX, errors, network};
use crate::task::{ContainerNetwork, RuntimeError, RuntimeNetworks};

#[async_trait]
impl RuntimeNetworks for DockerRuntime {
    async fn bridge_namespace(&self) -> Option<PathBuf> {
        let ids: Vec<String> = {
            let known = self.known.lock();
            let bridged = known.values().filter(|known| !known.addresses.is_empty());
            bridged.take(INSPECTIONS_MAX).map(|known| known.id.clone()).collect()
        };
        for id in ids {
            let inspected = self.exec_transport.version.inspect(&id).await.ok();
            if let Some(namespace) = inspected.and_then(network::bridge_namespace) {
                return Some(namespace);
            }
        }
        None
    }

    async fn network_namespaces(&self) -> Vec<PathBuf> {
        let ids: Vec<String> = {
            let known = self.known.lock();
            known.values().filter(|known| !known.addresses.is_empty()).map(|known| known.id.clone()).collect()
        };
        let mut namespaces = Vec::new();
        for id in ids {
            let inspected = self.exec_transport.version.inspect(&id).await.ok();
            namespaces.extend(inspected.and_then(|container| container.network_settings?.sandbox_key));
        }
        namespaces.into_iter().map(PathBuf::from).collect()
    }

    async fn set_container_network(&self, network: ContainerNetwork) -> Result<(), String> {
        self.container_network.send_replace(network.clone());
        let ContainerNetwork::Bridge { cluster, subnet, mtu } = network else { return Ok(()) };
        match self.keep_bridge_network(cluster, subnet, mtu).await {
            // An Engine that is away is a condition of its own.
            Ok(()) | Err(RuntimeError::Unavailable(_)) => Ok(()),
            Err(error) => Err(format!("Docker has not created the cluster network: {error}")),
        }
    }

    async fn remove_container_networks(&self, cluster: uuid::Uuid) -> Result<(), String> {
        self.remove_networks(cluster).await.map_err(|error| error.to_string())
    }

    async fn own_network(&self, task: &TaskId) -> Result<Option<(i64, Vec<std::net::IpAddr>)>, RuntimeError> {
        let found = self
            .exec_transport
            .version
            .inspect(&container_name(task))
            .await
            .map_err(errors::container_error)?;
        let pid =
            found.state.and_then(|state| state.pid).filter(|pid| *pid > 0).ok_or(RuntimeError::NotFound)?;
        let mode = found.host_config.and_then(|config| config.network_mode);
        let addresses = network::addresses(found.network_settings.and_then(|settings| settings.networks));
        Ok((mode.as_deref() != Some("host")).then_some((pid, addresses)))
    }
}
