//! The host ports that a task requires, and whether an agent can provide them (marathon.md section 2.4).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base::ids::{AgentId, AppId, TaskId};
use spec::app::{HostPort, Protocol};
use spec::task::template::Template;

use super::{AgentView, Allocated};

/// The host ports that one task of an app requires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortRequirements {
    /// The declared ports that get a host port, in order.
    pub requested: Vec<HostPort>,
    /// The ports that the app asks for by number, each once.
    pub fixed: Vec<u16>,
    /// The app, if it asks for any. It may have the ports of its own former backends.
    app: Option<AppId>,
    /// A port that the app asks for twice with the same protocol, so that no agent can provide it.
    pub conflict: Option<u16>,
    /// Whether the fixed ports may be others than those that the agent allows.
    pub(crate) may_be_outside: bool,
    /// Agents on which one of the fixed ports is kept for another app, with the port and that app.
    pub kept: BTreeMap<AgentId, (u16, AppId)>,
}

/// Why an agent cannot provide a fixed port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortProblem<'a> {
    /// This task has it.
    Taken(&'a TaskId),
    /// The running plan has given it to a task.
    Planned,
    /// It is kept for the next task of this app.
    Kept(&'a AppId),
    /// A table may still send the traffic of this app there.
    Listed(&'a AppId),
    /// It is neither among the agent's ports nor among those that it allows by number.
    NotAllowed,
}

impl PortRequirements {
    /// Returns the requirements of one task. A fixed 0 stands for any port.
    pub(super) fn of(template: Template<'_>) -> Self {
        let (mut ports, mut claims) = (Self::default(), Vec::new());
        for declared in template.ports() {
            match declared.host {
                HostPort::None => continue,
                HostPort::Fixed(port) if port != 0 => {
                    let collides = |claim: &(u16, Protocol)| {
                        claim.0 == port && have_common_protocol(claim.1, declared.protocol)
                    };
                    if claims.iter().any(collides) {
                        ports.conflict = Some(port);
                    }
                    if !ports.fixed.contains(&port) {
                        ports.fixed.push(port);
                    }
                    claims.push((port, declared.protocol));
                    ports.requested.push(declared.host);
                }
                _ => ports.requested.push(HostPort::Dynamic),
            }
        }
        if !ports.fixed.is_empty() {
            ports.app = Some(template.id().clone());
        }
        ports
    }

    /// Makes a port that is requested once for TCP and once for UDP a conflict.
    pub(crate) fn forbid_shared_ports(&mut self) {
        let count = |port: u16| self.requested.iter().filter(|it| **it == HostPort::Fixed(port)).count();
        let shared = self.fixed.iter().copied().find(|port| count(*port) > 1);
        self.conflict = self.conflict.or(shared);
    }

    /// Returns the number of ports that the agent chooses.
    pub(crate) fn dynamic_count(&self) -> u64 {
        self.requested.iter().filter(|port| **port == HostPort::Dynamic).count() as u64
    }

    /// Returns the ports among `given` that the agent has chosen, if the others are as requested.
    fn dynamic_among(&self, given: &[u16]) -> Option<Vec<u16>> {
        let mut dynamic = Vec::new();
        for (requested, port) in self.requested.iter().zip(given) {
            match requested {
                HostPort::Fixed(fixed) if fixed != port => return None,
                HostPort::Fixed(_) => {}
                _ => dynamic.push(*port),
            }
        }
        (self.requested.len() == given.len()).then_some(dynamic)
    }
}

impl AgentView<'_> {
    /// Whether the agent has the required host ports.
    pub fn has_ports(&self, required: &PortRequirements, allocated: Allocated<'_>) -> bool {
        let has_fixed =
            || required.fixed.iter().all(|port| self.fixed_port_problem(required, *port).is_none());
        let has_dynamic = || match allocated {
            Allocated::Any => {
                required.dynamic_count() == 0 || self.ports_used(required) <= self.usable_ports()
            }
            Allocated::Given { ports, .. } => required.dynamic_among(ports).is_some_and(|dynamic| {
                let is_free = |port: &u16| self.is_port_free(*port) && !required.fixed.contains(port);
                dynamic.iter().all(is_free) && are_distinct(dynamic)
            }),
        };
        required.conflict.is_none() && has_fixed() && has_dynamic()
    }

    /// Returns how many of the agent's own ports a task with these requirements uses. Ports that the agent only
    /// allows by number are not among them.
    pub fn ports_used(&self, required: &PortRequirements) -> u64 {
        let own = required.fixed.iter().filter(|port| is_in(&self.info.ports, **port));
        required.dynamic_count() + own.count() as u64
    }

    /// Whether the agent may choose `port` for a task: it is among its own, neither a task nor another program has it, and no table
    /// leads there.
    pub fn is_port_free(&self, port: u16) -> bool {
        is_in(&self.info.ports, port)
            && self.port_holder(port).is_none()
            && self.busy_ports().binary_search(&port).is_err()
            && self.former_user(port).is_none()
    }

    /// Returns the app of the former backend that had a port.
    fn former_user(&self, port: u16) -> Option<&AppId> {
        self.former_backends.get(&SocketAddr::new(self.info.ip, port)).map(|former| &former.app)
    }

    /// Returns the number of its own ports that are free, but for former backends.
    pub fn former_port_count(&self) -> u64 {
        let of_host = self.former_backends.keys().filter(|address| address.ip() == self.info.ip);
        let is_idle = |port: &u16| {
            is_in(&self.info.ports, *port)
                && self.port_holder(*port).is_none()
                && self.busy_ports().binary_search(port).is_err()
        };
        of_host.map(SocketAddr::port).filter(is_idle).count() as u64
    }

    /// Returns the number of ports that the agent may choose from.
    pub fn usable_ports(&self) -> u64 {
        let busy = self.busy_ports().iter().filter(|port| self.port_holder(**port).is_none());
        self.available.ports.saturating_sub(busy.count() as u64 + self.former_port_count())
    }

    fn busy_ports(&self) -> &[u16] {
        self.condition.map_or(&[], |condition| &condition.machine.busy_ports)
    }

    /// Returns why a task cannot have `port` although it requires it; `None` if it can.
    pub fn fixed_port_problem<'a>(
        &'a self,
        required: &'a PortRequirements,
        port: u16,
    ) -> Option<PortProblem<'a>> {
        let is_allowed =
            required.may_be_outside || is_in(&self.info.ports, port) || is_in(&self.info.fixed_ports, port);
        if !is_allowed {
            return Some(PortProblem::NotAllowed);
        }
        let kept = required.kept.get(self.id).filter(|(kept, _)| *kept == port);
        let former = self.former_user(port).filter(|app| Some(*app) != required.app.as_ref());
        let problem = self.port_holder(port).or_else(|| kept.map(|(_, app)| PortProblem::Kept(app)));
        problem.or(former.map(PortProblem::Listed))
    }

    fn port_holder(&self, port: u16) -> Option<PortProblem<'_>> {
        let is_planned = self.planned_ports.is_some_and(|planned| planned.contains(&port));
        let holder = self.ports.get(&port).map(PortProblem::Taken);
        holder.or_else(|| is_planned.then_some(PortProblem::Planned))
    }
}

fn have_common_protocol(one: Protocol, other: Protocol) -> bool {
    one == other || [one, other].contains(&Protocol::UdpTcp)
}

fn is_in(ranges: &[(u16, u16)], port: u16) -> bool {
    ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
}

/// Whether all ports are different.
fn are_distinct(mut ports: Vec<u16>) -> bool {
    ports.sort_unstable();
    ports.windows(2).all(|pair| pair[0] != pair[1])
}
