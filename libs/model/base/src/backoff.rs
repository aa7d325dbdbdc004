//! Pauses between attempts, which double up to a limit.

use std::time::Duration;

/// The pauses between the attempts at one thing. The caller sleeps, and decides when to give up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    doublings: u32,
}

impl Backoff {
    /// Begins with `first`, and never exceeds `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, doublings: 0 }
    }

    /// Like [`Self::new`], in milliseconds.
    pub const fn from_millis(first: u64, longest: u64) -> Self {
        Self::new(Duration::from_millis(first), Duration::from_millis(longest))
    }

    /// Like [`Self::new`], in seconds.
    pub const fn from_secs(first: u64, longest: u64) -> Self {
        Self::new(Duration::from_secs(first), Duration::from_secs(longest))
    }

    /// Returns the pause that follows this many earlier ones, for callers that count the attempts themselves.
    pub fn after(&self, pauses: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(pauses)).min(self.longest)
    }

    /// Returns the pause to take now, and doubles the next one.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.after(self.doublings);
        self.doublings = self.doublings.saturating_add(1);
        pause
    }

    /// Begins again with the first pause.
    pub fn reset(&mut self) {
        self.doublings = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::from_secs(1, 5);
        assert_eq!([(); 5].map(|()| backoff.next_pause().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!(backoff.after(u32::MAX).as_secs(), 5);
        backoff.reset();
        assert_eq!(backoff.next_pause().as_secs(), 1);
    }
}
