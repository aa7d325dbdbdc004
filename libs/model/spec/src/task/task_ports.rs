//! The ports of a task: which host port belongs to which declared port, and which port the task publishes. The agent tells the
//! task these numbers, and masters answer DNS with them. So all versions have to compute the same ones.

use std::collections::BTreeSet;

use base::ids::TaskId;
use base::random::splitmix64;

use crate::app::{App, DeclaredPort, HostPort};

/// Lowest port that is generated for a task: ports below need privileges.
const GENERATED_PORT_MIN: u16 = 1025;

/// A declared port of a task with its numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskPort<'a> {
    /// The port as the app declares it.
    pub declared: DeclaredPort<'a>,
    /// The allocated host port.
    pub host: Option<u16>,
    /// The port that the task publishes, at which clients reach it: the host port, else the container port, else a generated
    /// one.
    pub published: u16,
}

impl TaskPort<'_> {
    /// Returns the container port of a mapping, or the service port of a definition; 0 if the app leaves it open.
    fn declared_or_zero(&self) -> u16 {
        self.declared.container_port.unwrap_or(self.declared.service_port)
    }

    /// Returns the declared port, or the published one if the app leaves it open. A container with a network of its own
    /// listens on it.
    pub fn declared_port(&self) -> u16 {
        match self.declared_or_zero() {
            0 => self.published,
            number => number,
        }
    }

    /// Whether the app leaves the number open, so that the task gets one.
    pub fn is_left_open(&self) -> bool {
        self.declared_or_zero() == 0
    }

    /// Whether the port number was generated, because neither a host port nor a declared number exists.
    pub fn is_generated(&self) -> bool {
        self.host.is_none() && self.is_left_open()
    }

    /// Whether the port is to have a host port, and none was allocated.
    pub fn lacks_host_port(&self) -> bool {
        self.host.is_none() && self.declared.host != HostPort::None
    }
}

/// Returns the declared ports of a task with their numbers. `host_ports` are the allocated ones, in the order of the declared
/// ports that get one. A container port 0 without a host port gets a number that is derived from the task id, so that the
/// environment, checks and DNS agree without storing it.
pub fn task_ports<'a>(task: &TaskId, app: &'a App, host_ports: &[u16]) -> Vec<TaskPort<'a>> {
    let mut allocated = host_ports.iter().copied();
    let with_numbers = |declared: DeclaredPort<'a>| {
        let host = if declared.host == HostPort::None { None } else { allocated.next() };
        let mut port = TaskPort { declared, host, published: 0 };
        port.published = host.unwrap_or_else(|| port.declared_or_zero());
        port
    };
    let mut ports: Vec<TaskPort<'a>> = app.ports().into_iter().map(with_numbers).collect();
    if ports.iter().any(TaskPort::is_generated) {
        let numbers = ports.iter().flat_map(|port| [port.declared_or_zero(), port.published]);
        let mut used: BTreeSet<u16> = numbers.collect();
        for (port, nth) in ports.iter_mut().filter(|port| port.is_generated()).zip(0..) {
            port.published = generate(splitmix64(seed_of(task), nth), &mut used);
        }
    }
    ports
}

fn seed_of(task: &TaskId) -> u64 {
    let (high, low) = task.instance.uuid.as_u64_pair();
    high ^ low.rotate_left(32) ^ u64::from(task.of_container(0).incarnation)
}

/// Generates a port that is not used yet. An app has far fewer ports than there are numbers; if all were
/// taken, the first candidate would be used twice.
fn generate(random: u64, used: &mut BTreeSet<u16>) -> u16 {
    let span = u64::from(u16::MAX - GENERATED_PORT_MIN) + 1;
    let first = random % span;
    let port_at = |step: u64| GENERATED_PORT_MIN + u16::try_from((first + step) % span).unwrap_or(0);
    let port = (0..span).map(port_at).find(|port| !used.contains(port)).unwrap_or_else(|| port_at(0));
    used.insert(port);
    port
}
