//! Explains why an app is not as its users want it, and what a deployment waits for: since when, for which tasks, and
//! why. Derived from the state and the queue reports whenever it is asked for, with the same rules as the decisions of
//! the control loop. Everything that `clusterctl`, the web UI and the REST API say about waiting comes from here. Pure.
//!
//! `apps` collects the waits: `pending` says why tasks are missing, `tasks` why those that exist do not serve, and `releases` why a
//! release does not go on. `port_obstacles` finds ports that tasks can never get, or on which they cannot listen, `room_holders` which
//! others have their room, and `advice` what a person has to do if that does not end by itself. `drains` says what becomes of the tasks
//! of drained agents, and `run_waits` what runs of jobs wait for. `per_agent` names the agents on which an app does not fit.
//! `present_cause` decides which wait people read first, and `quotas` advises groups that are at their maximum.

mod advice;
mod apps;
mod drains;
mod network;
mod pending;
mod per_agent;
mod port_obstacles;
mod present_cause;
mod quotas;
mod releases;
mod room_holders;
mod run_waits;
mod task_inputs;
mod tasks;
mod wait;

pub(crate) use apps::app_waits_without_advice;
pub use apps::{app_waits, deployment_waits, failing_wait, queue_reason};
pub use drains::{
    awaits_silent_agent, drain_ends_at, drain_wait, ends_late_because, stays_because, stays_if_drained,
};
pub use network::network_warning;
pub use per_agent::unfit_agents;
pub use port_obstacles::{
    blocked_upgrade, conflict_with_master, end_first_advice, has_port_by_number, may_be_blocked,
};
pub use present_cause::present_cause_first;
pub use room_holders::old_tasks_advice;
pub use run_waits::{RunWaits, job_shortfall};
pub use task_inputs::input_warnings;
pub(crate) use task_inputs::missing_secret;
pub use tasks::{task_reason, with_machine_problem};
pub use wait::{QueueReports, Wait, WaitCause};
