//! What waits for a place, and which lines are due for a turn. All of it is in the leader's memory: a new leader fills the
//! queue from the state, and makes the holds anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{GroupId, Owner};
use base::time::Timestamp;
use spec::primitives::resources::Resources;
use state::{Event, State};

use super::line::{LineClass, LineKey, LineShape, QueueLine, QueueMember};
use super::priorities::{KnownPriorities, PrioritySource};
use super::quotas::QuotaHold;
use super::view::QueueView;
use crate::placement::Priority;

/// Number of lines up to which the queue counts as short.
const SHORT_LINES_MAX: usize = 16;

/// An app or a run that joins the queue.
pub(crate) struct QueueArrival {
    pub(crate) owner: Owner,
    pub(crate) shape: LineShape,
    /// Its rank among work of the same priority.
    pub(crate) rank: Priority,
    pub(crate) is_best_effort: bool,
    pub(crate) since: Timestamp,
    /// Number of its tasks that wait.
    pub(crate) count: u32,
    /// What they need together. A line of its own learns that in its turn.
    pub(crate) needs: Resources,
}

/// The apps and runs that wait for a place.
///
/// A line that has found no place is not due again until the next **sweep**, which gives every line of runs a turn. The lines of
/// apps are due when the control loop has a demand for them.
#[derive(Clone, Debug, Default)]
pub struct PlacementQueue {
    pub(super) view: QueueView,
    pub(super) lines: BTreeMap<Arc<LineKey>, QueueLine>,
    /// The lines that are due, the oldest first.
    pub(super) due: BTreeMap<LineClass, BTreeSet<(Timestamp, Arc<LineKey>)>>,
    /// The lines that are due when their pause is over.
    paused: BTreeSet<(Timestamp, Arc<LineKey>)>,
    pub(super) priorities: KnownPriorities,
    /// Whether any member may belong to another class now.
    is_regrouping: bool,
    /// When everything has to be tried again although no task has ended.
    retry_at: Option<Timestamp>,
    wants_sweep: bool,
    /// Whether the last pass has left a sweep unfinished. The next one waits, or the last lines might never have a turn.
    pub(super) is_cut_short: bool,
    /// Whether the lines that are due wait for the next sweep.
    pub(super) awaits_sweep: bool,
    /// The priorities at which a line has got a hold, or has wanted one, since the sweep began.
    pub(super) served_priorities: BTreeSet<Priority>,
    /// The highest priority of a line that had to do without a hold since the sweep began. The next hold is left to it.
    pub(super) denied_priority: Option<Priority>,
    /// Agents for a hold without victims are not searched before this time.
    pub(super) holds_at: Timestamp,
    pub(super) holds_count: u64,
    /// By group: the room under its maximum that is kept for the first in line.
    pub(super) quota_holds: BTreeMap<GroupId, QuotaHold>,
}

impl PlacementQueue {
    /// Returns what waits.
    pub fn view(&self) -> QueueView {
        self.view.clone()
    }

    /// Whether an app or a run is in the queue.
    pub(crate) fn contains(&self, owner: &Owner) -> bool {
        self.view.entries.contains_key(owner)
    }

    /// Whether so little waits that a sweep costs next to nothing.
    pub(crate) fn is_short(&self) -> bool {
        self.lines.len() <= SHORT_LINES_MAX
    }

    pub(crate) fn has_runs(&self) -> bool {
        matches!(self.view.entries.get_max(), Some((Owner::Run(_), _)))
    }

    pub(crate) fn has_waiting_best_effort(&self) -> bool {
        self.lines.last_key_value().is_some_and(|(key, _)| key.class.is_best_effort)
    }

