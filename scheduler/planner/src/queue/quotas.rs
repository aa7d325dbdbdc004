//! Keeps the work in a group within the maximum of its quota, and the room under that maximum for those who are next.
//!
//! As on agents, an app that has lost a task keeps its share for the next one, and the first in line holds what becomes free.
//! Neither keeps anything from other groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AppId, GroupId, Owner};
use mutants::Mutant;
use spec::primitives::resources::Resources;

use super::hold::{HOLD_REVIEW_MILLIS, QueueHold, is_lapsed};
use super::line::LineKey;
use super::pass::{QueuePass, QueueTurn, with_count};
use crate::placement::{Demand, OverMaximum, Priority};
use crate::preemption::take_up_to;

/// Time after which work is tried again that has left room to an app. No event says that a share is not kept any more.
const KEPT_RETRY_MILLIS: u64 = 5_000;

/// What the next tasks of apps need, if they keep it under the maxima of their groups.
pub(crate) type KeptShares = BTreeMap<AppId, Resources>;

/// The room under a maximum that is kept for a line.
#[derive(Clone, Debug)]
pub(super) struct QuotaHold {
    pub(super) line: Arc<LineKey>,
    needs: Resources,
    /// Whether another line has had to wait since it was made.
    pub(super) has_bound: bool,
}

/// What a pass has learned of the groups that are at their maxima.
#[derive(Default)]
pub(super) struct QuotaTurns {
    /// The results of [`state::State::held_by_services`].
    lasting: BTreeMap<(GroupId, i32), Resources>,
    /// The groups in which a line has asked for the hold. Later ones are behind it in the queue.
    contested: BTreeSet<GroupId>,
}

