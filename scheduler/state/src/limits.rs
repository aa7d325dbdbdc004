//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

// Documents. Checked when a document is read: definitions that an older release has stored stay valid.

/// Error pages, and apps and groups under maintenance: all masters and ingresses hold them. 422 beyond.
pub(crate) const INGRESS_PAGES_MAX: usize = 256;

/// Copies of a volume from before moves and restores that are kept while its task has not been healthy. Each takes disk space.
/// Beyond it the second oldest is set aside. `apply` uses this limit, so another value needs a new feature level.
pub(crate) const PREVIOUS_VOLUME_COPIES_MAX: usize = 4;

/// Former copies of a volume that the state remembers. An older one that still exists waits for a person. `apply` uses this
/// limit, so another value needs a new feature level.
pub(crate) const FORMER_VOLUME_COPIES_MAX: usize = 16;

/// Seconds for which the source of a move is kept. A night is time enough to notice that something is wrong with the target.
pub const REPLACED_COPY_SECONDS: u64 = 86_400;

/// Groups, apps and volumes for which `clusterctl volumes mirror` remembers its options. 409 beyond.
pub(crate) const MIRROR_DEFAULTS_MAX: usize = 10_000;

/// Secrets of an app or a job, once the cluster has secrets. All of them fit in one frame to the agent. 422 beyond.
pub const TASK_SECRETS_MAX: usize = 100;

// The replicated state. `apply` checks these limits, so a release that changes one refuses commands that
// other masters accept: each change needs a format of its own.

/// Running deployments beyond which no app is created: 403. Changes of existing apps are always accepted;
/// each deployment holds the lock of an app, so their number is bounded by that of the apps.
pub const DEPLOYMENTS_MAX: usize = 100;

/// Dependencies that masters follow for one change, to find cycles and the order of its steps: those of the
/// changed apps, of the apps that they depend on, and so on. Each app of a group on which another one depends
/// counts as one. None are followed if a single app changes and gets no new dependency. The same limit holds for
/// a job that gets new dependencies. 422 beyond.
pub const DEPENDENCIES_FOLLOWED_MAX: usize = 100_000;

/// Old definitions that are kept of an app, beside those that tasks still run (Marathon's
/// `--zk_max_versions`).
pub const VERSIONS_MAX: usize = 50;

/// Bytes from which the number of old definitions is derived: this divided by the size of the new
/// definition, from 1 to `VERSIONS_MAX`. Together they take at most five times this, since smaller
/// definitions may follow large ones.
pub(crate) const VERSIONS_BYTES_MAX: usize = 4 << 20;

/// Versions of the groups that are kept, the current one included (Marathon's `--zk_max_versions`). Each change
/// anywhere in the cluster adds one.
pub const GROUP_VERSIONS_MAX: usize = 50;

/// Bytes of the definitions that are kept for these versions because they were replaced. Beyond, fewer versions
/// are kept, but always the one before the current one.
pub(crate) const GROUP_VERSIONS_BYTES_MAX: usize = 32 << 20;

/// Releases that are kept of a group. Each keeps its images and files on two agents.
pub(crate) const RELEASES_MAX: usize = 20;

/// Bytes of the definitions in a release, as many as a request may have. A larger one is listed, but cannot be restored.
pub(crate) const RELEASE_BYTES_MAX: usize = 1 << 20;

/// Bytes of the releases of all groups, which every snapshot has. Beyond, the group with the most loses its oldest.
pub(crate) const ALL_RELEASES_BYTES_MAX: usize = 32 << 20;

/// Groups that expire. Each costs a log entry every five minutes. 409 beyond.
pub(crate) const EXPIRING_GROUPS_MAX: usize = 1000;

/// Latest evictions that are kept of an app or a run.
pub(crate) const EVICTIONS_KEPT_MAX: usize = 10;

/// Active runs of a job. Beyond, a run that a client starts is refused with 409, and a scheduled one is left
/// out.
pub(crate) const JOB_RUNS_MAX: usize = 1000;

/// Ended runs that are kept of a job: as many successful ones, and as many others.
pub(crate) const RUNS_KEPT_MAX: usize = 20;

/// Further ended runs that are kept of a job because somebody may go on with them: those that can be resumed, and each person's last
/// one. The oldest goes first, and its checkpoint can then only be fetched.
pub(crate) const OLDER_RUNS_MAX: usize = 200;

/// Number of the latest changes of its size that an elastic run keeps.
pub(crate) const SIZE_CHANGES_KEPT_MAX: usize = 200;

/// Days after which the short record of an ended run may go.
pub(crate) const RUN_RECORD_DAYS: u64 = 31;

