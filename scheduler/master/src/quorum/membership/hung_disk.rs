//! Keeps this master from leading while its disk hangs. The log's thread then waits for the disk and handles no messages, so it
//! does not hear that another master leads. The rest of the process still answers: agents would stay with it, and the new leader
//! would declare them lost. `HangDetector` decides when a disk hangs, without clocks and threads.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use consensus::ProposeError;
use diagnosis::measured::master_status::HANGS_AFTER;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Membership;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Longest time for the log to say whether this master still leads, before the disk is checked again.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// Finds out that one operation of the disk does not end. Other work of the log's thread, however long it takes, does not count.
#[derive(Debug, Default)]
struct HangDetector {
    /// The operation at the last check.
    operation: Option<u64>,
    /// Time for which this operation has been in progress.
    waited: Duration,
    checked_at: Duration,
}

impl HangDetector {
    /// Returns for how long the disk has not answered, if it hangs. `operation` is the number of the operation in progress, `now`
    /// the time by a clock that cannot jump. A check that comes late counts little: the process was paused, or the machine is
    /// busy.
    fn check(&mut self, operation: Option<u64>, now: Duration) -> Option<Duration> {
        let elapsed = now.saturating_sub(self.checked_at).min(2 * CHECK_INTERVAL);
        let is_same = operation.is_some() && operation == self.operation;
        self.waited = if is_same { self.waited + elapsed } else { Duration::ZERO };
        (self.operation, self.checked_at) = (operation, now);
        (self.waited >= HANGS_AFTER).then_some(self.waited)
    }
}

/// Checks the disk of `data_dir` until `shutdown`.
pub async fn watch_disk(membership: Arc<Membership>, data_dir: PathBuf, shutdown: CancellationToken) {
    shutdown.run_until_cancelled(check_disk(&membership, &data_dir)).await;
}

/// Checks the disk again and again, and keeps this master from leading while it hangs.
pub(super) async fn check_disk(membership: &Membership, data_dir: &Path) {
    let cluster = &membership.cluster;
    let (mut detector, mut hung_for) = (HangDetector::default(), None);
    loop {
        sleep(CHECK_INTERVAL).await;
        let before: Option<Duration> = hung_for;
        hung_for = detector.check(membership.log.pending_disk_operation(), cluster.elapsed());
        cluster.disks.set_hung_for(hung_for);
        if hung_for.is_some() {
            // No other master can take over from the only voter.
            cluster.suspend_leadership(!membership.is_alone());
        } else if cluster.is_leadership_suspended() && is_leader_known(membership).await {
            cluster.suspend_leadership(false);
        }
        // This comes last, because the output may have to wait for the same disk.
        match (before, hung_for) {
            (None, Some(_)) => warn!(
                dir = %data_dir.display(),
                "the disk of this master hangs: until it answers, this master changes nothing and leads no other one"
            ),
            (Some(time), None) => info!(seconds = time.as_secs(), "the disk of this master answers again"),
            _ => {}
        }
    }
}

/// Whether the log has handled the messages that came while it waited for the disk. If this master then still leads, a majority
/// has confirmed that.
async fn is_leader_known(membership: &Membership) -> bool {
    let answer = timeout(CONFIRM_TIMEOUT, membership.log.read_index()).await;
    answer.is_ok_and(|confirmed| confirmed != Err(ProposeError::Busy))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first of these checks that finds a disk that hangs. Each is a time in milliseconds and the operation in
    /// progress.
    fn hangs_at(checks: impl IntoIterator<Item = (u64, Option<u64>)>) -> Option<u64> {
        let mut detector = HangDetector::default();
        let mut check =
            |millis, operation| detector.check(operation, Duration::from_millis(millis)).is_some();
        checks.into_iter().find(|(millis, operation)| check(*millis, *operation)).map(|(millis, _)| millis)
    }

    /// Returns the times of the checks of a minute.
    fn minute(begin: u64) -> impl Iterator<Item = u64> {
        (begin..begin + 60_000).step_by(200)
    }

    #[test]
    fn a_disk_hangs_when_one_operation_takes_two_seconds() {
        assert_eq!(hangs_at(minute(1_000).map(|millis| (millis, Some(1)))), Some(3_000));
        assert_eq!(
            hangs_at(minute(1_000).map(|millis| (millis, Some(millis / 1_800)))),
            None,
            "all of them end"
        );
        assert_eq!(hangs_at(minute(1_000).map(|millis| (millis, None))), None);
    }

    #[test]
    fn a_process_that_was_paused_gives_the_disk_time_to_answer() {
        let paused = [(1_000, Some(1))].into_iter();
        assert_eq!(hangs_at(paused.chain(minute(61_000).map(|millis| (millis, Some(1))))), Some(62_600));
    }
}
