//! Compares how often two sets of requests have failed.
//!
//! One set is *clearly worse* if its share of errors is a tenth of all requests higher, and chance cannot explain that. The second
//! half is the G-test for two proportions, which works alike for ten requests and for a million.

use routes::Answers;

/// By so much a share of errors has to be higher to matter.
pub const MARGIN: f64 = 0.1;
/// Fewer errors are some visitors' bad luck.
pub const ERRORS_MIN: f64 = 5.0;
/// The evidence that is clear, as the logarithm of a likelihood ratio. Chance reaches it about four times in a million, which leaves
/// room for the many times that one release is looked at. Eight errors in eight requests, beside eight good answers, are enough.
const CLEAR: f64 = 10.0;
/// The evidence that is worth waiting for more. Chance reaches it about once in forty times.
const NOTABLE: f64 = 2.0;
/// With 95% confidence, the true number of errors is at most about this much above a small one that was seen.
const UNSEEN_ERRORS: f64 = 3.0;

/// Requests and their errors. The numbers may be fractions, since old ones can fade.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Tally {
    pub requests: f64,
    pub errors: f64,
}

impl From<Answers> for Tally {
    fn from(answers: Answers) -> Self {
        Self { requests: answers.requests as f64, errors: answers.errors.min(answers.requests) as f64 }
    }
}

impl Tally {
    pub fn plus(self, more: Self) -> Self {
        Self { requests: self.requests + more.requests, errors: self.errors + more.errors }
    }

    /// Adds later requests, and lets the earlier ones fade so that all weigh as much as `requests_max`.
    pub fn followed_by(self, later: Self, requests_max: f64) -> Self {
        let room = (requests_max - later.requests).max(0.0);
        self.weighing(self.requests.min(room)).plus(later.weighing(later.requests.min(requests_max)))
    }

    /// Returns the same share of errors in another number of requests.
    pub fn weighing(self, requests: f64) -> Self {
        Self { requests, errors: self.share() * requests }
    }

    pub fn share(self) -> f64 {
        if self.requests > 0.0 { self.errors / self.requests } else { 0.0 }
    }

    pub fn exceeds(self, other: Self) -> bool {
        self.share() >= other.share() + MARGIN
    }

    pub fn is_clearly_worse_than(self, other: Self) -> bool {
        self.errors >= ERRORS_MIN && self.exceeds(other) && self.evidence_against(other) >= CLEAR
    }

    /// Whether its errors stand out, and more requests may yet show that it is clearly worse.
    pub fn may_be_worse_than(self, other: Self) -> bool {
        let at_most = self.plus(Self { requests: UNSEEN_ERRORS, errors: UNSEEN_ERRORS });
        self.share() > other.share() && at_most.exceeds(other) && self.evidence_against(other) >= NOTABLE
    }

    /// Returns how much better two shares of errors explain both sets than one does.
    fn evidence_against(self, other: Self) -> f64 {
        self.log_likelihood() + other.log_likelihood() - self.plus(other).log_likelihood()
    }

    fn log_likelihood(self) -> f64 {
        let term = |count: f64| if count > 0.0 { count * (count / self.requests).ln() } else { 0.0 };
        term(self.errors) + term(self.requests - self.errors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(errors: u64, requests: u64) -> Tally {
        Answers { requests, errors }.into()
    }

    #[test]
    fn errors_are_clear_only_if_they_are_many_and_no_chance() {
        for (new, old, is_clear) in [
            (tally(8, 8), tally(0, 8), true),
            (tally(5, 5), tally(0, 5), false),
            (tally(4, 4), tally(0, 1_000), false),
            (tally(15, 75), tally(0, 75), true),
            (tally(90_000, 1_000_000), tally(0, 1_000_000), false),
            (tally(500, 500), tally(500, 500), false),
            (tally(500, 500), tally(0, 0), false),
        ] {
            assert_eq!(new.is_clearly_worse_than(old), is_clear, "{new:?} {old:?}");
        }
    }

    #[test]
    fn an_error_is_worth_waiting_for_only_where_it_is_unusual() {
        assert!(tally(1, 12).may_be_worse_than(tally(0, 100)));
        assert!(!tally(1, 12).may_be_worse_than(tally(5, 100)));
        assert!(!tally(80, 1_000).may_be_worse_than(tally(0, 1_000)), "it will never be clear");
    }

    #[test]
    fn earlier_requests_fade() {
        assert_eq!(tally(0, 20).followed_by(tally(5, 5), 20.0), tally(5, 20));
        assert_eq!(tally(0, 20).followed_by(tally(500, 500), 20.0), tally(20, 20));
    }
}
