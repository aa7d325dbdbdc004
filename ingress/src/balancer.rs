//! Chooses among the backends of a route.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::limits::ATTEMPTS_MAX;

/// Weighted round robin. Each backend owns as many points as its weight, and requests step through all points with a
/// stride that spreads a backend's turns evenly. Each round begins at another point: otherwise a client that repeats its requests in
/// a fixed order could have one task get all those for a page, and old and new tasks could not be compared.
pub struct Balancer {
    /// Each backend, after the end of its range of points.
    backends: Vec<(u64, Arc<Backend>)>,
    points: u64,
    stride: u64,
    turn: AtomicU64,
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

impl Balancer {
    /// `turn` is where the rotation begins, so that frequent new tables do not favor the first backend.
    pub fn new(mut backends: Vec<(u64, Arc<Backend>)>, turn: u64) -> Self {
        let divisor = backends.iter().fold(0, |divisor, (weight, _)| gcd(divisor, *weight)).max(1);
        let mut points = 0;
        for (weight, _) in &mut backends {
            points += *weight / divisor;
            *weight = points;
        }
        // The golden section spreads best, and a stride without a common divisor reaches every point.
        let stride = (points * 618 / 1000..points).find(|&stride| gcd(stride, points) == 1).unwrap_or(1);
        Self { backends, points, stride, turn: turn.into() }
    }

    pub fn contains(&self, backend: &Arc<Backend>) -> bool {
        self.backends.iter().any(|(_, own)| Arc::ptr_eq(own, backend))
    }

    pub(crate) fn backends(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.backends.iter().map(|(_, backend)| backend)
    }

    /// Returns whether some backend is not ejected.
    pub(crate) fn has_usable(&self) -> bool {
        self.backends.iter().any(|(_, backend)| !backend.is_ejected())
    }

    /// Returns the backend that a sticky cookie names, unless it is ejected.
    pub fn by_token(&self, token: u64) -> Option<Arc<Backend>> {
        let mut backends = self.backends.iter().map(|(_, backend)| backend);
        backends.find(|backend| backend.token == token && !backend.is_ejected()).cloned()
    }

    /// Returns the next backend. It avoids ejected ones, those that have `failed`, and their machines, as far as it can.
    pub fn pick(&self, failed: &[SocketAddr]) -> Option<Arc<Backend>> {
        let flaws = |backend: &&Arc<Backend>| {
            let same_machine = failed.iter().any(|address| address.ip() == backend.address.ip());
            (backend.is_ejected(), failed.contains(&backend.address), same_machine)
        };
        // Drawing again, unlike taking a neighbor, divides an ejected backend's share by weight.
        let drawn = (0..8).map_while(|_| self.draw()).find(|backend| flaws(backend) == (false, false, false));
        let best = || {
            let starts = std::iter::once(0).chain(self.backends.iter().map(|(end, _)| *end));
            let weighted = starts.zip(&self.backends).filter(|(start, (end, _))| start < end);
            self.draw().into_iter().chain(weighted.map(|(_, (_, backend))| backend)).min_by_key(flaws)
        };
        drawn.or_else(best).cloned()
    }

    fn draw(&self) -> Option<&Arc<Backend>> {
        let turn = self.turn.fetch_add(1, Relaxed);
        // The multiples of the golden section have no period.
        let fraction = turn.checked_div(self.points)?.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let start = ((u128::from(fraction) * u128::from(self.points)) >> 64) as u64;
        let step = (turn % self.points + start) % self.points;
        let point = step.wrapping_mul(self.stride) % self.points;
        Some(&self.backends[self.backends.partition_point(|(end, _)| *end <= point)].1)
    }
}

/// The backends that have failed one request or connection.
#[derive(Default)]
pub(crate) struct FailedAttempts {
    pub backends: Vec<SocketAddr>,
    counted: usize,
    first_at: Option<Instant>,
}

impl FailedAttempts {
    /// Notes a failure, and returns whether to try again. Backends that `may_be_busy` are tried for as long as `patience`.
    pub(crate) fn allow_another(&mut self, backend: &Backend, may_be_busy: bool, patience: Duration) -> bool {
        let waited = self.first_at.get_or_insert_with(Instant::now).elapsed();
        if !self.backends.contains(&backend.address) {
            self.backends.push(backend.address);
        }
        self.counted += usize::from(!may_be_busy);
        self.counted < ATTEMPTS_MAX && (!may_be_busy || waited < patience)
    }
}

#[cfg(test)]
mod tests {
    use routes::PortTransport;

    use super::*;

    fn balancer(backends: &[(u64, &str)]) -> Balancer {
        let backend = |address: &str| Arc::new(Backend::new(address.parse().unwrap(), PortTransport::Tcp, 1));
        Balancer::new(backends.iter().map(|&(weight, address)| (weight, backend(address))).collect(), 7)
    }

    #[test]
    fn backends_get_exactly_their_shares_in_mixed_order() {
        let balancer = balancer(&[(90, "127.0.0.1:1"), (0, "127.0.0.1:2"), (27, "127.0.0.1:3")]);
        // Ten whole rounds.
        let ports: Vec<_> = (7..143).map(|_| balancer.pick(&[]).unwrap().address.port()).skip(6).collect();
        assert_eq!([1, 2, 3].map(|port| ports.iter().filter(|&&got| got == port).count()), [100, 0, 30]);
        assert!(ports.chunks(13).all(|round| round.windows(2).all(|pair| pair != [3, 3])));
    }

    #[test]
    fn a_request_that_recurs_in_a_fixed_order_reaches_every_backend() {
        let balancer = balancer(&[(1, "10.0.0.1:1"), (1, "10.0.0.1:2")]);
        let ports = Vec::from_iter((0..400).map(|_| balancer.pick(&[]).unwrap().address.port()));
        let first = ports.iter().step_by(4).filter(|port| **port == 1).count();
        assert!((30..70).contains(&first), "{first}");
    }

    #[test]
    fn a_retry_prefers_another_machine_and_then_another_task() {
        let balancer = balancer(&[(100, "127.0.0.1:1"), (100, "127.0.0.1:2"), (1, "127.0.0.2:3")]);
        let mut failed = vec!["127.0.0.1:1".parse().unwrap()];
        for port in [3, 2] {
            failed.push(balancer.pick(&failed).unwrap().address);
            assert_eq!(failed.last().unwrap().port(), port);
        }
        assert!(balancer.pick(&failed).is_some());
    }

    #[test]
    fn a_backend_without_weight_keeps_only_sticky_clients() {
        let balancer = balancer(&[(0, "127.0.0.1:1")]);
        assert!(balancer.pick(&[]).is_none());
        assert!(balancer.by_token(balancer.backends[0].1.token).is_some());
    }
}
