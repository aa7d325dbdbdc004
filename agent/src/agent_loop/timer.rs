//! One timer for all deadlines of a loop. The next deadline changes with every message, mostly to a later
//! time. The timer is only reset for an earlier deadline, which is cheaper, so it may fire once too early.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

/// A reusable timer that fires at the next deadline or earlier.
pub(crate) struct WakeupTimer {
    timer: Pin<Box<Sleep>>,
    /// The time for which the timer is set; `None` after it has fired.
    deadline: Option<Instant>,
}

impl WakeupTimer {
    pub(crate) fn new() -> Self {
        Self { timer: Box::pin(sleep_until(Instant::now())), deadline: None }
    }

    /// Waits until `next` or a shorter time, or forever if it is `None`; returns the current time. Cancel
    /// safe.
    pub(crate) async fn wait_until(&mut self, next: Option<Instant>) -> Instant {
        let Some(next) = next else { return std::future::pending().await };
        if self.deadline.is_none_or(|set| next < set) {
            self.timer.as_mut().reset(next);
            self.deadline = Some(next);
        }
        self.timer.as_mut().await;
        self.deadline = None;
        Instant::now()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timer_that_is_set_again_fires_no_later_than_due() {
        let (mut timer, begin) = (WakeupTimer::new(), Instant::now());
        let at = |seconds| Some(begin + Duration::from_secs(seconds));
        let a_second = Duration::from_secs(1);
        assert!(timeout(a_second, timer.wait_until(None)).await.is_err());
        assert!(timeout(a_second, timer.wait_until(at(9))).await.is_err());
        // Earlier than the time for which it was set.
        assert_eq!(Some(timer.wait_until(at(4)).await), at(4));
        assert!(timeout(a_second, timer.wait_until(at(6))).await.is_err());
        // Later: it fires once too early, then in time.
        assert_eq!(Some(timer.wait_until(at(8)).await), at(6));
        assert_eq!(Some(timer.wait_until(at(8)).await), at(8));
        // Already past.
        assert_eq!(Some(timer.wait_until(at(3)).await), at(8));
    }
}
