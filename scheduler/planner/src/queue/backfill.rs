//! The states of a line's backfill reservation (its hold), and the transitions between them.
//!
//! ```text
//! Unreserved --search--> Tentative --first of its priority--> Firm
//!     |                      |                                  |
//!     +----------------------+--victims found--> Preempting <---+
//! ```
//!
//! Every state returns to `Unreserved` when the reservation expires, is denied, or a search finds nothing.

use base::time::Timestamp;

use super::hold::QueueHold;

/// Maximum number of holds without victims at a priority and above it. Each leaves room idle. One would keep work from starving,
/// but the first in line may wait for a few special agents.
const HOLDS_MAX: usize = 4;

/// What a line has reserved.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum HoldState {
    Unreserved,
    /// Waits for runs to end, and gives way to lines ahead of it.
    Tentative,
    /// Waits for runs to end, and is never denied.
    Firm,
    /// Waits for its victims to end.
    Preempting,
}

/// Whether a line may search for capacity in this pass.
#[derive(Clone, Copy)]
pub(super) enum SearchBudget {
    Available,
    /// Its own last search found nothing.
    BackoffUntil(Timestamp),
    /// Other lines have used up the searches.
    ExhaustedUntil(Timestamp),
}

/// What a transition depends on, besides the state.
pub(super) struct Standing {
    /// The number of other lines' holds at this priority or above.
    pub(super) holds_ahead: usize,
    /// Whether a line ahead of it was denied a hold.
    pub(super) is_behind_denied: bool,
    /// Whether it is the first of its priority that waits for runs to end.
    pub(super) is_first: bool,
    /// Whether its hold still matches its demand and the cluster.
    pub(super) is_current: bool,
    pub(super) budget: SearchBudget,
}

/// What to do about the hold of a line that cannot preempt.
pub(super) enum Transition {
    Keep,
    /// From tentative to firm.
    Promote,
    /// Release it, and give none to the lines behind.
    Deny,
    /// Keep it, and decide again at this time.
    Retry(Timestamp),
    /// The same, but the lines behind must not get a hold first.
    Defer(Timestamp),
    /// Replace it with the result of a search.
    Search {
        is_firm: bool,
    },
}

impl HoldState {
    pub(super) fn of(hold: Option<&QueueHold>) -> Self {
        match hold {
            None => Self::Unreserved,
            Some(hold) if hold.has_victims => Self::Preempting,
            Some(hold) if hold.is_firm => Self::Firm,
            Some(_) => Self::Tentative,
        }
    }

    pub(super) fn next(self, standing: &Standing) -> Transition {
        use HoldState::{Firm, Preempting, Tentative, Unreserved};
        match (self, standing.budget) {
            (Unreserved | Tentative | Preempting, _) if standing.holds_ahead >= HOLDS_MAX => Transition::Deny,
            (Unreserved, _) if standing.is_behind_denied => Transition::Deny,
            (Tentative, _) if standing.is_current && standing.is_first => Transition::Promote,
            (Tentative | Firm, _) if standing.is_current => Transition::Keep,
            (_, SearchBudget::BackoffUntil(at)) => Transition::Retry(at),
            (_, SearchBudget::ExhaustedUntil(at)) => Transition::Defer(at),
            (Firm | Preempting, SearchBudget::Available) => Transition::Search { is_firm: true },
            (Unreserved | Tentative, SearchBudget::Available) => {
                Transition::Search { is_firm: standing.is_first }
            }
        }
    }
}
