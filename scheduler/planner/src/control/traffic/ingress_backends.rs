//! The addresses to which ingresses send traffic, as the leader knows them from its tables and their reports.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use state::{State, Task};

/// The backends that ingresses use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressBackends {
    /// Those in the latest table.
    pub listed: Arc<BTreeSet<SocketAddr>>,
    /// Those that have left it, while some ingress has an older table, or requests or connections to them.
    pub draining: BTreeSet<SocketAddr>,
}

impl IngressBackends {
    /// Whether an ingress may have traffic for a task.
    pub(in crate::control) fn uses(&self, state: &State, task: &Task) -> bool {
        let has_task = |backends: &BTreeSet<SocketAddr>| {
            let Some(agent) = state.agents.get(&task.agent) else { return false };
            let has_any_port =
                |ip| backends.range(SocketAddr::new(ip, 0)..=SocketAddr::new(ip, u16::MAX)).next().is_some();
            task.host_ports.iter().any(|port| backends.contains(&SocketAddr::new(agent.info.ip, *port)))
                || task.addresses.iter().any(|ip| *ip != agent.info.ip && has_any_port(*ip))
        };
        [&*self.listed, &self.draining].into_iter().any(|backends| !backends.is_empty() && has_task(backends))
    }
}
