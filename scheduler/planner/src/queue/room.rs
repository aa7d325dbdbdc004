//! Finds victims or a hold for a line that does not fit. A search reads every task, so searches are rationed by the size of the
//! cluster, and a line that has to wait for one has itself tried again.

use std::sync::Arc;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use state::Command;

use super::backfill::{HoldState, SearchBudget, Standing, Transition};
use super::hold::{HOLD_REVIEW_MILLIS, QueueHold, is_lapsed};
use super::pass::{QueuePass, QueueTurn, with_count};
use crate::placement::{Demand, DemandKind, PlacementReason, ReservedPart, needs_named};
use crate::preemption::{Room, Victims, is_within, may_evict_at};

/// Time after which a run without a limit is not expected to end soon. Only the first in line keeps room idle beside it.
const LASTING_RUN_MILLIS: u64 = 60 * 60 * 1000;
/// Maximum number of runs of a line for which one search looks for victims.
const EVICTING_RUNS_MAX: usize = 1_000;
/// Number of tasks and agents that the searches of one pass may read together, if there are more than two.
const ITEMS_READ_MAX: usize = 400_000;
/// Number of tasks and agents for which a search is followed by a millisecond without one.
const ITEMS_PER_PAUSE_MILLI: usize = 50;
/// Maximum number of these pauses after a search that has found nothing. Other lines have their searches meanwhile.
const PAUSES_MAX: usize = 30;
/// Time after which victims are searched again although no task has ended: a group may have grown beyond its guarantee.
const VICTIMS_RETRY_MILLIS: u64 = 10_000;
/// Time after which a line is tried again whose eviction `apply` may have refused.
const CONFIRM_MILLIS: u64 = 1_000;
/// Time after which best-effort runs are tried again. No event says that an agent takes them again after an eviction.
const BEST_EFFORT_RETRY_MILLIS: u64 = 30_000;

