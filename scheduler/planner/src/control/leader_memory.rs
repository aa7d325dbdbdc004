//! What the leader remembers from pass to pass of the control loop. The replicated state does not have it, so a new leader starts
//! without it.

use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use imbl::OrdMap;
use state::agent_condition::AgentConditions;
use state::{AppliedEntry, Event, Presence, State};

use super::apps::app_view::ClockJumps;
use super::apps::successors::Successors;
use super::jobs::runs::RunQueue;
use super::machines::failed_agents::FailedAgents;
use super::tasks::lost_places::LostPlaces;
use super::traffic::ingress_backends::IngressBackends;
use super::traffic::kill_delay::CachedNames;
use super::work_queue::WorkQueue;
use crate::bad_releases::{IngressReports, VisitorTrials};
use crate::placement::{AgentIndex, FailedAgent, QueueReport, Reservation, TaskDemand};
use crate::queue::{PlacementQueue, TurnResult};

/// What the leader remembers, and the apps, jobs and runs that it has to examine.
#[derive(Clone, Debug, Default)]
pub struct LeaderMemory {
    /// The apps to examine.
    pub(super) queue: WorkQueue,
    /// The jobs and runs to examine.
    pub runs: RunQueue,
    /// The apps and runs that wait for a place.
    pub waiting: PlacementQueue,
    /// The reasons why tasks wait, by app.
    queue_reports: OrdMap<AppId, Arc<QueueReport>>,
    /// The last jumps of the leader's clock.
    pub clock_jumps: ClockJumps,
    /// When the first pass of the leadership term began.
    term_began: Option<Timestamp>,
    /// When an agent first answered after a time in which none did; `None` while none does.
    answered_since: Option<Timestamp>,
    /// What keeps new tasks away from agents.
    pub(super) conditions: Arc<AgentConditions>,
    /// The backends that ingresses use.
    pub ingress: Arc<IngressBackends>,
    /// What the visitors of changed apps get.
    pub visitors: VisitorTrials,
    /// What name servers have said of the apps whose tasks have lately left their names.
    pub(super) cached_names: OrdMap<AppId, CachedNames>,
    /// The agents on which tasks have failed recently.
    failed_agents: FailedAgents,
    /// The ports by number and the resources that apps have lost for the moment.
    pub(super) lost_places: LostPlaces,
    /// The successors that old tasks wait for.
    pub successors: Successors,
    /// The agents as placement reads them, kept from plan to plan.
    pub(super) index: AgentIndex,
}

impl LeaderMemory {
    /// Returns the queue reports: the reasons why tasks wait, by app. Old tasks may wait too, for their successors.
    pub fn queue_reports(&self) -> OrdMap<AppId, Arc<QueueReport>> {
        let mut reports = self.queue_reports.clone();
        for (app, pre_pull) in self.successors.waits() {
            let report = reports.get(app).map(|report| QueueReport::clone(report));
            let report = report.unwrap_or_else(|| QueueReport::new(pre_pull.since));
            reports.insert(app.clone(), Arc::new(QueueReport { pre_pull: Some(pre_pull), ..report }));
        }
        reports
    }

    /// Marks the apps, jobs and runs that an applied entry has changed as dirty, and remembers where tasks have ended.
    pub fn on_applied(&mut self, applied: &AppliedEntry) {
        for event in &applied.events {
            self.queue.on_event(event);
            // The tasks of an array may take milliseconds, and their places would be empty most of the time.
            if matches!(event, Event::RunChanged { run } if run.info.array.is_some())
                && self.waiting.is_short()
            {
                self.queue.skip_pause();
            }
            self.runs.on_event(event);
            self.waiting.on_event(event);
            self.failed_agents.on_event(event, applied.at);
            self.index.reclamation.on_event(event, applied.at);
            self.lost_places.on_event(event, applied.at);
        }
    }

    /// Counts what ingresses have reported since the last call, and marks the apps dirty whose new tasks have failed by that.
    pub fn on_ingress_reports(&mut self, state: &State, reports: &IngressReports, now: Timestamp) {
        for app in self.visitors.observe(state, &self.conditions, reports, now) {
            self.queue.mark_dirty(&app);
        }
    }

    /// Marks every app, job and run dirty, after an election or when an applied entry was missed.
    pub fn mark_all_dirty(&mut self, state: &State) {
        self.queue = WorkQueue::all(state);
        // Includes apps that no longer exist: their successors are then forgotten.
        self.successors.by_app().keys().for_each(|app| self.queue.mark_dirty(app));
        self.runs.mark_all_dirty(state);
        self.waiting.on_missed(state);
        self.lost_places.add_known(state);
        let reports = std::mem::take(&mut self.queue_reports);
        self.queue_reports = reports.into_iter().filter(|(app, _)| state.apps.contains_key(app)).collect();
    }

    /// Replaces what keeps new tasks away from agents. Returns whether it has changed.
    pub fn set_conditions(&mut self, conditions: &Arc<AgentConditions>) -> bool {
        let has_changed = *self.conditions != **conditions;
        if has_changed {
            self.queue.on_conditions(&self.conditions, conditions);
            self.conditions = conditions.clone();
        }
        has_changed
    }

