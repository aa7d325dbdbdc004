//! Keeps the address of a task that has ended from other apps, for as long as some table may still lead there.
//!
//! An ingress or a machine that is [behind](base::freshness) goes on sending traffic to the tasks that it knows. If another app got
//! the port or the container address of such a task, that app would answer the visitors.
//!
//! So when a task ends that tables may list, its addresses stay on its agent as *former backends*. Placement chooses no such port, and
//! gives it by number only to the same app. The agent is told which container addresses to pass over. The leader releases them once
//! every table is newer than the end of the task, or older than its start (`master::table_feed::releases`). Usually that takes
//! milliseconds. For a dead machine it takes until that is declared off or removed.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::app::routing::AppRouting;

use super::route_owners::top_level_group;
use crate::model::{Agent, State, Task};

/// The port that stands for all ports of a container's address.
const ALL_PORTS: u16 = 0;

/// A task that had an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerBackend {
    /// Its app.
    pub app: AppId,
    /// No table from before this time has it.
    pub staged_at: Timestamp,
    /// The log index of its end. No table from then on has it.
    pub ended_in: u64,
    /// Which tables may have it.
    pub reach: TableReach,
}

/// The machines whose tables list a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TableReach {
    /// Those that run an ingress for all routes.
    Ingresses,
    /// All, because of a published port or the cluster network.
    Machines,
}

/// Gives up former backends. The first one makes `apply` keep any, since earlier releases have logged none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackendRelease {
    /// The log index of the state that it was decided on. A task that has ended since keeps its address.
    pub seen: u64,
    /// Each address with the agent that has it.
    pub addresses: Vec<(AgentId, SocketAddr)>,
}

impl Agent {
    /// Returns the host ports of former backends.
    pub fn former_ports(&self) -> impl Iterator<Item = (u16, &FormerBackend)> {
        let of_host = self.former_backends.iter().filter(|(address, _)| address.port() != ALL_PORTS);
        of_host.map(|(address, former)| (address.port(), former))
    }

    /// Returns the container addresses of former backends.
    pub fn former_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.former_backends.keys().filter(|address| address.port() == ALL_PORTS).map(SocketAddr::ip)
    }
}

impl State {
    /// Returns which tables may list a task.
    fn reach_of(&self, task: &Task) -> Option<TableReach> {
        let app = task.id.app().filter(|_| task.started_at.is_some())?;
        // The app may have lost its routes since the task has started, or got some.
        let own_routes = AppRouting::of(&task.app).routes;
        let routes = || own_routes.iter().chain(self.routing.routes_of(app));
        let is_on_network = self.network.is_some()
            && (task.app.cluster_network().is_some() || !task.app.service_labels().is_empty());
        if is_on_network || routes().any(|route| route.options.publish.is_some()) {
            Some(TableReach::Machines)
        } else if routes().next().is_some() || self.may_check_logins(app) {
            Some(TableReach::Ingresses)
        } else {
            None
        }
    }

    /// Whether an app may be the authentication service of a route.
    fn may_check_logins(&self, app: &AppId) -> bool {
        let neighbours =
            self.routing.with_logins.iter().filter(|other| top_level_group(other) == top_level_group(app));
        let mut routes = neighbours.flat_map(|other| self.routing.routes_of(other));
        routes.any(|route| route.options.rules.as_ref().is_some_and(|rules| rules.forward_auth.is_some()))
    }

    /// Keeps the addresses of a task that has just been removed.
    pub(crate) fn keep_addresses_of(&mut self, task: &Task) {
        if !self.machines.keeps_former_backends {
            return;
        }
        let (Some(app), Some(reach)) = (task.id.app(), self.reach_of(task)) else { return };
        let ended_in = self.index;
        let Some(agent) = self.agents.get_mut(&task.agent).map(Arc::make_mut) else { return };

        let host = agent.info.ip;
        let ports = task.host_ports.iter().map(|port| SocketAddr::new(host, *port));
        // Docker chooses the addresses on its other networks, and no table has them.
        let own = task.addresses.iter().filter(|ip| **ip != host && task.app.cluster_network().is_some());
        for address in ports.chain(own.map(|ip| SocketAddr::new(*ip, ALL_PORTS))) {
            let mut former = FormerBackend { app: app.clone(), staged_at: task.staged_at, ended_in, reach };
            // An earlier task of the app may have had the same port.
            if let Some(earlier) = agent.former_backends.get(&address) {
                former.staged_at = former.staged_at.min(earlier.staged_at);
                former.reach = former.reach.max(earlier.reach);
            }
            agent.former_backends.insert(address, former);
        }
    }

    pub(crate) fn release_backends(&mut self, release: BackendRelease) {
        self.machines.keeps_former_backends = true;
        for (agent, address) in release.addresses {
            if let Some(agent) = self.agents.get_mut(&agent)
                && agent.former_backends.get(&address).is_some_and(|former| former.ended_in <= release.seen)
            {
                Arc::make_mut(agent).former_backends.remove(&address);
            }
        }
    }
}