impl QueuePass<'_> {
    /// Evicts or holds for the tasks that the first member of a line misses. Returns what it waits for if there are victims.
    pub(super) fn find_room(&mut self, turn: &QueueTurn, missing: &Demand<'_>) -> Option<PlacementReason> {
        let now = self.settings.options.now;
        if turn.key.class.is_best_effort {
            self.queue.retry_by(now.plus_millis(BEST_EFFORT_RETRY_MILLIS));
            return None;
        }
        let searches_at = self.queue.lines.get(&turn.key)?.searches_at;
        let searches_before = self.searches_count;
        if !self.evict_for_line(turn, missing) {
            // A search for victims has read the tasks already, so a second search is cheap.
            let has_searched = self.searches_count > searches_before;
            let budget = if now < searches_at {
                SearchBudget::BackoffUntil(searches_at)
            } else if has_searched || now >= self.queue.holds_at && self.has_searches_left() {
                SearchBudget::Available
            } else {
                SearchBudget::ExhaustedUntil(self.queue.holds_at)
            };
            self.review_hold(turn, missing, budget);
        }
        self.awaited_victims(turn)
    }

    /// The same for tasks that are over the maximum of `group`. Unless there are victims it holds nothing on agents, so that other
    /// groups can use them.
    pub(super) fn find_room_in_quota(
        &mut self,
        turn: &QueueTurn,
        missing: &Demand<'_>,
        group: &GroupId,
    ) -> Option<PlacementReason> {
        if turn.key.class.is_best_effort {
            return None;
        }
        // A guarantee is also taken back from services of the same priority.
        let may_fit =
            self.hold_in_quota(turn, missing, group) || self.is_below_guarantee(&turn.key.class.group);
        if !may_fit || mutants::is_enabled(Mutant::NeverEvictInQuota) || !self.evict_for_line(turn, missing) {
            self.end_hold(&turn.key);
        }
        self.awaited_victims(turn)
    }

    /// Calls [`Self::evict`] for the missing tasks of the first member of a line, and for those that are alike.
    fn evict_for_line(&mut self, turn: &QueueTurn, missing: &Demand<'_>) -> bool {
        let Some(line) = self.queue.lines.get(&turn.key) else { return false };
        let members = self.unplaced_indexes(turn, missing).max(line.members.len());
        let (searches_at, members) = (line.searches_at, members.min(EVICTING_RUNS_MAX) as u32);
        let tasks =
            with_count(missing, if missing.kind == DemandKind::Run { members } else { missing.count() });
        self.evict(turn, &Demand { tasks: &tasks, ..*missing }, searches_at)
    }

    /// Has the hold of a line reviewed in time. Returns what the line waits for if there are victims.
    fn awaited_victims(&mut self, turn: &QueueTurn) -> Option<PlacementReason> {
        let now = self.settings.options.now;
        let hold = self.queue.view.holds.get(&turn.key)?.clone();
        self.queue.retry_by(now.plus_millis(HOLD_REVIEW_MILLIS));
        if !hold.has_victims {
            self.queue.served_priorities.insert(hold.priority);
            return None;
        }
        let left = hold.awaited.iter().filter(|task| self.state.tasks.contains_key(*task)).count();
        (left > 0).then_some(PlacementReason::AwaitsVictims(left))
    }

    /// Returns how many more indexes an array may start after the places of this pass; 0 for other work.
    fn unplaced_indexes(&self, turn: &QueueTurn, missing: &Demand<'_>) -> usize {
        let Owner::Run(id) = &turn.owner else { return 0 };
        let Some(array) = self.state.runs.get(&**id).and_then(|run| run.info.array.as_ref()) else {
            return 0;
        };
        let is_own = |app: &Arc<App>| missing.tasks.iter().any(|tasks| Arc::ptr_eq(&tasks.app, app));
        let placed = self.placed.iter().filter(|(app, ..)| is_own(app)).count();
        (array.startable(self.settings.options.now) as usize).saturating_sub(placed)
    }

    /// Evicts for a line if it may, and gains by it. Returns whether it has a hold that needs nothing more for now.
    fn evict(&mut self, turn: &QueueTurn, demand: &Demand<'_>, searches_at: Timestamp) -> bool {
        let (state, now) = (self.state, self.settings.options.now);
        let own = self.queue.view.holds.get(&turn.key).filter(|hold| hold.has_victims);
        let has_victims = own.is_some();
        if own.is_some_and(|hold| hold.is_current(state, demand.count(), now)) {
            return true;
        }
        if !self.may_evict(turn) || mutants::is_enabled(Mutant::NeverEvict) {
            return false;
        }
        let at = may_evict_at(state, &turn.owner).unwrap_or_default().max(self.settings.evicts_from);
        if now < at.max(searches_at) || !self.has_searches_left() {
            self.queue.retry_by(at.max(searches_at));
            return has_victims;
        }
        self.begin_search(turn, None);
        let room = self.search.by_evicting(&turn.owner, demand).filter(|room| !room.awaited.is_empty());
        let is_evicted = |id| state.tasks.get(id).is_some_and(|task| task.evicted.is_some());
        let has_victims = room
            .as_ref()
            .is_some_and(|room| !room.evictions.is_empty() || room.awaited.iter().any(is_evicted));
        if !has_victims {
            self.pause_searches(turn);
        }
        self.queue.retry_by(now.plus_millis(if has_victims { CONFIRM_MILLIS } else { VICTIMS_RETRY_MILLIS }));
        let is_over_maximum = self.queue.lines.get(&turn.key).is_some_and(|line| line.is_over_maximum);
        let Some(mut room) = room.filter(|_| has_victims || !is_over_maximum) else { return false };
        let command = |Victims { tasks, cause }| Command::Evict { tasks, by: turn.owner.clone(), cause };
        self.evictions.extend(std::mem::take(&mut room.evictions).into_iter().map(command));
        self.set_hold(turn, demand, room, has_victims);
        true
    }

    /// Whether there may be work that a line can evict. It takes constant time, but for the first call with a guarantee.
    fn may_evict(&self, turn: &QueueTurn) -> bool {
        let (state, class) = (self.state, &turn.key.class);
        let added = self.added_shares.get(&class.group).copied().unwrap_or_default();
        let has_borrowers =
            || state.shares().iter().any(|(group, share)| !is_within(share, &state.guarantee_of(group)));
        class.priority.level() > self.queue.priorities.lowest()
            || !state.guarantee_of(&class.group).fits(&state.share_of(&class.group).plus(&added))
                && *self.has_borrowers.get_or_init(has_borrowers)
    }

    /// Expires the hold of a line that cannot preempt, or carries out its next transition.
    fn review_hold(&mut self, turn: &QueueTurn, demand: &Demand<'_>, budget: SearchBudget) {
        let (state, now, priority) = (self.state, self.settings.options.now, turn.key.class.priority);
        let own = self.queue.view.holds.get(&turn.key).cloned();
        // Only runs end by themselves, and only they would take what is held.
        if state.runs.is_empty() {
            return self.end_hold(&turn.key);
        }
        let has_estimate = own.as_ref().is_some_and(|own| own.starts_at > Some(now));
        if is_lapsed(now.millis_since(turn.since)) && !has_estimate {
            self.queue.retry_by(now.plus_millis(HOLD_REVIEW_MILLIS));
            return self.end_hold(&turn.key);
        }
        let standing = Standing {
            holds_ahead: self.other_holds(turn).filter(|hold| hold.priority >= priority).count(),
            is_behind_denied: self.queue.denied_priority >= Some(priority),
            is_first: self.is_first(turn),
            is_current: own
                .as_ref()
                .is_some_and(|own| own.holder == turn.owner && own.is_current(state, demand.count(), now)),
            budget,
        };
        match HoldState::of(own.as_deref()).next(&standing) {
            Transition::Keep => {}
            Transition::Promote => {
                if let Some(own) = self.queue.view.holds.get_mut(&turn.key) {
                    Arc::make_mut(own).is_firm = true;
                }
            }
            Transition::Deny => {
                self.deny_hold(turn);
                self.end_hold(&turn.key);
            }
            Transition::Retry(at) => self.queue.retry_by(at),
            Transition::Defer(at) => {
                self.deny_hold(turn);
                self.queue.retry_by(at);
            }
            Transition::Search { is_firm } => self.search_hold(turn, demand, own.as_deref(), is_firm),
        }
    }

    /// Reserves the capacity that is free soonest.
    fn search_hold(&mut self, turn: &QueueTurn, demand: &Demand<'_>, own: Option<&QueueHold>, is_firm: bool) {
        self.has_searched_hold = true;
        self.begin_search(turn, own.filter(|own| !own.has_victims));
        match self.search.by_waiting(&turn.owner, demand).filter(|room| !room.awaited.is_empty()) {
            Some(room) if !is_firm && self.awaits_lasting_run(&room) => {
                self.deny_hold(turn);
                self.end_hold(&turn.key);
            }
            Some(room) => self.set_hold(turn, demand, room, false),
            None => {
                self.pause_searches(turn);
                self.end_hold(&turn.key);
                // The search does not know that the runs placed in this pass will end.
                if self.placed.iter().any(|(.., is_of_app)| !is_of_app) {
                    self.queue.retry_soon();
                }
            }
        }
    }

    /// Whether nothing tells when room will be free, and a run in its way has lasted for long.
    fn awaits_lasting_run(&self, room: &Room) -> bool {
        let now = self.settings.options.now;
        let mut runs =
            room.awaited.iter().filter(|id| id.run().is_some()).filter_map(|id| self.state.tasks.get(id));
        room.starts_at.is_none() && runs.any(|task| now.millis_since(task.staged_at) > LASTING_RUN_MILLIS)
    }

    /// Returns the holds without victims of other lines.
    fn other_holds(&self, turn: &QueueTurn) -> impl Iterator<Item = &QueueHold> {
        let others =
            self.queue.view.holds.iter().filter(move |(key, hold)| !hold.has_victims && **key != turn.key);
        others.map(|(_, hold)| &**hold)
    }

    /// Whether a line is the first of its priority that waits for runs to end.
    fn is_first(&self, turn: &QueueTurn) -> bool {
        let priority = turn.key.class.priority;
        !self.queue.served_priorities.contains(&priority)
            && !self.other_holds(turn).any(|hold| hold.is_firm && hold.priority == priority)
    }

    fn deny_hold(&mut self, turn: &QueueTurn) {
        let priority = turn.key.class.priority;
        self.queue.denied_priority = self.queue.denied_priority.max(Some(priority));
        self.queue.served_priorities.insert(priority);
    }

    /// Replaces a line's hold.
    fn set_hold(&mut self, turn: &QueueTurn, demand: &Demand<'_>, room: Room, has_victims: bool) {
        let before = self.queue.view.holds.get(&turn.key).cloned();
        if let Some(before) = &before {
            self.planner.release_hold(&before.holder);
            if before.held != room.held || before.has_victims != has_victims {
                self.queue.retry_soon();
            }
        }
        let before = before.filter(|before| !before.has_victims && !has_victims);
        self.queue.holds_count += 1;
        let hold = QueueHold {
            holder: turn.owner.clone(),
            priority: turn.key.class.priority,
            total: Demand { tasks: &with_count(demand, room.count), ..*demand }.resources(),
            held: room.held,
            is_exclusive: demand
                .templates()
                .any(|(app, _)| needs_named(&demand.requirements_of(self.state, app))),
            wanted: demand.count(),
            count: room.count,
            awaited: room.awaited,
            starts_at: room.starts_at,
            has_victims,
            is_firm: has_victims
                || before.as_ref().is_some_and(|before| before.is_firm)
                || self.is_first(turn),
            number: before.map_or(self.queue.holds_count, |before| before.number),
            made_at: self.settings.options.now,
        };
        hold.reservations().for_each(|reservation| self.planner.reserve(reservation));
        self.queue.view.holds.insert(turn.key.clone(), Arc::new(hold));
    }

    /// Tells the search what is not in the state: the places of this pass, and what a line with its `own` hold has to leave.
    fn begin_search(&mut self, turn: &QueueTurn, own: Option<&QueueHold>) {
        self.searches_count += 1;
        self.search.forget_claims();
        for (app, placement, _) in &self.placed {
            self.search.add_placement(app, placement);
        }
        let holds = self.queue.view.holds.iter().filter(|(key, hold)| self.binds(key, hold, turn, own));
        let held: Vec<_> = holds.flat_map(|(_, hold)| hold.reservations()).collect();
        // What was kept for an app is released in its turn.
        let kept = self.settings.kept.iter().filter(|kept| {
            turn.key.class.priority <= kept.against
                && self.planner.keeps_resources_for(&kept.holder, &kept.agent)
        });
        for reservation in held.iter().chain(kept) {
            if let ReservedPart::Amounts(amounts) | ReservedPart::Held { amounts, .. } = reservation.part {
                self.search.add_hold(&reservation.holder, &reservation.agent, amounts);
            }
        }
        for (group, _) in self.state.quotas_around(&turn.owner.path()) {
            let promised = self.promised_in(group, turn, own);
            self.search.set_promised(group, promised);
        }
    }

    fn items_count(&self) -> usize {
        self.state.tasks.len() + self.state.agents.len() + 1
    }

    fn has_searches_left(&self) -> bool {
        self.searches_count < (ITEMS_READ_MAX / self.items_count()).max(2)
    }

    /// Returns the time for which searches pause so that they take a small part of the leader's time.
    pub(super) fn search_pause_millis(&self) -> u64 {
        (self.items_count() / ITEMS_PER_PAUSE_MILLI) as u64
    }

    fn pause_searches(&mut self, turn: &QueueTurn) {
        let millis = self.search_pause_millis() * self.queue.lines.len().min(PAUSES_MAX) as u64;
        if let Some(line) = self.queue.lines.get_mut(&turn.key) {
            line.searches_at = self.settings.options.now.plus_millis(millis);
        }
    }
}
