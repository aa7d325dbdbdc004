//! Counts the large answers that clients outside of the cluster get. Anyone can send a question with the address of another
//! machine, which then gets the answer: many times the bytes that the sender has spent. BIND and Knot call the limit on such
//! answers response rate limiting. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use base::random::splitmix64;

use crate::limits::DNS_LARGE_ANSWERS_PER_NETWORK_MAX;

/// Number of counters, which take 32 KiB. Networks with the same counter share the limit.
const COUNTERS: usize = 4096;
/// Time in which at most one answer above the limit is logged: clients determine how many there are.
const LOG_SECONDS: u64 = 60;

/// The number of large answers that each network has got in this second.
pub(crate) struct ResponseRates {
    start: Instant,
    /// Each has the second since the start in its upper half, and the number of answers in its lower half.
    counters: Vec<AtomicU64>,
    /// Number of periods of [`LOG_SECONDS`] that had begun since the start when the last line was logged.
    logged: AtomicU64,
}

impl ResponseRates {
    pub(crate) fn new(start: Instant) -> Self {
        let counters = (0..COUNTERS).map(|_| AtomicU64::new(0)).collect();
        Self { start, counters, logged: AtomicU64::new(0) }
    }

    /// Counts an answer. Returns whether the network of the client is above the limit with it.
    pub(crate) fn count(&self, client: IpAddr, at: Instant) -> bool {
        // The owner of an address can usually use the others of its network, too: a /24, and a /56 of IPv6.
        let network = match client.to_canonical() {
            IpAddr::V4(ip) => u64::from(ip.to_bits() >> 8),
            IpAddr::V6(ip) => (ip.to_bits() >> 72) as u64,
        };
        let counter = &self.counters[splitmix64(0, network) as usize % COUNTERS];
        // A new second is above all counts of earlier ones, so the count begins at zero.
        let second = at.saturating_duration_since(self.start).as_secs();
        counter.fetch_max(second << 32, Relaxed);
        let count = counter.fetch_add(1, Relaxed) as u32 + 1;
        count > DNS_LARGE_ANSWERS_PER_NETWORK_MAX
    }

    /// Returns whether an answer above the limit is logged now, and takes note of it.
    pub(crate) fn may_log(&self, at: Instant) -> bool {
        let begun = at.saturating_duration_since(self.start).as_secs() / LOG_SECONDS + 1;
        self.logged.fetch_max(begun, Relaxed) < begun
    }
}