    /// Adds an app or a run, or updates it. Its line is due.
    pub(crate) fn join(&mut self, state: &State, arrival: QueueArrival) {
        let QueueArrival { owner, shape, rank, is_best_effort, since, count, needs } = arrival;
        let priority = rank.at(state.priority_of_owner(&owner));
        let class = LineClass {
            is_best_effort,
            priority,
            queue_priority: match &owner {
                Owner::Run(run) => state.runs.get(&**run).map_or(0, |run| run.job.queue_priority),
                Owner::App(_) => 0,
            },
            group: state.share_group_of(&owner),
            submitter: state.submitter_of(&owner).cloned(),
        };
        let key = LineKey { class, shape };
        let key =
            self.lines.get_key_value(&key).map(|(known, _)| known.clone()).unwrap_or_else(|| key.into());
        if self.view.entries.get(&owner).is_none_or(|entry| entry.line != key) {
            self.leave(&owner);
            let line = self.lines.entry(key.clone()).or_default();
            line.members.insert((since, owner.clone()));
            line.unexplained.insert(owner.clone());
            self.view.entries.insert(owner, QueueMember { line: key.clone(), since, count, needs });
        }
        self.mark_due(&key);
    }

    /// Removes an app or a run, if it is in the queue.
    pub(crate) fn leave(&mut self, owner: &Owner) {
        // A removal copies what the published view shares, even if it finds nothing.
        if !self.contains(owner) {
            return;
        }
        let Some(QueueMember { line: key, since, .. }) = self.view.entries.remove(owner) else { return };
        let Some(line) = self.lines.get_mut(&key) else { return };
        line.members.remove(&(since, owner.clone()));
        line.unexplained.remove(owner);
        if line.members.is_empty() {
            self.unmark(&key);
            self.lines.remove(&key);
            self.view.out_of_line.remove(&key);
            self.end_hold(&key);
            self.end_quota_hold(&key);
        }
    }

    /// Ends the hold of a line, if it has one. Others may fit then.
    pub(super) fn end_hold(&mut self, key: &Arc<LineKey>) {
        if self.view.holds.remove(key).is_some() {
            self.retry_soon();
        }
    }

    /// Ends what a line holds under a maximum, if anything.
    pub(super) fn end_quota_hold(&mut self, key: &LineKey) {
        let ended = self.quota_holds.extract_if(.., |_, hold| *hold.line == *key);
        if ended.filter(|(_, hold)| hold.has_bound).count() > 0 {
            self.retry_soon();
        }
    }

    pub(crate) fn on_event(&mut self, event: &Event) {
        self.priorities.on_event(event);
        match event {
            Event::RunEnded { run } => self.leave(&run.info.id.clone().into()),
            Event::QuotaChanged { group } => {
                self.quota_holds.remove(group);
                self.is_regrouping = true;
            }
            Event::AgentLost { .. } if !self.view.holds.is_empty() => self.retry_soon(),
            _ => {}
        }
    }

    /// Reads priorities and groups anew, because events were missed. The holds stay.
    pub(crate) fn on_missed(&mut self, state: &State) {
        (self.priorities, self.is_regrouping) = (KnownPriorities::of(state), true);
    }

    /// Follows changes of priorities and quotas. Returns whether everything that waits has to be tried again.
    pub(crate) fn update(&mut self, state: &State, now: Timestamp) -> bool {
        let changed = self.priorities.update(state);
        let is_regrouping = std::mem::take(&mut self.is_regrouping);
        let mut owners: Vec<Owner> = Vec::new();
        if is_regrouping {
            owners.extend(self.view.entries.keys().cloned());
        }
        for source in &changed {
            match source {
                PrioritySource::App(app) => owners.push(app.clone().into()),
                PrioritySource::Run(run) => owners.push(run.clone().into()),
                PrioritySource::Job(job) => {
                    owners.extend(state.runs_of(job).map(|run| Owner::from(run.info.id.clone())));
                }
            }
        }
        owners.into_iter().for_each(|owner| self.regroup(state, owner));
        let is_due = self.retry_at.take_if(|at| *at <= now).is_some();
        (is_due || is_regrouping || !changed.is_empty()) && !self.lines.is_empty()
    }

