//! Decides whether the tasks of an app still fail again and again.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::time::Timestamp;
use state::{AppEntry, REPEATED_FAILURES_MIN, TaskFailure};

use super::EXPECTED_MILLIS;

/// An app whose tasks have failed again and again within this time has a problem until that stops, also while all of them run.
const UNSTABLE_MILLIS: u64 = 3_600_000;
/// The failures of an app have stopped when there was none for this many times the longest time between two of the recent ones, and
/// for at least [`EXPECTED_MILLIS`]. A task that starts after a doubled delay has to run for longer than before.
const QUIET_FACTOR: u64 = 2;
/// Failures of different instances within this time may have one cause, such as a power cut: agents report them as they come
/// back.
const TOGETHER_MILLIS: u64 = 60_000;

/// Returns the last failure of an app whose tasks fail again and again, also while all of them run. A suspended or finished app has
/// none.
pub fn repeated_failure(entry: &AppEntry, now: Timestamp) -> Option<&TaskFailure> {
    if entry.unfinished_instances() == 0 {
        return None;
    }
    let recent = entry.repeated_failures(UNSTABLE_MILLIS, entry.failures.last()?.at);
    let is_repeated = !have_failed_once(&recent) && !have_stopped(&recent, now);
    recent.last().copied().filter(|_| is_repeated).map(AsRef::as_ref)
}

/// Whether the time since the last of these failures is long, compared with the times between them.
fn have_stopped(failures: &[&Arc<TaskFailure>], now: Timestamp) -> bool {
    let pauses = failures.windows(2).map(|pair| pair[1].at.millis_since(pair[0].at));
    let usual = QUIET_FACTOR * pauses.max().unwrap_or_default();
    let quiet_millis = usual.clamp(EXPECTED_MILLIS, UNSTABLE_MILLIS);
    failures.last().is_none_or(|last| now.millis_since(last.at) > quiet_millis)
}

/// Whether these are failures of tasks that ended together, one of each instance. Only the latest failures of a large app are
/// kept, so instances that were started often before count as failing again.
fn have_failed_once(failures: &[&Arc<TaskFailure>]) -> bool {
    let (Some(first), Some(last)) = (failures.first(), failures.last()) else { return true };
    let instances: BTreeSet<_> = failures.iter().map(|failure| &failure.task.instance).collect();
    last.at.millis_since(first.at) < TOGETHER_MILLIS
        && instances.len() == failures.len()
        && failures.iter().all(|failure| (failure.task.incarnation as usize) < REPEATED_FAILURES_MIN)
}