impl QueuePass<'_> {
    /// Returns how many tasks of a demand the maxima of its groups allow, and the maximum that keeps the others away.
    pub(super) fn allowed_by_quotas(
        &mut self,
        turn: &QueueTurn,
        demand: &Demand<'_>,
    ) -> (u32, Option<OverMaximum>) {
        let (state, mut allowed, mut reached) = (self.state, demand.count(), None);
        if state.quotas().is_empty() {
            return (allowed, reached);
        }
        let is_forgotten = mutants::is_enabled(Mutant::ForgetWaiting)
            && self.queue.lines.get(&turn.key).is_some_and(|line| line.is_over_maximum);
        let own = self.queue.view.holds.get(&turn.key).cloned();
        for (group, quota) in state.quotas_around(&turn.owner.path()) {
            let used = state.held_by(group).plus(&self.promised_in(group, turn, own.as_deref()));
            let room = if is_forgotten { Resources::default() } else { quota.allowed().minus(&used) };
            let mut left = room;
            let counts = demand
                .templates()
                .map(|(app, count)| take_up_to(count, &app.resources_with_volumes(), &mut left));
            let count: u32 = counts.sum();
            if count < allowed {
                allowed = if demand.needs_all { 0 } else { count };
                reached = Some(OverMaximum::of(group, &demand.resources(), &room, &quota.allowed()));
                if let Some(hold) = self.queue.quota_holds.get_mut(group) {
                    hold.has_bound |= hold.line != turn.key;
                }
                if self.kept_in(group, turn) != Resources::default() {
                    self.queue.retry_by(self.settings.options.now.plus_millis(KEPT_RETRY_MILLIS));
                }
            }
        }
        (allowed, reached)
    }

    /// Returns what counts towards the maximum of a group besides its tasks, for a line with its `own` hold on agents. What is held
    /// on agents for others counts, or they might be over the maximum when their room is free.
    pub(super) fn promised_in(
        &self,
        group: &GroupId,
        turn: &QueueTurn,
        own: Option<&QueueHold>,
    ) -> Resources {
        let on_agents = self.queue.view.holds.iter().filter(|(key, hold)| {
            group.contains(key.class.group.as_str()) && self.binds(key, hold, turn, own)
        });
        let in_quota = self.queue.quota_holds.get(group).filter(|hold| self.quota_hold_binds(hold, turn));
        let held = on_agents.map(|(_, hold)| hold.total).chain(in_quota.map(|hold| hold.needs));
        let added = self.added_in_quotas.get(group).copied().unwrap_or_default();
        held.fold(added.plus(&self.kept_in(group, turn)), |sum, held| sum.plus(&held))
    }

    /// Returns what the apps in a group keep from the line that has its turn. Apps of one priority that both keep a share do not
    /// wait for each other.
    fn kept_in(&self, group: &GroupId, turn: &QueueTurn) -> Resources {
        let kept = &self.settings.kept_shares;
        let keeps_own = matches!(&turn.owner, Owner::App(app) if kept.contains_key(app));
        let against = if keeps_own { Priority::RUN } else { Priority::SERVICE };
        let binds = |app: &AppId| {
            let level = self.state.app(app).map_or(0, |entry| entry.app.priority);
            group.contains(app.as_str()) && turn.key.class.priority <= against.at(level)
        };
        kept.iter().filter(|(app, _)| binds(app)).fold(Resources::default(), |sum, (_, kept)| sum.plus(kept))
    }

    /// Whether the line that has its turn has to leave the room. Holders of one priority do not wait for each other.
    fn quota_hold_binds(&self, hold: &QuotaHold, turn: &QueueTurn) -> bool {
        let (of_turn, of_hold) = (&turn.key.class, &hold.line.class);
        if of_turn.priority.level() != of_hold.priority.level() {
            return of_turn.priority < of_hold.priority;
        }
        let is_holder = self.queue.view.holds.contains_key(&turn.key)
            || self.queue.quota_holds.values().any(|other| other.line == turn.key);
        let takes_back = self.is_below_guarantee(&of_turn.group) && !self.is_below_guarantee(&of_hold.group);
        of_turn.priority.is_of_new_run() && !is_holder && !takes_back && !of_turn.overtakes(of_hold)
    }

    /// Holds room under the maximum of a group for the next place of a line, if it is the first there. Returns whether it would fit
    /// without the runs and the lower priorities in the group.
    pub(super) fn hold_in_quota(&mut self, turn: &QueueTurn, missing: &Demand<'_>, group: &GroupId) -> bool {
        let (state, now, priority) = (self.state, self.settings.options.now, turn.key.class.priority);
        let needs = match missing.needs_all {
            true => missing.resources(),
            false => Demand { tasks: &with_count(missing, 1), ..*missing }.resources(),
        };
        let mut lasting = |group: &GroupId, level| {
            let known = self.quotas.lasting.entry((group.clone(), level));
            *known.or_insert_with(|| state.held_by_services(group, level))
        };
        let may_fit = (state.quotas_around(&turn.owner.path()))
            .all(|(group, quota)| needs.fits(&quota.allowed().minus(&lasting(group, priority.level()))));
        // Only runs end by themselves. The room of evicted services is kept by the hold on their agents.
        let may_get_room =
            self.added_in_quotas.contains_key(group) || !state.held_by(group).fits(&lasting(group, i32::MIN));
        if may_fit {
            self.queue.retry_by(now.plus_millis(HOLD_REVIEW_MILLIS));
        }
        if !may_fit || !may_get_room || is_lapsed(now.millis_since(turn.since)) {
            self.queue.end_quota_hold(&turn.key);
            return may_fit;
        }
        let is_first = self.quotas.contested.insert(group.clone());
        let before = self.queue.quota_holds.get(group);
        if before.map_or(is_first, |hold| hold.line == turn.key || hold.line.class.priority < priority) {
            let has_bound = before.is_some_and(|hold| hold.has_bound);
            self.queue
                .quota_holds
                .insert(group.clone(), QuotaHold { line: turn.key.clone(), needs, has_bound });
        } else if before.is_none() {
            // The hold has ended in this pass, and the next one gives it to the first in line.
            self.queue.retry_soon();
        }
        true
    }
}