    /// Records for how long clients may have cached the tasks that have left the names of apps. Forgets apps whose tasks have ended.
    pub fn set_cached_names(&mut self, state: &State, found: Vec<(AppId, CachedNames)>) {
        let is_awaited = |app: &AppId| state.unsettled_tasks(app).iter().any(|task| task.kill_delayed);
        let before = std::mem::take(&mut self.cached_names);
        self.cached_names = before.into_iter().filter(|(app, _)| is_awaited(app)).collect();

        for (app, names) in found {
            self.queue.mark_dirty(&app);
            self.cached_names.insert(app, names);
        }
    }

    /// Returns when the leadership term began, which is `now` at its first pass.
    pub(super) fn term_began(&mut self, now: Timestamp) -> Timestamp {
        *self.term_began.get_or_insert(now)
    }

    /// Returns since when there has always been an agent that answers. After an election, and after the leader was cut off,
    /// the agents come back one after the other from then on.
    pub(super) fn answered_since(&mut self, state: &State, now: Timestamp) -> Timestamp {
        let answers = |agent: &AgentId| {
            self.conditions.get(agent).is_none_or(|condition| !condition.is_silent_or_disconnected())
        };
        let mut agents = state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
        if agents.any(|agent| answers(&agent.id)) {
            return *self.answered_since.get_or_insert(now);
        }
        self.answered_since = None;
        now
    }

    /// Marks apps to be examined whose timers have expired, and all apps and runs that wait for an agent if one may take their
    /// tasks now.
    pub(super) fn mark_due(&mut self, state: &State, now: Timestamp) {
        self.queue.has_queue_changed |= self.waiting.update(state, now);
        if self.queue.mark_due(now) {
            self.queue.retry(self.successors.unblock());
            self.waiting.retry(now);
        }
    }

    /// Returns the time of the next pass if nothing is applied before.
    pub(super) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        let are_others_blocked = self.waiting.has_runs() || self.successors.has_blocked();
        let of_apps = self.queue.next_due(now, are_others_blocked);
        [of_apps, self.runs.next_due(), self.waiting.next_due(now)].into_iter().flatten().min()
    }

    /// Whether the pass has as many apps for which others free resources, or agents are chosen in advance, as one call of
    /// placement may have.
    pub(super) fn is_full(&self) -> bool {
        self.successors.is_full() || self.queue.is_full()
    }

    /// Returns the resources that are kept for the next tasks of certain apps: of apps that are restarted, and of apps whose
    /// tasks leave drained agents.
    pub(super) fn kept_resources(&mut self, state: &State, now: Timestamp) -> Vec<Reservation> {
        let mut kept = self.lost_places.kept_resources(state, now);
        kept.append(&mut self.successors.kept_resources(state, now));
        kept
    }

    /// Returns the agents on which tasks of the demanded apps have failed recently, by app.
    pub fn failed_agents(
        &self,
        state: &State,
        demands: &[TaskDemand],
        now: Timestamp,
    ) -> Vec<(AppId, Vec<FailedAgent>)> {
        let failed = |demand: &TaskDemand| {
            let agents = self.failed_agents.of(state, state.app(&demand.app.id)?, now);
            (!agents.is_empty()).then(|| (demand.app.id.clone(), agents))
        };
        demands.iter().filter_map(failed).collect()
    }

    /// Begins the queue report of an app whose tasks wait. `since` returns the time since which they wait.
    pub(super) fn begin_wait(&mut self, app: &AppId, now: Timestamp, since: impl FnOnce() -> Timestamp) {
        if !self.queue_reports.contains_key(app) {
            let report = QueueReport { since: since(), ..QueueReport::new(now) };
            self.queue_reports.insert(app.clone(), Arc::new(report));
        }
    }

    /// Ends the queue report of an app of which no task waits, and unblocks the app.
    pub(super) fn end_wait(&mut self, app: &AppId) {
        self.queue_reports.remove(app);
        self.queue.unblock(app);
        self.waiting.leave(&app.clone().into());
    }

    /// Returns since when tasks of an app wait.
    pub(super) fn waits_since(&self, app: &AppId) -> Option<Timestamp> {
        self.queue_reports.get(app).map(|report| report.since)
    }

    /// Adds what the turn of an app has found to its queue report.
    pub(super) fn add_result(&mut self, app: &AppId, result: TurnResult) {
        let has_obstacle = self.queue_reports.get(app).is_some_and(|report| report.obstacle.is_some());
        if result.is_complete() && !has_obstacle {
            return;
        }
        let Some(report) = self.queue_reports.get_mut(app).map(Arc::make_mut) else { return };
        report.obstacle = None;
        result.failures.iter().for_each(|failure| report.add_failure(failure));
        result.obstacle.into_iter().for_each(|obstacle| report.set_obstacle(obstacle));
    }
}
