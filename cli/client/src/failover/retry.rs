//! Decides what follows a failed request: the same master again, only other ones, or an error. It does no I/O.
//!
//! A change is sent again only when it was certainly not made: the connection was refused, or the response is
//! a 502, 503 or 504 with `Retry-After`, which masters add only if they did nothing.

use std::time::Duration;

use crate::transport::problem::ConnectionProblem;

/// Maximum time spent on one request. An election takes less than a second, the restart of a master a few
/// seconds.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time spent on a request for the list of the masters, which people ask for when masters fail.
pub(crate) const SHORT_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a master that has not sent `Retry-After` is asked again.
const DEFAULT_PAUSE: Duration = Duration::from_millis(500);
/// Lower bound of a pause that a master asks for.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// Upper bound of a pause that a master asks for.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The reason why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// The connection failed, so the request was not sent.
    NoConnection(ConnectionProblem),
    /// The request was sent, and no complete response arrived.
    NoResponse,
    /// The master did nothing, usually because there is no leader, and asks for a retry after this time.
    RetryAfter(Duration),
    /// The master could not answer, and the change may have been made.
    OutcomeUnknown,
}

/// A failed attempt, with everything that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub struct FailedAttempt {
    /// The reason of the failure.
    pub failure: RequestFailure,
    /// Whether the request only reads, so that it can be repeated safely.
    pub read_only: bool,
    /// Whether any master has answered since the program started. If so, the cluster exists and is worth
    /// waiting for.
    pub answered: bool,
    /// Time left for further attempts.
    pub left: Duration,
}

/// What follows a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDecision {
    /// Do not ask this master again. Others may still answer.
    OtherMasters,
    /// Ask this master again after this pause, and others meanwhile.
    After(Duration),
    /// Report an error: the change may have been made.
    GiveUp,
}

/// Decides what follows a failed attempt.
pub fn decide(attempt: FailedAttempt) -> RetryDecision {
    let not_done = matches!(attempt.failure, RequestFailure::NoConnection(_) | RequestFailure::RetryAfter(_));
    if !(attempt.read_only || not_done) {
        return RetryDecision::GiveUp;
    }
    match attempt.failure {
        _ if attempt.left.is_zero() => RetryDecision::OtherMasters,
        // It stays one of another cluster.
        RequestFailure::NoConnection(ConnectionProblem::Untrusted) => RetryDecision::OtherMasters,
        RequestFailure::RetryAfter(after) => {
            RetryDecision::After(after.clamp(PAUSE_MIN, PAUSE_MAX).min(attempt.left))
        }
        _ if attempt.answered => RetryDecision::After(DEFAULT_PAUSE.min(attempt.left)),
        _ => RetryDecision::OtherMasters,
    }
}

#[cfg(test)]
mod tests {
    use super::RequestFailure::*;
    use super::RetryDecision::*;
    use super::*;

    #[test]
    fn the_failure_decides_whether_a_request_is_repeated() {
        let second = Duration::from_secs(1);
        let pause = After(DEFAULT_PAUSE);
        let refused = NoConnection(ConnectionProblem::Refused);
        // Expected decisions: with no answer of any master so far, after an earlier answer, when the time is over.
        for (failure, read_only, no_answer_yet, answered_before, too_late) in [
            (refused, true, OtherMasters, pause, OtherMasters),
            (refused, false, OtherMasters, pause, OtherMasters),
            (NoConnection(ConnectionProblem::Untrusted), false, OtherMasters, OtherMasters, OtherMasters),
            (NoResponse, true, OtherMasters, pause, OtherMasters),
            (NoResponse, false, GiveUp, GiveUp, GiveUp),
            (RetryAfter(second), true, After(second), After(second), OtherMasters),
            (RetryAfter(second), false, After(second), After(second), OtherMasters),
            (OutcomeUnknown, true, OtherMasters, pause, OtherMasters),
            (OutcomeUnknown, false, GiveUp, GiveUp, GiveUp),
        ] {
            let attempt = |answered, left| decide(FailedAttempt { failure, read_only, answered, left });
            let what = format!("{failure:?}, read_only: {read_only}");
            assert_eq!(attempt(false, RETRY_TIMEOUT), no_answer_yet, "{what}");
            assert_eq!(attempt(true, RETRY_TIMEOUT), answered_before, "{what}");
            assert_eq!(attempt(true, Duration::ZERO), too_late, "{what}");
        }
    }

    #[test]
    fn pauses_are_bounded() {
        let pause = |after, left| {
            let (failure, left) = (RetryAfter(Duration::from_secs(after)), Duration::from_secs(left));
            decide(FailedAttempt { failure, read_only: true, answered: true, left })
        };
        assert_eq!(pause(3600, 15), After(PAUSE_MAX));
        assert_eq!(pause(0, 15), After(PAUSE_MIN));
        assert_eq!(pause(3, 1), After(Duration::from_secs(1)));
    }
}
