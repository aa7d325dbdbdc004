//! Remembers which addresses the resolver has given to containers. An old task need not wait for caches that nobody has.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// An answer matters until it has expired, and for the second that a request may take after that.
const KEPT: Duration = Duration::from_secs(dns::NETWORK_TTL_SECONDS as u64 + 1);

/// The addresses in answers that may still be cached.
pub(super) struct GivenAddresses {
    /// The agent cannot know what it answered before this.
    began: Instant,
    given_at: Mutex<HashMap<Ipv4Addr, Instant>>,
}

impl Default for GivenAddresses {
    fn default() -> Self {
        Self { began: Instant::now(), given_at: Mutex::default() }
    }
}

impl GivenAddresses {
    pub(super) fn note(&self, addresses: &[Ipv4Addr], now: Instant) {
        let mut given_at = self.given_at.lock();
        // Expired entries go before the map would grow. It then gets room for as many again, so that this is rare.
        if given_at.len() + addresses.len() > given_at.capacity() {
            given_at.retain(|_, at| now < *at + KEPT);
            let kept = given_at.len();
            given_at.reserve(kept + addresses.len());
        }
        given_at.extend(addresses.iter().map(|address| (*address, now)));
    }

    /// Returns how long ago one of these addresses may last have been given out.
    pub(super) fn age_of(&self, addresses: &[Ipv4Addr], now: Instant) -> Duration {
        let given_at = self.given_at.lock();
        let last = addresses.iter().filter_map(|address| given_at.get(address)).max();
        now.saturating_duration_since(*last.unwrap_or(&self.began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_as_old_as_its_last_answer_or_the_start() {
        let given = GivenAddresses::default();
        let at = |seconds| given.began + Duration::from_secs(seconds);
        let [asked, other] = [Ipv4Addr::new(10, 208, 0, 2), Ipv4Addr::new(10, 208, 0, 3)];
        assert_eq!(given.age_of(&[other], at(1)).as_secs(), 1);

        given.note(&[asked], at(10));
        for number in 0..1_000 {
            given.note(&[Ipv4Addr::from(number)], at(11));
        }
        assert_eq!(given.age_of(&[other, asked], at(12)).as_secs(), 2);
        assert_eq!(given.age_of(&[other], at(12)).as_secs(), 12);
    }
}
