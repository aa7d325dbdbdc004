//! A token bucket for each client, which is kept as the time when it is full again (GCRA).

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use routes::RateLimit;

use crate::limits::RATE_CLIENTS_MAX;

/// A sweep reads all buckets, which each request must not cause.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

pub struct RateLimiter {
    /// What a request takes, and what a bucket holds.
    cost: Duration,
    capacity: Duration,
    /// The buckets that are not full, and the time of the last sweep.
    buckets: Mutex<(HashMap<IpAddr, Instant>, Instant)>,
}

impl RateLimiter {
    pub fn new(limit: RateLimit, now: Instant) -> Self {
        let cost = Duration::from_secs(limit.seconds.into()) / limit.requests.max(1);
        Self { cost, capacity: cost.saturating_mul(limit.burst), buckets: Mutex::new((HashMap::new(), now)) }
    }

    /// Counts a request, or returns how long the client has to wait.
    pub fn take(&self, client: IpAddr, now: Instant) -> Result<(), Duration> {
        let (buckets, swept_at) = &mut *self.buckets.lock();
        if now >= *swept_at + SWEEP_INTERVAL {
            buckets.retain(|_, full_at| *full_at > now);
            *swept_at = now;
        }
        let key = match client {
            // One subscriber has a whole /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            IpAddr::V4(_) => client,
        };
        let has_room = buckets.len() < RATE_CLIENTS_MAX || buckets.contains_key(&key);
        let full_at = buckets.entry(if has_room { key } else { Ipv4Addr::UNSPECIFIED.into() }).or_insert(now);
        let used = full_at.saturating_duration_since(now) + self.cost;
        if used > self.capacity {
            return Err(used - self.capacity);
        }
        *full_at = now + used;
        Ok(())
    }
}
