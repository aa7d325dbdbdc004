//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Seconds for which a transfer may send nothing while its task is stopped. The last pass of a move also gets twice the time of
/// the pass before it, since it reads the same files.
pub const HELD_STALL_SECONDS: u64 = 60;

/// The same while the task runs. An agent sends nothing while it hashes a volume, which takes hours for some terabytes.
pub(crate) const TRANSFER_STALL_SECONDS: u64 = 21_600;

/// Bytes of the email address, of a URL or of an error message of an ACME authority. Settings get 422 beyond, and messages are cut.
pub(crate) const ACME_TEXT_BYTES_MAX: usize = 1024;

/// Entries of a list of networks in the settings of the ingresses, or of DNS zones for ACME. CloudFront has about 200 networks.
pub const INGRESS_LIST_MAX: usize = 512;

/// Time for a run of the job that answers a DNS-01 challenge. Slow providers take several minutes to publish a record.
pub(crate) const DNS_JOB_SECONDS_MAX: u64 = 900;

/// Time for a run of the job that is told the ready ingresses. The next change waits for it.
pub(crate) const HOOK_JOB_SECONDS_MAX: u64 = 120;

// Agents and masters (`--rpc`).

/// Connections of agents at once. Further ones are closed.
pub(crate) const AGENT_CONNECTIONS_MAX: usize = 16_384;

/// Connections of masters at once, apart from those of agents, which must not lock them out. Further ones
/// are closed.
pub(crate) const MASTER_CONNECTIONS_MAX: usize = 256;

/// Connections whose client has not identified itself yet. Beyond, the connection that has been silent
/// for longest is closed.
pub(crate) const OPENING_CONNECTIONS_MAX: usize = 1024;

/// The limit above, for one client address. Connections of admitted agents and masters do not count.
pub(crate) const OPENING_CONNECTIONS_PER_ADDRESS_MAX: usize = 512;

/// Bytes of all frames that a master is receiving from agents, or whose reports wait for the replicated log, those below
/// 4 KiB aside, of which an agent can have 8 KiB. Further frames wait, and the connection of one that takes longer than a
/// second to arrive may be closed for them. Frames of other masters have a budget of the same size, which agents cannot use
/// up.
pub(crate) const FRAMES_BYTES_MAX: usize = 256 << 20;

/// What the agents with one key, or one client address, can have of one half of the limit above; the other half is for
/// frames beyond that. Agents without a key and masters have no such limit after they were admitted: one machine may have
/// a thousand agents.
pub(crate) const FRAMES_PER_ADDRESS_BYTES_MAX: usize = 16 << 20;
