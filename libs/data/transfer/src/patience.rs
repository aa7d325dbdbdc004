//! Decides whether an interrupted transfer is tried again.

use std::time::{Duration, Instant};

/// Outages after which a transfer fails although it has made progress between them.
const OUTAGES_MAX: u32 = 20;

/// Lets a transfer outlast each outage up to a certain length.
#[derive(Debug)]
pub struct Patience {
    limit: Duration,
    outage: Option<Outage>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    number: u32,
    began_at: Instant,
    failed_at: Instant,
    progress: u64,
}

impl Patience {
    /// Creates it for outages of at most `limit`.
    pub fn new(limit: Duration) -> Self {
        Self { limit, outage: None }
    }

    /// Returns whether to try again after an attempt that has failed `now`. `progress` is any count that grows with the work done.
    pub fn allows_retry(&mut self, now: Instant, progress: u64) -> bool {
        let new = |number| Outage { number, began_at: now, failed_at: now, progress };
        let outage = match self.outage {
            None => new(1),
            // An attempt that has lasted this long was at work, even if it has sent nothing.
            Some(last) if progress > last.progress || now - last.failed_at >= self.limit => {
                new(last.number + 1)
            }
            Some(last) => Outage { failed_at: now, ..last },
        };
        self.outage = Some(outage);
        outage.number <= OUTAGES_MAX && now - outage.began_at < self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a transfer survives failures, each with its second and the progress by then.
    fn survives(failures: impl IntoIterator<Item = (u64, u64)>) -> bool {
        let start = Instant::now();
        let mut patience = Patience::new(Duration::from_secs(120));
        let mut failures = failures.into_iter();
        failures
            .all(|(second, progress)| patience.allows_retry(start + Duration::from_secs(second), progress))
    }

    #[test]
    fn patience_restarts_after_progress_but_not_without_end() {
        assert!(survives([(0, 5), (1, 5), (100, 9), (150, 9)]));
        assert!(survives([(0, 0), (130, 0), (131, 0)]), "a long scan sends nothing");
        assert!(!survives((0..=120).map(|second| (second, 5))));
        assert!(!survives((0..100).map(|second| (second, second))));
    }
}
