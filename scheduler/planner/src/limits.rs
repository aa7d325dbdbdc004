//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Tasks on one agent, unless `--max-tasks-per-agent` is given; simulated agents have no limit. Further
/// tasks wait with that reason, and running ones are never killed because of it. A Linux bridge connects
/// 1,023 containers, and Kubernetes recommends at most 110 pods on a node.
pub const AGENT_TASKS_MAX: u32 = 500;

/// Temporary jobs without results that stay for a day after their run. Beyond, the oldest is removed sooner, and the short record of
/// its run remains.
pub(crate) const SPENT_JOBS_MAX: usize = 5_000;
