//! Tasks, whether an app or a run owns them.

pub(crate) mod counters;
pub(crate) mod eviction;
pub(crate) mod failure;
pub(crate) mod instance_ids;
pub(super) mod memory_estimates;
pub(crate) mod task;
pub(crate) mod task_inputs;
