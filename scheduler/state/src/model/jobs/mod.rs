//! Jobs and their runs, with what these have used and saved.
//!
//! A task's `Owner` is an app or a job run. The control loop starts runs when they are due (`control/jobs/runs.rs`). To
//! placement, a run is an app with one instance, so jobs share all scheduling code. `apply` decides whether a finished attempt is
//! retried (`apply/jobs/runs.rs`).
//!
//! A run with roles is planned as a whole (`control/jobs/gangs.rs`), and `apply` accepts all of its placements or none. Later
//! roles hold their placement, but aren't sent to agents until the earlier ones run. A run that can't replace a failed instance
//! releases everything to avoid a deadlock, except with `NEVER`.
//!
//! An elastic run has its present size in its own copy of the definition, so ranks, names and variables follow without knowing
//! about ranges. Only its minimum waits in the queue.
//!
//! A run keeps the definition that it began with, and one with a checkpoint keeps it after its end, for `--resume`
//! (`model/jobs/checkpoints.rs`). Each run that ends also leaves a packed record in a bounded history (`model/jobs/history.rs`),
//! so finished jobs can leave the state. Agents measure what a task has used, and send that with its last report. `apply` charges
//! a task's hours when it removes the task (`accounting`).
//!
//! An array is one run with a cursor over its indexes (`model/jobs/array.rs`). It gets one place in each turn of the queue, and
//! `apply` gives each placement the next index (`apply/jobs/arrays.rs`). The index is a variable in the task's definition, so
//! agents know nothing of arrays. A batch is a task with further indexes in another variable. A shell loop runs them until one
//! fails (`launch/batch.sh`), so the task ends as its last index does, and its report adds only how many succeeded before.
//!
//! When the leader sends an instance to its agent, it adds where the others are (`agent_sessions/gang_peers.rs`). The agent turns
//! that into variables, also those of the job's framework (`launch/gang.rs`).

pub(super) mod accounting;
pub(crate) mod array;
pub(super) mod awaited_runs;
pub(crate) mod checkpoints;
pub(crate) mod elastic;
pub(crate) mod gang;
pub(super) mod history;
pub(crate) mod job;
pub(crate) mod job_command;
pub(crate) mod saved_files;
pub(super) mod submitters;
