//! The lines of the queue. Runs that are alike wait in one line, so that one attempt to place the first decides for all. Each
//! app, each run with roles and each run that has had an attempt has a line of its own.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use spec::primitives::resources::Resources;
use state::{Account, State};

use crate::placement::{PlacementReason, Priority};

/// What the lines share whose order is decided by age alone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineClass {
    pub(super) is_best_effort: bool,
    pub(super) priority: Priority,
    /// The `queuePriority` of a run.
    pub(super) queue_priority: i32,
    /// The share group.
    pub(super) group: GroupId,
    /// `None` for apps, and for runs without one.
    pub(super) submitter: Option<Arc<str>>,
}

/// Who may wait in a line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LineShape {
    /// Only this app or run.
    Own(Owner),
    /// The runs of a single task with this description of their requirements.
    Alike(Arc<str>),
}

/// Identifies a line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineKey {
    pub(super) class: LineClass,
    pub(super) shape: LineShape,
}

/// An app or a run that waits.
#[derive(Clone, Debug)]
pub(super) struct QueueMember {
    pub(super) line: Arc<LineKey>,
    pub(super) since: Timestamp,
    /// Number of its tasks that wait.
    pub(super) count: u32,
    /// What they need together.
    pub(super) needs: Resources,
}

/// The members of a line, and when it has its next turn.
#[derive(Clone, Debug, Default)]
pub(super) struct QueueLine {
    /// The oldest first.
    pub(super) members: BTreeSet<(Timestamp, Owner)>,
    /// The age under which it is filed among the lines that are due.
    pub(super) due_as: Option<Timestamp>,
    /// Its next turn is not before this time.
    pub(super) paused_until: Timestamp,
    /// Its next search for victims or for a hold is not before this time.
    pub(super) searches_at: Timestamp,
    pub(super) is_over_maximum: bool,
    /// The reason that its members were last given, and when.
    pub(super) explained: Option<(Arc<PlacementReason>, Timestamp)>,
    /// The members that have joined since.
    pub(super) unexplained: BTreeSet<Owner>,
}

/// The place of a class in the order of the queue: the lowest is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClassRank {
    is_best_effort: bool,
    priority: Reverse<Priority>,
    has_guaranteed_share: bool,
    queue_priority: Reverse<i32>,
    /// The bits of a number that is not negative, which have the same order.
    share: u64,
    /// The same for the submitter.
    own_share: u64,
    last_turn: u64,
    since: Timestamp,
}

/// What a submitter has got that the state does not show.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Served {
    /// What the current pass has placed.
    pub(super) added: Resources,
    /// Turns that lead to a place are numbered. Where only one run fits, nobody holds anything when the next is chosen.
    pub(super) last_turn: u64,
}

impl LineClass {
    pub(super) fn account(&self) -> Option<Account> {
        self.submitter.clone().map(|name| (self.group.clone(), name))
    }

    /// Whether its lines go before those of another class of the same priority, even if these hold room already.
    pub(super) fn overtakes(&self, other: &Self) -> bool {
        self.priority == other.priority && self.queue_priority > other.queue_priority
    }

    /// Whether apps wait in these lines, and not runs.
    pub(super) fn is_of_apps(&self) -> bool {
        [Priority::SERVICE, Priority::GROWING_SERVICE].contains(&self.priority.at(0))
    }

    /// Returns the rank of the class once its group has got `added`. Its oldest member waits `since` then.
    pub(super) fn rank(
        &self,
        state: &State,
        added: &Resources,
        served: Served,
        since: Timestamp,
    ) -> ClassRank {
        let own = self.account().and_then(|account| state.shares_of_submitters().get(&account).copied());
        let (held, guarantee) = (state.share_of(&self.group).plus(added), state.guarantee_of(&self.group));
        let (capacity, below) = (state.capacity(), part_of_guarantee(state, &self.group, &held));
        // A group without a guarantee weighs as much as if the cluster were divided evenly.
        let weight = largest_part(&guarantee, &capacity);
        let weight = if weight > 0.0 { weight } else { 1.0 / state.shares().len().max(1) as f64 };
        let share = below.unwrap_or_else(|| largest_part(&held, &capacity) / weight);
        ClassRank {
            is_best_effort: self.is_best_effort,
            priority: Reverse(self.priority),
            has_guaranteed_share: below.is_none(),
            queue_priority: Reverse(self.queue_priority),
            share: share.to_bits(),
            own_share: largest_part(&own.unwrap_or_default().plus(&served.added), &capacity).to_bits(),
            last_turn: served.last_turn,
            since,
        }
    }
}

/// Returns the fraction of its guarantee that a group has with `held`; `None` unless that is below a guarantee.
pub(super) fn part_of_guarantee(state: &State, group: &GroupId, held: &Resources) -> Option<f64> {
    let guarantee = Some(state.guarantee_of(group)).filter(|guarantee| *guarantee != Resources::default())?;
    Some(largest_part(held, &guarantee)).filter(|part| *part < 1.0)
}

/// Returns the largest fraction that `part` has of any resource in `whole`.
fn largest_part(part: &Resources, whole: &Resources) -> f64 {
    let kinds = |it: &Resources| [it.cpus_milli, it.mem_mib, it.disk_mib, it.gpus];
    let pairs = kinds(part).into_iter().zip(kinds(whole)).filter(|(_, whole)| *whole > 0);
    pairs.map(|(part, whole)| part as f64 / whole as f64).fold(0.0, f64::max)
}
