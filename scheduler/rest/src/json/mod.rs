//! Marathon's JSON objects, and those of Gantry's own resources. They have exactly Marathon's fields; absent
//! optional fields are left out, and whole numbers are integers (clients.md rules 11 to 13). They are built
//! from the state and serialized at once, without I/O.

pub(crate) mod agent;
pub(crate) mod app;
pub(crate) mod app_status;
pub(super) mod change_plan;
pub(super) mod deployment;
pub(super) mod event;
pub(super) mod group;
pub(super) mod info;
pub(crate) mod job;
pub(crate) mod masters;
mod metric_help;
pub(super) mod metrics;
pub(super) mod policy;
pub(super) mod queue;
pub(crate) mod task;
