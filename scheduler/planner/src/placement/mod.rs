//! Chooses agents for tasks. Pure: a function of the state, the demand, the time and a seed.
//!
//! `place_all` places a list of demands (`demand`): earlier placements count for later ones, and the cost of a
//! task does not grow with the number of tasks placed already. Whether a task fits on an agent is decided by
//! `feasibility` alone; this module narrows the search and ranks agents.
//!
//! `agent_index` keeps all agents in arrays, `eligible_agents` finds those that meet the constraints of an
//! app, `plan_counts` counts its tasks, `candidates` keeps agents ranked by their `score`, `coarse_spread`
//! lets large plans use fewer agents, `ports` chooses host ports and `devices` devices, `plan` places the tasks,
//! and `explain` finds the `reason` why tasks wait.

mod agent_index;
mod candidates;
mod coarse_spread;
mod demand;
mod devices;
mod eligible_agents;
mod explain;
mod plan;
mod plan_counts;
mod ports;
mod reason;
mod score;
#[cfg(test)]
mod tests;

pub use agent_index::AgentIndex;

pub(crate) use demand::needs_named;
pub(crate) use demand::{Demand, Reservation};
pub use demand::{DemandKind, Priority, ReservedPart, TaskDemand};
pub use explain::*;
pub(crate) use plan::Planner;
pub(crate) use plan::place_all;
pub use plan::{FailedAgent, PlacementPlan, PlanOptions, place};
pub use reason::{AgentLack, AmountLack, DeclinedAgents, OverMaximum, PlacementReason, PortLack};
pub use score::PlacementPolicy;
pub(crate) use score::TASK_CPUS_MILLI;