/// Short records of ended runs, of all groups together. Beyond, the top-level group whose records take the most space loses its oldest.
pub(crate) const RUN_RECORDS_MAX: usize = 100_000;

/// Their size, likewise. A record has a few hundred bytes, and up to 100 times as much with many tasks.
pub(crate) const RUN_RECORDS_BYTES_MAX: usize = 48 << 20;

/// Tasks that the short record of a run lists: those that failed first, then those with the most memory.
pub(crate) const RECORDED_TASKS_MAX: usize = 100;

/// Ended attempts that are kept of a run. The oldest goes first.
pub(crate) const ATTEMPTS_KEPT_MAX: usize = 20;

/// Join tokens that have not expired. 409 beyond.
pub(crate) const JOIN_TOKENS_MAX: usize = 1000;

/// Access tokens that have not expired. Each request with a token compares it with all. 409 beyond.
pub(crate) const ACCESS_TOKENS_MAX: usize = 1000;

/// Notification channels, ping URLs included. The leader checks the problems of each group that has one. 409 beyond.
pub(crate) const CHANNELS_MAX: usize = 100;

/// Silences that have not expired. 409 beyond.
pub(crate) const SILENCES_MAX: usize = 1000;

/// Unresolved alerts of a channel, and apps and jobs with problems on their timeline. Both are in the replicated state. Further
/// alerts wait, and the oldest problems are dropped.
pub const ALERTS_MAX: usize = 1000;

/// Networks and ports that are listed for the firewall. 409 beyond.
pub(crate) const OPENINGS_MAX: usize = 1000;

/// Groups with a policy. 409 beyond.
pub(crate) const GROUP_POLICIES_MAX: usize = 1000;

/// Groups with a quota. Each pass of the queue may read all. 409 beyond.
pub(crate) const QUOTAS_MAX: usize = 10_000;

/// Days that a report of CPU and GPU hours covers: a quarter, and a week to ask for it. 422 beyond.
pub const USAGE_DAYS_MAX: u32 = 100;

/// Pairs of a group and a person with CPU and GPU hours, of a few KiB each. Further ones are added up as `(others)`.
pub const USAGE_ACCOUNTS_MAX: usize = 5_000;

/// Secrets. 409 beyond.
pub(crate) const SECRETS_MAX: usize = 1000;

/// Hosts with a certificate. Every ingress gets all of them, a few KiB each. Further hosts have no HTTPS.
pub(crate) const CERTIFICATES_MAX: usize = 2000;

/// Changes that the audit log keeps. The oldest goes first; if a client has half of them, the oldest of its own.
pub(crate) const AUDIT_CHANGES_MAX: usize = 10_000;

/// Refused requests that the audit log keeps. The oldest goes first, as above.
pub(crate) const AUDIT_REFUSALS_MAX: usize = 1000;

// Agents and masters (`--rpc`).

/// Agents with one key. A machine with simulated agents has many, and any other one. Every master keeps all agents
/// until a person removes them, so a stolen key must not add more and more. A further one is refused, and stops.
pub const AGENTS_PER_KEY_MAX: usize = 4_096;

/// Bytes of what these agents say of themselves: 4 KiB for each of so many, while one agent can have 250 KiB. A further one
/// is refused, and so is one that says more than before.
pub(crate) const AGENTS_PER_KEY_BYTES_MAX: usize = 16 << 20;

// The cluster network.

/// Apps on the cluster network and names of service addresses together. Every agent gets all of them with each change. Further
/// ones get no address, and a warning says so.
pub(crate) const NETWORK_ADDRESSES_MAX: usize = 20_000;

/// Removed volumes of which the masters remember that they have backups, to say so when one of that name starts empty. The oldest
/// are forgotten, and their backups stay.
pub(crate) const REMOVED_BACKUP_NAMES_MAX: usize = 1_000;

// Trees: the directories, files and images in the cluster's store, and volumes that move.

/// Trees in the store. Each has a record in the replicated state. 409 beyond.
pub(crate) const TREES_MAX: usize = 40_000;

/// Those of them with the results and checkpoints of one group, so that it can still upload. Small results share a tree.
pub(crate) const RESULT_TREES_MAX: usize = 10_000;

/// Their size, unless a policy sets `maxResults`: room for a few checkpoints of a large model.
pub(crate) const RESULT_BYTES_MAX: u64 = 100 << 30;

/// Tags of pushed images. 409 beyond.
pub(crate) const PUSHED_IMAGES_MAX: usize = 10_000;

/// Time for which an uploaded tree is kept although nothing refers to it, so that the definition can follow the upload.
pub const UNUSED_TREE_SECONDS_MAX: u64 = 3600;
