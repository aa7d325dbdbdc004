//! Decides whether one more task of a [`Template`] fits on an agent. Pure, and independent of `state` and
//! `placement`: planning, `apply` and the explanations of the queue all call `Requirements::reasons`, the
//! only place that knows what is required.
//!
//! There are four kinds of requirements: properties that the agent must report (`Requirement`), amounts that
//! it must have free (`Amounts`), host ports, and devices. The agent index of placement narrows its search by kind,
//! without knowing single requirements, so a new one is added here and nowhere else.

mod agent_view;
mod amounts;
mod capacity;
pub(crate) mod condition;
mod devices;
mod host_ports;
mod requirement;
mod task_counts;

use base::ids::{AgentId, AppId};
use mutants::Mutant;
use serde::{Deserialize, Serialize};
use spec::primitives::resources::Resources;
use spec::task::runtime::RuntimeKind;
use spec::task::template::Template;
use spec::wire::AgentInfo;

pub use agent_view::AgentView;
pub use amounts::Amounts;
pub use capacity::{CapacityShortfall, ResourceKind};
pub use devices::DeviceRequirements;
pub use host_ports::{PortProblem, PortRequirements};
pub use requirement::{Feasibility, Requirement, RequirementKind, field_value};
pub use task_counts::{AppTaskCounts, CountHistogram, TaskCounts, counts_tasks};

/// Why an agent cannot take one more task of an app: Marathon's reasons, in its order. An agent is counted
/// under the first that applies.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
pub enum Reason {
    /// The app does not accept resources that are reserved for the agent's role, or only those of another one.
    UnfulfilledRole,
    /// A constraint is not met, or the agent lacks the runtime.
    UnfulfilledConstraint,
    /// The app's volumes are on another agent.
    NoCorrespondingReservationFound,
    /// The agent takes no tasks now: it is lost or cordoned, its condition keeps them away, or it has its
    /// maximum number of tasks.
    AgentMaintenance,
    /// Too little CPU is free.
    InsufficientCpus,
    /// Too little memory is free.
    InsufficientMemory,
    /// Too little disk is free.
    InsufficientDisk,
    /// Too few GPUs or other devices are free.
    InsufficientGpus,
    /// A fixed port is taken or not allowed, or too few ports are free.
    InsufficientPorts,
    /// The agent's scarce resources are kept for apps that need them.
    DeclinedScarceResources,
}

impl Reason {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// All reasons, in the order in which they are checked.
    pub const ALL: [Self; 10] = [
        Self::UnfulfilledRole,
        Self::UnfulfilledConstraint,
        Self::NoCorrespondingReservationFound,
        Self::AgentMaintenance,
        Self::InsufficientCpus,
        Self::InsufficientMemory,
        Self::InsufficientDisk,
        Self::InsufficientGpus,
        Self::InsufficientPorts,
        Self::DeclinedScarceResources,
    ];

    /// Returns it in a few words.
    pub fn text(self) -> &'static str {
        match self {
            Self::UnfulfilledRole => "role not accepted",
            Self::UnfulfilledConstraint => "constraint not met",
            Self::NoCorrespondingReservationFound => "volumes are on another agent",
            Self::AgentMaintenance => "no new tasks",
            Self::InsufficientCpus => "not enough cpus",
            Self::InsufficientMemory => "not enough memory",
            Self::InsufficientDisk => "not enough disk",
            Self::InsufficientGpus => "not enough gpus or other devices",
            Self::InsufficientPorts => "ports not available",
            Self::DeclinedScarceResources => "scarce resources reserved for other apps",
        }
    }
}

/// What one task of an app requires of an agent.
#[derive(Clone, Debug)]
pub struct Requirements {
    /// Properties that the agent must have, in the order of the reasons.
    pub of_agent: Vec<Requirement>,
    /// The runtime whose faults keep the task away: Docker, if any of its containers needs it.
    pub runtime: RuntimeKind,
    /// Amounts that the agent must have free.
    pub amounts: Amounts,
    /// Host ports that the agent must have free.
    pub ports: PortRequirements,
    /// Devices that the agent must have free.
    pub devices: DeviceRequirements,
    /// The app of which the agent must have no task, of any version and in any condition, because it runs once on each agent.
    pub per_agent: Option<AppId>,
    /// Whether the amounts are taken from what others have reserved and leave unused.
    pub is_best_effort: bool,
    /// Whether a cordoned or drained agent may take the task, because a transfer of its volumes has stopped the one before.
    pub ignores_cordon: bool,
    /// Whether the task is one of a run.
    pub is_for_run: bool,
}

/// The host ports and devices that a task is to get.
#[derive(Clone, Copy, Debug)]
pub enum Allocated<'a> {
    /// Any that satisfy the requirements.
    Any,
    /// Exactly these.
    Given {
        /// One port for each declared port that gets one, in order.
        ports: &'a [u16],
        /// Positions among the devices of the agent.
        devices: &'a [u16],
    },
}

