//! What a plan is asked for: demands, each with a priority, and reservations that keep lower priorities away.

use std::sync::Arc;

use base::ids::{AgentId, Owner};
use spec::app::App;
use spec::app::devices::GPU;
use spec::primitives::resources::Resources;
use state::feasibility::{Amounts, Requirements};
use state::{State, VolumeClaim};

/// Decides which demand is placed first: the higher one. Placement only compares priorities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Priority {
    /// The `priority` of the definition.
    level: i32,
    rank: u8,
}

impl Priority {
    /// A run with roles that has lost places.
    pub(crate) const DISPLACED_GANG: Self = Self { level: 0, rank: 3 };
    /// An app that replaces tasks.
    pub const SERVICE: Self = Self { level: 0, rank: 2 };
    /// An app that is new or gets more tasks.
    pub(crate) const GROWING_SERVICE: Self = Self { level: 0, rank: 1 };
    /// Any other run.
    pub const RUN: Self = Self { level: 0, rank: 0 };

    /// Returns the same rank for a definition with this `priority`, which counts for more than any rank.
    #[must_use]
    pub fn at(self, level: i32) -> Self {
        Self { level, ..self }
    }

    /// Returns the `priority` of the definition.
    pub fn level(self) -> i32 {
        self.level
    }

    /// Whether it is [`Self::RUN`], at any level.
    pub(crate) fn is_of_new_run(self) -> bool {
        self.rank == Self::RUN.rank
    }
}

/// What the tasks of a demand belong to, which decides what agents must know about them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DemandKind {
    /// An app or a pod.
    Service,
    /// Runs of a single task.
    Run,
    /// A run with roles.
    Gang,
}

/// Tasks of one template to be placed.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskDemand {
    /// The definition that has the template.
    pub app: Arc<App>,
    /// Number of tasks to place.
    pub count: u32,
}

/// Tasks that get their places in one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand<'a> {
    /// When it has its turn. Of demands with equal priorities, the first in the list goes first.
    pub priority: Priority,
    /// What the tasks belong to.
    pub kind: DemandKind,
    /// Instances of a run whose volumes are on an agent, each with the definition of its role. They are placed before the
    /// others, which may start anywhere.
    pub with_data: &'a [(Arc<App>, Arc<VolumeClaim>)],
    /// The other tasks, in their order.
    pub tasks: &'a [TaskDemand],
    /// Whether it takes no place unless it gets all.
    pub needs_all: bool,
    /// The agents that have its input, with the bytes that each has. Those with room are tried first.
    pub near: &'a [(AgentId, u64)],
}

impl<'a> Demand<'a> {
    /// Returns the demand for as many of these tasks as fit.
    pub fn new(kind: DemandKind, priority: Priority, tasks: &'a [TaskDemand]) -> Self {
        Self { priority, kind, with_data: &[], tasks, needs_all: false, near: &[] }
    }

    /// Returns the definitions of its tasks, each with their number, in the order in which they are placed.
    pub(crate) fn templates(&self) -> impl Iterator<Item = (&'a Arc<App>, u32)> + use<'a> {
        let with_data = self.with_data.iter().map(|(app, _)| (app, 1));
        with_data.chain(self.tasks.iter().map(|tasks| (&tasks.app, tasks.count)))
    }

    /// Returns the number of its tasks.
    pub(crate) fn count(&self) -> u32 {
        self.templates().fold(0, |sum, (_, count)| sum.saturating_add(count))
    }

    /// Returns what its tasks need together, with their volumes.
    pub(crate) fn resources(&self) -> Resources {
        self.templates().fold(Resources::default(), |sum, (app, count)| {
            sum.zip(&app.resources_with_volumes(), |sum, each| {
                sum.saturating_add(each.saturating_mul(count.into()))
            })
        })
    }

    /// Returns what one of its tasks requires of an agent.
    pub fn requirements_of(&self, state: &State, definition: &App) -> Requirements {
        match self.kind {
            DemandKind::Service => state.requirements_of(definition),
            DemandKind::Run => state.requirements_of_run(definition),
            DemandKind::Gang => state.requirements_of_instance(definition),
        }
    }
}

/// Something on one agent that demands have to leave to an app or a run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Reservation {
    /// Whom it is for.
    pub holder: Owner,
    /// The agent.
    pub agent: AgentId,
    /// What is reserved there.
    pub part: ReservedPart,
    /// The highest priority that has to leave it.
    pub against: Priority,
}

/// What a `Reservation` keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReservedPart {
    /// A port that an app asks for by number. Only apps that were never fully deployed have to leave it.
    Port(u16),
    /// What the next task of an app needs, until the app has its turn.
    Amounts(Amounts),
    /// What work needs that waits in the queue, whether it is free yet or not.
    Held {
        /// What its tasks need on the agent.
        amounts: Amounts,
        /// Whether they need ports by number or devices other than GPUs. Then others that do have to leave the agent.
        is_exclusive: bool,
    },
}

/// Whether a task needs something that amounts do not count: a port by number, or a device other than a GPU.
pub(crate) fn needs_named(requirements: &Requirements) -> bool {
    !requirements.ports.fixed.is_empty() || requirements.devices.by_kind().any(|(kind, _)| kind != GPU)
}

/// Decides which reservations the demand has to leave that has its turn.
#[derive(Clone, Debug, Default)]
pub(super) struct TurnRights {
    pub(super) priority: Priority,
    /// The holders whose room it may use although its priority is not higher.
    pub(super) passed: Vec<Owner>,
    /// Whether the task that is placed [`needs_named`].
    pub(super) needs_named: bool,
}

impl TurnRights {
    /// Whether it has to leave everything that a demand with `other` rights has to leave.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        self.priority <= other.priority && self.passed.iter().all(|holder| other.passed.contains(holder))
    }

    /// Returns the amounts that it has to leave to a reservation; `None` if it may ignore it.
    pub(super) fn amounts_to_leave(&self, reservation: &Reservation) -> Option<Amounts> {
        match reservation.part {
            _ if self.priority > reservation.against => None,
            ReservedPart::Port(_) => None,
            ReservedPart::Amounts(amounts) => Some(amounts),
            ReservedPart::Held { .. } if self.passed.contains(&reservation.holder) => None,
            ReservedPart::Held { amounts, is_exclusive: true } if self.needs_named => {
                Some(Amounts { tasks: u64::MAX, ..amounts })
            }
            ReservedPart::Held { amounts, .. } => Some(amounts),
        }
    }
}
