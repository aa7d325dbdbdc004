//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// TCP connections of one DNS server. Beyond, the connection that has waited longest, for its client or for
/// a resolver outside of the cluster, is closed.
pub(crate) const DNS_CONNECTIONS_MAX: usize = 256;

/// The limit above, for one client address.
pub const DNS_CONNECTIONS_PER_ADDRESS_MAX: usize = 128;

/// Bytes of answers that wait until clients of these connections read them. Answers about a large app have 64 KiB each.
/// Beyond, the connection whose answers have waited for longest is closed.
pub(crate) const DNS_UNREAD_BYTES_MAX: usize = 64 << 20;

/// The limit above, for one client address.
pub(crate) const DNS_UNREAD_PER_ADDRESS_BYTES_MAX: usize = 32 << 20;

/// Answers of more than eight times the size of their question that the clients of one network (/24, or /56 of IPv6) get by
/// UDP in a second, if they are outside of the cluster: their addresses may be forged. Beyond, answers are truncated to the
/// size of their question, so that clients ask again over TCP. Resolvers that serve many clients need fewer, since they keep
/// answers, and 200 are only 2 Mbit/s.
pub(crate) const DNS_LARGE_ANSWERS_PER_NETWORK_MAX: u32 = 200;

/// DNS queries about names of the cluster that wait for a master. Beyond, one of the client address that has the most gets
/// the last answer again, or SERVFAIL.
pub const DNS_WAITING_MAX: usize = 512;

/// DNS queries about names outside of the cluster that wait for a resolver. Beyond, one of the client address that has the
/// most gets SERVFAIL. Each has a socket, and some systems let an agent open only 1,024 files. A dead resolver delays each by
/// two seconds, so this allows 192 queries a second.
pub const DNS_FORWARDS_MAX: usize = 384;

/// Datagrams that wait at one socket because their clients have used up their share of its thread. They take at most 4 MiB. Beyond,
/// the oldest is dropped.
pub(crate) const DNS_DEFERRED_MAX: usize = 1024;

/// Memory for the answers about existing names that the resolver of an agent keeps for the time without a master: some
/// 15,000. Beyond, the client addresses that have asked for the most lose some. Masters and agents keep as many about names
/// outside of the cluster.
pub(crate) const DNS_KEPT_ANSWERS_BYTES_MAX: usize = 8 << 20;

/// Time for which a question that no other server has answered is not forwarded again. It gets SERVFAIL
/// at once meanwhile.
pub(crate) const DNS_FAILURE_SECONDS_MAX: u32 = 5;

/// Time without catching up with a leader after which a master answers questions about the cluster with SERVFAIL, because
/// its names may be old.
pub const DNS_LEADERLESS_SECONDS_MAX: u64 = base::freshness::BEHIND_AFTER.as_secs();