impl Requirements {
    /// Returns the requirements of one task.
    pub fn of<'a>(template: impl Into<Template<'a>>) -> Self {
        let template = template.into();
        let ports = PortRequirements::of(template);
        let requirements = Self {
            of_agent: Requirement::all_of(template),
            runtime: template.runtimes().next().unwrap_or(RuntimeKind::Process),
            // Fixed ports are checked one by one: they need not be among the ports that the agent counts.
            amounts: Amounts { tasks: 1, resources: template.resources(), ports: ports.dynamic_count() },
            ports,
            devices: DeviceRequirements::of(template),
            per_agent: template.is_per_agent().then(|| template.id().clone()),
            is_best_effort: template.is_best_effort(),
            ignores_cordon: false,
            is_for_run: false,
        };
        #[cfg(debug_assertions)]
        let requirements = made_up::added_to(requirements);
        requirements
    }

    /// Marks them as those of a run's task.
    pub(crate) fn for_run(mut self) -> Self {
        self.is_for_run = true;
        self
    }

    /// Adds what the instances of jobs with roles require besides. Others find them at the ports that the document names,
    /// so these need not be among those that the agent allows.
    pub(crate) fn for_instance(mut self) -> Self {
        self.ports.may_be_outside = true;
        self.for_run()
    }

    /// Returns what the next task of an instance requires whose volumes are on an agent: this agent, and the resources that
    /// are not reserved there for the instance.
    pub(crate) fn with_data_on(mut self, agent: &AgentId, hostname: &str, needed: Resources) -> Self {
        self.of_agent.push(Requirement::data_on(agent, hostname));
        self.amounts.resources = needed;
        self
    }

    /// Leaves out all agents but this one.
    pub fn only_on(mut self, agent: &AgentId) -> Self {
        self.of_agent.push(Requirement::data_on(agent, ""));
        self
    }

    /// Returns the reasons why a task cannot run on the agent, in order and possibly repeated; none if it
    /// fits. `unmet` are the requirements of [`Self::of_agent`] that the agent does not meet.
    pub fn reasons<'a, 'r>(
        &'a self,
        agent: AgentView<'a>,
        unmet: impl Iterator<Item = &'r Requirement> + 'a,
        allocated: Allocated<'a>,
    ) -> impl Iterator<Item = Reason> + 'a {
        let agent = AgentView { is_cordoned: agent.is_cordoned && !self.ignores_cordon, ..agent };
        let away = agent.reason_against(self.runtime).map(|_| Reason::AgentMaintenance);
        let lacks_devices = move || !agent.has_devices(&self.devices, allocated);
        let lacks_ports = move || !agent.has_ports(&self.ports, allocated);
        let without_devices = std::iter::once_with(lacks_devices).filter(|lacks_devices| *lacks_devices);
        let without_ports = std::iter::once_with(lacks_ports).filter(|lacks_ports| *lacks_ports);
        unmet
            .map(Requirement::reason)
            .chain(self.has_instance_on(&agent).then_some(Reason::UnfulfilledConstraint))
            .chain(away)
            .chain(self.amounts.lacking(&agent.available))
            .chain(without_devices.map(|_| Reason::InsufficientGpus))
            .chain(without_ports.map(|_| Reason::InsufficientPorts))
    }

    /// Whether the agent has the one instance already that it may have.
    pub fn has_instance_on(&self, agent: &AgentView<'_>) -> bool {
        self.per_agent.as_ref().is_some_and(|app| agent.has_task_of(app))
            && !mutants::is_enabled(Mutant::SecondOnAgent)
    }

    /// Checks whether a task with these requirements fits on the agent, given the counts of the app's tasks.
    /// Returns the first reason against it.
    pub fn check(
        &self,
        agent: AgentView<'_>,
        counts: &AppTaskCounts,
        allocated: Allocated<'_>,
    ) -> Result<(), Reason> {
        self.reasons(agent, self.unmet(agent, counts), allocated).next().map_or(Ok(()), Err)
    }

    /// Returns the requirements of [`Self::of_agent`] that the agent does not meet, given the counts of the
    /// app's tasks.
    pub fn unmet<'a>(
        &'a self,
        agent: AgentView<'a>,
        counts: &'a AppTaskCounts,
    ) -> impl Iterator<Item = &'a Requirement> + 'a {
        self.of_agent.iter().filter(move |requirement| !requirement.is_met(&agent, counts))
    }

    /// Whether tasks with `other` requirements fit on exactly the same agents. Never true if constraints
    /// count the tasks of an app.
    pub fn is_equivalent_to(&self, other: &Self) -> bool {
        // A new field has to be compared too.
        let Self {
            of_agent,
            runtime,
            amounts,
            ports,
            devices,
            per_agent,
            is_best_effort,
            ignores_cordon,
            is_for_run,
        } = self;
        (amounts, runtime, ports, devices) == (&other.amounts, &other.runtime, &other.ports, &other.devices)
            && *per_agent == other.per_agent
            && *is_best_effort == other.is_best_effort
            && *ignores_cordon == other.ignores_cordon
            && *is_for_run == other.is_for_run
            && of_agent.iter().all(|it| it.counted().is_none())
            && of_agent.iter().map(|it| &it.kind).eq(other.of_agent.iter().map(|it| &it.kind))
    }
}

/// Whether a task needs more than any of these agents has in all, so that it would not fit on an empty one. False without
/// agents: the first may have enough.
pub fn exceeds_agents<'a, 't>(
    template: impl Into<Template<'t>>,
    agents: impl Iterator<Item = &'a AgentInfo>,
) -> bool {
    let template = template.into();
    let (needed, devices) = (template.resources_with_volumes(), DeviceRequirements::of(template));
    let mut agents = agents.peekable();
    agents.peek().is_some()
        && !agents.any(|agent| needed.fits(&agent.capacity) && devices.are_among(&agent.devices))
}

/// Lets a test add a requirement to those of every app.
#[cfg(debug_assertions)]
#[doc(hidden)]
pub mod made_up {
    use std::cell::Cell;

    use super::Requirements;

    thread_local! {
        static ADDED: Cell<Option<fn(&mut Requirements)>> = const { Cell::new(None) };
    }

    /// Adds a requirement to all that this thread computes from now on.
    pub fn add(requirement: fn(&mut Requirements)) {
        ADDED.set(Some(requirement));
    }

    pub(crate) fn added_to(mut requirements: Requirements) -> Requirements {
        ADDED.get().into_iter().for_each(|add| add(&mut requirements));
        requirements
    }
}
