//! The input of a zone: each running task with its ports and addresses. Also the form in
//! which the zone keeps a task: there are very many, so nothing is stored twice. This module decides which of
//! a task's addresses its names have.

use std::net::IpAddr;

use base::ids::{AgentId, AppId, TaskId};
use spec::dns::names::{self, TaskHash};
use spec::dns::{SrvProtocol, ZonePort};

use super::name_parser::NameScope;

/// Whether the names that the tasks of an app share contain a task. Its own name always has it (Kubernetes:
/// the conditions of an endpoint).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndpointReadiness {
    /// The task serves: it runs as wanted, healthy and ready. The shared names contain it.
    Ready,
    /// The task runs and is not ready: the shared names contain it only if no task is ready, or if
    /// [`super::ZoneSettings::publish_not_ready`] is set.
    NotReady,
    /// The agent of the task is lost, and the task may run on: the shared names contain it only if no task is ready.
    Unreachable,
    /// The task is being ended: the shared names do not contain it.
    Terminating,
}

impl EndpointReadiness {
    /// All values, in order.
    pub(super) const ALL: [Self; 4] = [Self::Ready, Self::NotReady, Self::Unreachable, Self::Terminating];
}

/// A task that runs, or may run on a lost agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneTask {
    /// The id of the task; its app determines the names.
    pub id: TaskId,
    /// Whether the shared names contain the task.
    pub readiness: EndpointReadiness,
    /// The agent that runs the task.
    pub agent: AgentId,
    /// The address of that agent.
    pub agent_ip: IpAddr,
    /// The task's own addresses; none with host networking.
    pub addresses: Vec<IpAddr>,
    /// The ports that the task publishes.
    pub ports: Vec<ZonePort>,
    /// All host ports that the task holds.
    pub host_ports: Vec<u16>,
}

/// A running task as the zone keeps it, without its id and readiness; see [`ZoneTask`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TaskEntry {
    pub(super) app: AppId,
    pub(super) agent: AgentId,
    agent_ip: IpAddr,
    /// The task's own addresses if its names have them; empty if its names have the address of the agent.
    published_addresses: Box<[IpAddr]>,
    /// In the order of their numbers.
    ports: Box<[ZonePort]>,
    /// In order, each once.
    host_ports: Box<[u16]>,
    pub(super) hash: TaskHash,
}

/// A port of a task, and whether it is open at the task's own address or at that of its agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScopedPort {
    pub(super) scope: NameScope,
    pub(super) number: u16,
}

impl TaskEntry {
    /// Creates the entry of a task. A task can have a thousand ports, so they are sorted here, once: questions then compare
    /// none of them with all others.
    ///
    /// Mesos-DNS uses the task's own address whenever there is one, and so publishes bridge addresses that are unreachable
    /// outside of the agent, together with host ports: its most reported defect. Here host ports go with the agent's address,
    /// and the task's own addresses are used when at least one port is its own, or when it publishes none.
    pub(super) fn new(app: AppId, task: ZoneTask, hash: TaskHash) -> Self {
        let ZoneTask { id: _, readiness: _, agent, agent_ip, mut addresses, mut ports, mut host_ports } =
            task;
        ports.sort_unstable();
        host_ports.sort_unstable();
        host_ports.dedup();
        let is_host_port = |port: &ZonePort| host_ports.binary_search(&port.number).is_ok();
        if !ports.is_empty() && ports.iter().all(is_host_port) {
            addresses.clear();
        }
        Self {
            app,
            agent,
            agent_ip,
            published_addresses: addresses.into(),
            ports: ports.into(),
            host_ports: host_ports.into(),
            hash,
        }
    }

    /// Returns the addresses of the task's names.
    fn reached_at(&self) -> &[IpAddr] {
        if self.published_addresses.is_empty() {
            std::slice::from_ref(&self.agent_ip)
        } else {
            &self.published_addresses
        }
    }

    pub(super) fn addresses_in(&self, scope: NameScope) -> &[IpAddr] {
        match scope {
            NameScope::Task | NameScope::App => self.reached_at(),
            NameScope::Agent => std::slice::from_ref(&self.agent_ip),
        }
    }

    /// Returns the ports that the name of a service stands for, or one with the name of a port in front, each once.
    pub(super) fn service_ports(
        &self,
        scope: NameScope,
        protocol: SrvProtocol,
        name: Option<&str>,
    ) -> Vec<ScopedPort> {
        match scope {
            NameScope::Task | NameScope::App => self.published_ports(protocol, name),
            NameScope::Agent if name.is_none() => self.agent_ports(),
            NameScope::Agent => Vec::new(),
        }
    }

    /// Returns the ports that the task publishes with a protocol, each once: all for `_web._tcp`, or those
    /// with one name for `_http._web._tcp`.
    fn published_ports(&self, protocol: SrvProtocol, name: Option<&str>) -> Vec<ScopedPort> {
        let is_called = |port: &&ZonePort| match name {
            Some(name) => port.name.as_deref().is_some_and(|own| names::label(own) == name),
            None => true,
        };
        let ports = self.ports.iter().filter(|port| port.protocol == protocol).filter(is_called);
        let ports = ports.map(|port| ScopedPort { scope: self.scope_of(port), number: port.number });
        let mut ports: Vec<ScopedPort> = ports.collect();
        // Ports with the same number follow each other.
        ports.dedup();
        ports
    }

    /// Returns the labels of the port names with a protocol.
    pub(super) fn port_names(&self, protocol: SrvProtocol) -> Vec<String> {
        let ports = self.ports.iter().filter(|port| port.protocol == protocol);
        ports.filter_map(|port| port.name.as_deref()).map(names::label).collect()
    }

    /// Returns the host ports of the task, each once: names under `.slave` have them for both protocols.
    fn agent_ports(&self) -> Vec<ScopedPort> {
        self.host_ports.iter().map(|port| ScopedPort { scope: NameScope::Agent, number: *port }).collect()
    }

    /// Returns which of the two canonical names a port belongs to: if a task has both ports of its own and
    /// host ports, the latter have the agent's address.
    fn scope_of(&self, port: &ZonePort) -> NameScope {
        let own = self.reached_at() != std::slice::from_ref(&self.agent_ip);
        let is_host_port = || self.host_ports.binary_search(&port.number).is_ok();
        if own && is_host_port() { NameScope::Agent } else { NameScope::Task }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_entry_has_at_most_104_bytes() {
        assert!(size_of::<TaskEntry>() <= 104, "{}", size_of::<TaskEntry>());
    }
}
