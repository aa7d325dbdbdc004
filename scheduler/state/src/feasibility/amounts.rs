//! Amounts of everything that tasks use up on an agent: task slots, resources and host ports.

use spec::primitives::resources::Resources;

use super::Reason;

/// What a task needs, or what an agent has free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    /// Number of tasks; an agent without a limit has [`u64::MAX`] free.
    pub tasks: u64,
    /// CPU, memory, disk and GPUs.
    pub resources: Resources,
    /// Number of host ports that the agent chooses.
    pub ports: u64,
}

/// The reason for an agent that has too little of each kind, in the order of [`Amounts::kinds`].
const REASONS: [Reason; 6] = [
    Reason::AgentMaintenance,
    Reason::InsufficientCpus,
    Reason::InsufficientMemory,
    Reason::InsufficientDisk,
    Reason::InsufficientGpus,
    Reason::InsufficientPorts,
];

impl Amounts {
    /// Returns the reasons why `available` is not enough, in order. If the most and the least that any agent
    /// of a group has free yield the same first reason, it is the first reason for each of them.
    pub fn lacking(&self, available: &Self) -> impl Iterator<Item = Reason> + use<> {
        let (needed, available) = (self.kinds(), available.kinds());
        (0..REASONS.len()).filter(move |kind| needed[*kind] > available[*kind]).map(|kind| REASONS[kind])
    }

    /// Combines two amounts kind by kind.
    pub fn zip(&self, other: &Self, of: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            tasks: of(self.tasks, other.tasks),
            resources: self.resources.zip(&other.resources, &of),
            ports: of(self.ports, other.ports),
        }
    }

    fn kinds(&self) -> [u64; REASONS.len()] {
        let Resources { cpus_milli, mem_mib, disk_mib, gpus } = self.resources;
        [self.tasks, cpus_milli, mem_mib, disk_mib, gpus, self.ports]
    }

    /// Whether `available` is enough.
    pub fn fit(&self, available: &Self) -> bool {
        self.kinds().iter().zip(&available.kinds()).all(|(needed, available)| needed <= available)
    }
}
