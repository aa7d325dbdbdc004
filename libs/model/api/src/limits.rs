//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// The certificates of a bucket's CA. A system's whole bundle fits, and so does the header that takes them to an agent. More are
/// rejected.
pub const BUCKET_CA_BYTES_MAX: usize = 256 << 10;

/// Bytes of a request's body. 413 beyond.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Commands that one client address runs in tasks at once (`clusterctl exec`), through one master. 503 beyond.
pub const EXEC_SESSIONS_PER_ADDRESS_MAX: usize = 64;

/// Bytes of one WebSocket message to such a command. The connection is closed beyond.
pub const EXEC_MESSAGE_BYTES_MAX: usize = 32 << 10;
