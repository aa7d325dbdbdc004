//! Holds: room on agents that is kept for a line that does not fit, while runs end there or victims stop.
//!
//! A hold without victims keeps only runs and lower priorities away. Services do not end by themselves, so to hold room against
//! them would gain nothing, and could stop a rolling update for good. Of two holds only one binds the holder of the other, so
//! that they never wait for each other.

use std::cmp::Reverse;

use base::ids::{AgentId, Owner, TaskId};
use base::time::Timestamp;
use spec::primitives::resources::Resources;
use state::feasibility::Amounts;
use state::{Goal, Presence, State};

use crate::placement::{Priority, Reservation, ReservedPart};

/// Time after which the agents of a hold are chosen again. Services may have taken the room, or other agents be free sooner.
pub(super) const HOLD_REVIEW_MILLIS: u64 = 60_000;
/// Time in the queue after which a hold for runs without a limit is first given up.
const FIRST_LAPSE_MILLIS: u64 = 60 * 60 * 1000;

/// The room that is kept for a line.
#[derive(Clone, Debug)]
pub(super) struct QueueHold {
    /// The first member of the line when the agents were chosen.
    pub(super) holder: Owner,
    /// The priority of the line.
    pub(super) priority: Priority,
    pub(super) held: Vec<(AgentId, Amounts)>,
    /// What the tasks that are not placed yet will add to the quotas of their group.
    pub(super) total: Resources,
    /// Whether the tasks need ports by number, or devices that amounts do not count.
    pub(super) is_exclusive: bool,
    /// Number of tasks for which room was searched.
    pub(super) wanted: u32,
    /// Number of those that it has room for, and that are not placed yet.
    pub(super) count: u32,
    /// The tasks that have to end.
    pub(super) awaited: Vec<TaskId>,
    pub(super) starts_at: Option<Timestamp>,
    /// Whether tasks were evicted for it.
    pub(super) has_victims: bool,
    /// Whether it also binds lines of its priority that come first later on. The share of a group falls as its runs end, so
    /// without this the group would take back the room that they leave.
    pub(super) is_firm: bool,
    /// Holds are numbered as they are made.
    pub(super) number: u64,
    pub(super) made_at: Timestamp,
}

impl QueueHold {
    /// Returns the highest priority that has to leave the room. A victim may have the priority of the holder, and any rank.
    pub(super) fn against(&self) -> Priority {
        if self.has_victims { Priority::DISPLACED_GANG } else { Priority::RUN }.at(self.priority.level())
    }

    /// Whether another line, with this priority and this hold, has to leave the room. `is_ahead`: whether it has its turn
    /// while that of the holder is still to come.
    pub(super) fn binds(&self, priority: Priority, own: Option<&Self>, is_ahead: bool) -> bool {
        let seniority = |hold: &Self| {
            (hold.against(), (!hold.has_victims).then_some(hold.priority), hold.is_firm, Reverse(hold.number))
        };
        if priority > self.against() {
            false
        } else if !self.is_firm && self.priority == priority {
            !is_ahead && own.is_none_or(|own| !own.is_firm)
        } else {
            own.is_none_or(|own| seniority(self) > seniority(own))
        }
    }

    /// Whether work that is gone by `end` may use the room meanwhile. Victims often stop long before their grace period is over.
    pub(super) fn allows_backfill(&self, end: Option<Timestamp>) -> bool {
        !self.has_victims && end.zip(self.starts_at).is_some_and(|(end, start)| end <= start)
    }

    /// Whether it still leads to places for `wanted` tasks, as far as that can be told without a search.
    pub(super) fn is_current(&self, state: &State, wanted: u32, now: Timestamp) -> bool {
        let takes_tasks = |agent: &AgentId| {
            state.agents.get(agent).is_some_and(|it| it.presence == Presence::NotLost && !it.is_cordoned())
        };
        let left = || self.awaited.iter().filter_map(|id| state.tasks.get(id));
        let goes_on = match self.has_victims {
            // `apply` may have refused the eviction.
            true => left().all(|task| task.goal != Goal::Running),
            false => now.millis_since(self.made_at) < HOLD_REVIEW_MILLIS,
        };
        self.wanted == wanted
            && goes_on
            && left().next().is_some()
            && self.held.iter().all(|(agent, _)| takes_tasks(agent))
    }

    /// Returns it as placement reads it.
    pub(super) fn reservations(&self) -> impl Iterator<Item = Reservation> {
        self.held.iter().map(|(agent, amounts)| Reservation {
            holder: self.holder.clone(),
            agent: agent.clone(),
            part: ReservedPart::Held { amounts: *amounts, is_exclusive: self.is_exclusive },
            against: self.against(),
        })
    }
}

/// Whether work that has waited for this long gives up its hold for now. The runs in its way may never end, and then others
/// would wait beside idle room for ever. The intervals double, so that a hold outlasts any run in the end.
pub(super) fn is_lapsed(waited_millis: u64) -> bool {
    let doublings = (waited_millis / FIRST_LAPSE_MILLIS).checked_ilog2();
    doublings.is_some_and(|count| waited_millis - (FIRST_LAPSE_MILLIS << count) < 2 * HOLD_REVIEW_MILLIS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_lapses_for_two_minutes_at_intervals_that_double() {
        let lapsed: Vec<u64> = (0..500).filter(|minutes| is_lapsed(minutes * 60_000)).collect();
        assert_eq!(lapsed, [60, 61, 120, 121, 240, 241, 480, 481]);
    }
}
