//! Shares the time of a thread among the clients whose answers have to be made. An encoded answer costs a copy, but clients can
//! make up questions without one, and the answer about a large app takes a hundred times as long. Queries of a client that has
//! used up its share wait, so that they do not delay others. Pure: the time is an argument.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use system::connection_limits::limit_key;

/// Time after which each client has its whole share again.
const PERIOD: Duration = Duration::from_millis(100);
/// The share of one address in a period.
const CLIENT_SHARE: Duration = Duration::from_millis(10);
/// The share of all addresses that are no machines of the cluster, since a sender of datagrams can forge any number of them.
const STRANGERS_SHARE: Duration = Duration::from_millis(50);

/// The sender of a query.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DnsClient {
    pub(crate) ip: IpAddr,
    /// Whether an agent or a master has this address, as far as this server knows them.
    pub(crate) is_machine: bool,
}

/// The time that clients have used in the current period.
#[derive(Debug)]
pub(crate) struct TimeShares {
    period_end: Instant,
    by_client: HashMap<IpAddr, Duration>,
    of_strangers: Duration,
}

impl TimeShares {
    pub(crate) fn new(now: Instant) -> Self {
        Self { period_end: now, by_client: HashMap::new(), of_strangers: Duration::ZERO }
    }

    /// Returns until when a client has used up its share; `None` if it has time left.
    pub(crate) fn used_up_until(&mut self, client: DnsClient, now: Instant) -> Option<Instant> {
        if now >= self.period_end {
            (self.period_end, self.of_strangers) = (now + PERIOD, Duration::ZERO);
            self.by_client.clear();
        }
        let has_used_own =
            self.by_client.get(&limit_key(client.ip)).is_some_and(|used| *used >= CLIENT_SHARE);
        (has_used_own || !client.is_machine && self.of_strangers >= STRANGERS_SHARE)
            .then_some(self.period_end)
    }

    /// Counts time that was spent for a client.
    pub(crate) fn count(&mut self, client: DnsClient, time: Duration) {
        *self.by_client.entry(limit_key(client.ip)).or_default() += time;
        if !client.is_machine {
            self.of_strangers += time;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(last: u8, is_machine: bool) -> DnsClient {
        DnsClient { ip: [192, 0, 2, last].into(), is_machine }
    }

    #[test]
    fn a_client_that_has_used_its_share_waits_for_the_next_period_and_others_do_not() {
        let now = Instant::now();
        let (mut shares, busy) = (TimeShares::new(now), client(1, true));
        for _ in 0..2 {
            assert_eq!(shares.used_up_until(busy, now), None);
            shares.count(busy, CLIENT_SHARE / 2);
        }
        assert_eq!(shares.used_up_until(busy, now), Some(now + PERIOD));
        assert_eq!(shares.used_up_until(client(2, false), now), None);
        assert_eq!(shares.used_up_until(busy, now + PERIOD), None);
    }

    #[test]
    fn forged_addresses_leave_time_to_the_machines_of_the_cluster() {
        let now = Instant::now();
        let mut shares = TimeShares::new(now);
        for last in 0..50 {
            assert_eq!(shares.used_up_until(client(last, false), now), None);
            shares.count(client(last, false), STRANGERS_SHARE / 50);
        }
        assert_eq!(shares.used_up_until(client(100, false), now), Some(now + PERIOD));
        assert_eq!(shares.used_up_until(client(101, true), now), None);
    }
}
