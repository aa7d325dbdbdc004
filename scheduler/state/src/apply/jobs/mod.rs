//! Changes jobs, and starts and ends their runs.

pub(super) mod arrays;
pub(super) mod backup_tasks;
pub(super) mod definitions;
pub(super) mod elastic;
pub(super) mod gangs;
pub(super) mod requeue;
pub(super) mod runs;
