//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Tasks on one agent, unless `--max-tasks-per-agent` is given; simulated agents have no limit. Further
/// tasks wait with that reason, and running ones are never killed because of it. A Linux bridge connects
/// 1,023 containers, and Kubernetes recommends at most 110 pods on a node.
pub const AGENT_TASKS_MAX: u32 = 500;

/// Temporary jobs without results that stay for a day after their run. Beyond, the oldest is removed sooner, and the short record of
/// its run remains.
pub(crate) const SPENT_JOBS_MAX: usize = 5_000;