    /// Moves a member to another line if its priority or its share group has changed.
    fn regroup(&mut self, state: &State, owner: Owner) {
        let Some(QueueMember { line, since, count, needs }) = self.view.entries.get(&owner).cloned() else {
            return;
        };
        let exists = match &owner {
            Owner::App(app) => state.apps.contains_key(app),
            Owner::Run(run) => state.runs.contains_key(&**run),
        };
        let LineClass { is_best_effort, priority: rank, ref group, .. } = line.class;
        if !exists {
            self.leave(&owner);
        } else if rank.level() != state.priority_of_owner(&owner) || *group != state.share_group_of(&owner) {
            let shape = line.shape.clone();
            self.join(state, QueueArrival { owner, shape, rank, is_best_effort, since, count, needs });
        }
    }

    /// Asks for a sweep, because an agent may take tasks now. Holders do not wait for the end of the last one.
    pub(crate) fn retry(&mut self, now: Timestamp) {
        self.wants_sweep = true;
        let holders: Vec<_> = self.view.holds.keys().cloned().collect();
        self.retry_lines(holders, now);
    }

    /// Gives best-effort runs a turn, because an agent has more room for them.
    pub(crate) fn retry_best_effort(&mut self, now: Timestamp) {
        let keys = self.lines.keys().rev().take_while(|key| key.class.is_best_effort).cloned().collect();
        self.retry_lines(keys, now);
    }

    fn retry_lines(&mut self, keys: Vec<Arc<LineKey>>, now: Timestamp) {
        for key in keys.into_iter().filter(|key| !key.class.is_of_apps()) {
            match self.lines.get(&key).map(|line| line.paused_until).filter(|until| *until > now) {
                Some(until) => drop(self.paused.insert((until, key))),
                None => self.mark_due(&key),
            }
        }
    }

    /// Marks the lines that have a turn in the pass that begins.
    pub(super) fn begin_pass(&mut self, now: Timestamp) {
        while self.paused.first().is_some_and(|(until, _)| *until <= now) {
            self.paused.pop_first().into_iter().for_each(|(_, key)| self.mark_due(&key));
        }
        if self.wants_sweep && !self.is_cut_short {
            (self.wants_sweep, self.denied_priority) = (false, None);
            self.served_priorities.clear();
            self.retry_lines(self.lines.keys().cloned().collect(), now);
        }
    }

    /// Returns the time of the next pass that the queue needs.
    pub(crate) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        let has_turns = self.wants_sweep || !self.due.is_empty() && !self.awaits_sweep;
        let paused = self.paused.first().map(|(until, _)| *until);
        let retry = self.retry_at.filter(|_| !self.lines.is_empty()).map(|at| at.max(now));
        [has_turns.then_some(now), paused, retry].into_iter().flatten().min()
    }

    /// Has everything tried again at this time, or earlier. A line that needs a later time asks for it again in its turn.
    pub(super) fn retry_by(&mut self, at: Timestamp) {
        self.retry_at = Some(self.retry_at.map_or(at, |before| before.min(at)));
    }

    pub(super) fn retry_soon(&mut self) {
        self.retry_by(Timestamp::default());
    }

    pub(super) fn mark_due(&mut self, key: &Arc<LineKey>) {
        let Some(line) = self.lines.get_mut(key) else { return };
        let Some(&(since, _)) = line.members.first() else { return };
        if line.due_as != Some(since) {
            let due = self.due.entry(key.class.clone()).or_default();
            if let Some(before) = line.due_as.replace(since) {
                due.remove(&(before, key.clone()));
            }
            due.insert((since, key.clone()));
        }
    }

    pub(super) fn unmark(&mut self, key: &Arc<LineKey>) {
        let since = self.lines.get_mut(key).and_then(|line| line.due_as.take());
        if let Some((since, due)) = since.zip(self.due.get_mut(&key.class)) {
            due.remove(&(since, key.clone()));
            if due.is_empty() {
                self.due.remove(&key.class);
            }
        }
    }
}
