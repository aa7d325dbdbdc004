//! Creates, updates and ends tasks, whether an app or a run owns them.

pub(super) mod evictions;
pub(super) mod placements;
pub(super) mod reports;
pub(super) mod task_endings;
