//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// The certificates of a bucket's CA. A system's whole bundle fits, and so does the header that takes them to an agent.
pub const BUCKET_CA_BYTES_MAX: usize = 256 << 10;

/// Bytes of a request's body. 413 beyond.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Commands that one client address runs in tasks at once (`clusterctl exec`), through one master. 503 beyond.
pub const EXEC_SESSIONS_PER_ADDRESS_MAX: usize = 64;

/// Bytes of one WebSocket message to such a command. The connection is closed beyond.
pub const EXEC_MESSAGE_BYTES_MAX: usize = 32 << 10;
