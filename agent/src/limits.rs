//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Time for which a task with a full spool waits without a sign of `clusterctl run`; long enough to restart masters and
/// agents. Then the task continues, and its further output only goes to its log.
pub(crate) const OUTPUT_READER_SECONDS_MAX: u64 = 600;

/// Machines that an agent pings in one round, to keep new connections away from silent ones. Beyond, they take turns.
pub(crate) const WATCHED_MACHINES_MAX: usize = 256;

/// Commands that clients run at once in the tasks of one agent. Further ones fail.
pub(crate) const AGENT_EXEC_SESSIONS_MAX: usize = 128;

/// Time for which a command of `clusterctl exec` may have neither input nor output. It is killed after it, as in
/// Kubernetes (`--streaming-connection-idle-timeout`).
pub(crate) const EXEC_IDLE_SECONDS_MAX: u64 = 14_400;

// Tasks of one agent.

/// Tasks that an agent has, including those that wait for their launch. Further ones fail.
pub(crate) const AGENT_TASKS_HELD_MAX: usize = 20_000;

/// Launches at once; others wait, and have nothing yet that a kill would have to undo. More would only
/// wait for each other inside Docker. Simulated launches are not limited.
pub const LAUNCHES_MAX: usize = 48;

/// Launches of one app at once. Lower, so that one app does not delay the others.
pub const LAUNCHES_PER_APP_MAX: usize = 32;

/// Tasks whose artifacts and images are fetched at once, apart from the launches above; others wait. It
/// is above the default number of tasks on an agent (`AGENT_TASKS_MAX`), so slow servers cannot use all
/// of it.
pub(crate) const FETCHES_MAX: usize = 512;

/// The limit above, for one app.
pub(crate) const FETCHES_PER_APP_MAX: usize = 32;

// Trees: the directories, files and images in the cluster's store, and volumes that move.

/// Time for which an agent with enough disk space keeps a tree that it neither holds nor uses. It saves transfers, and a
/// restored backup of that age finds its files.
pub(crate) const CACHED_TREE_SECONDS_MAX: u64 = 2 * 86_400;

// Files that an agent fetches for a task. The task fails beyond each of these limits.

/// Bytes of one fetched file.
pub(crate) const FETCH_BYTES_MAX: u64 = 8 << 30;

/// Archives that an agent unpacks at once among the `.xz` files that need more than 10 MiB of memory, and up to 130. Others
/// wait, and do not fail.
pub(crate) const LARGE_XZ_FILES_MAX: usize = 4;
