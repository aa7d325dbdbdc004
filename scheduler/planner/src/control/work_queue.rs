//! The work queue of the control loop: the apps to examine, now or at a certain time. It also records which actions of a
//! deployment's running step are complete; the step is complete when all are. All of this follows from the state: after an
//! election, or when an applied entry was missed, the queue begins anew with every app.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, TaskId};
use base::time::Timestamp;
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use spec::app::App;
use spec::task::volumes::VolumeKey;
use state::agent_condition::AgentConditions;
use state::{Deployment, Event, State, VolumeClaim};

use super::RECHECK_MILLIS;
use super::actions::DEMANDS_MAX;

/// Minimum time between two attempts to place tasks of blocked apps. They are tried again when resources were
/// freed; in a busy cluster that happens all the time, and each attempt has a cost.
const BLOCKED_RETRY_MILLIS: u64 = 250;

/// The apps to examine, and how far the running steps of deployments are.
#[derive(Clone, Debug, Default)]
pub struct WorkQueue {
    /// Apps to examine now, by the position of their [`Lane`]. Apps are taken from all lanes in turn, so that
    /// a change does not wait for the many apps that wait anyway.
    lanes: [AppRing; Lane::COUNT],
    /// Position of the lane from which the next app is taken.
    next_lane: usize,
    /// Apps to examine at a certain time, indexed by time and by app.
    timers: BTreeSet<(Timestamp, AppId)>,
    timer_of: BTreeMap<AppId, Timestamp>,
    /// Apps with tasks that could not be placed, with the version that was tried.
    blocked: BTreeMap<AppId, Timestamp>,
    /// The blocked apps for which no agent has the required properties: freed resources do not help them.
    without_agent: BTreeMap<AppId, Timestamp>,
    /// The definitions of blocked apps whose deployments go on only when others free resources
    /// (`releases::needs_freed_resources`).
    pub(super) lacking_resources: Vec<Arc<App>>,
    /// Apps whose surplus tasks have these resources, with the agents on which such tasks have to end.
    resource_requests: BTreeMap<AppId, Arc<BTreeSet<AgentId>>>,
    /// Whether resources were freed since blocked apps were last tried.
    has_freed_resources: bool,
    /// Whether an agent has joined or is heard again since blocked apps were last tried, or volumes were released.
    has_new_agent: bool,
    /// Whether an app with shared volumes has found no agent. The constraints of the other apps of these may be the reason.
    has_blocked_sharer: bool,
    /// The released volumes at the last pass.
    released_volumes: OrdMap<AgentId, OrdSet<VolumeKey>>,
    /// The claims of volumes at the last pass.
    claims: OrdMap<VolumeKey, Arc<VolumeClaim>>,
    /// Whether a task that waits would fit on an agent whose resources are kept for an app that is restarted. No event says when
    /// these resources are free for all again.
    pub(super) leaves_resources: bool,
    /// Whether what waits may fit for a reason of the fair queue: a hold has ended, or a quota or a priority has changed.
    pub(super) has_queue_changed: bool,
    retried_at: Timestamp,
    progress: BTreeMap<DeploymentId, DeploymentProgress>,
    /// Deployments of which an app was examined in this pass.
    touched: BTreeSet<DeploymentId>,
    /// Agents whose unconfirmed tasks start on others from now on, and were not examined since.
    losing_unconfirmed: Vec<AgentId>,
    /// Whether an agent has changed, or a task has left a drained one, since the apps that run on every agent were last marked.
    have_agents_changed: bool,
}

/// Why an app is examined.
#[derive(Clone, Copy, Debug)]
enum Lane {
    /// The app has changed, or its time has come.
    Changed,
    /// Tasks of the app could not be placed, and it is time to try again.
    Blocked,
    /// The patterns of the app take long to compile, and another such app came first.
    Costly,
}

impl Lane {
    const COUNT: usize = 3;
}

/// Apps in the order of their ids. After the last one it starts again, so that no app starves.
#[derive(Clone, Debug, Default)]
struct AppRing {
    apps: BTreeSet<AppId>,
    last_taken: Option<AppId>,
}

impl AppRing {
    /// Removes and returns the next app.
    fn take_next(&mut self) -> Option<AppId> {
        let after = self.last_taken.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.apps.range((after, Bound::Unbounded)).next();
        let next = next.or_else(|| self.apps.first()).cloned()?;
        self.apps.remove(&next);
        self.last_taken = Some(next.clone());
        Some(next)
    }
}

/// The apps whose actions in the running step of a deployment were complete when last examined.
#[derive(Clone, Debug, Default)]
struct DeploymentProgress {
    step: usize,
    done: BTreeSet<AppId>,
}

impl WorkQueue {
    /// Returns a queue in which every app is due.
    pub(super) fn all(state: &State) -> Self {
        let mut queue = Self { has_freed_resources: true, ..Self::default() };
        // Includes apps that no longer exist: their action is then complete.
        let actions = state.deployments.values().flat_map(|deployment| deployment.current_actions());
        let apps = state.apps.keys().chain(actions.map(|action| &action.app));
        queue.lanes[Lane::Changed as usize].apps.extend(apps.cloned());
        queue
    }

    /// Has tasks that wait tried again if the condition of an agent has changed, and records which agents may have just lost
    /// tasks.
    pub(super) fn on_conditions(&mut self, before: &AgentConditions, now: &AgentConditions) {
        self.have_agents_changed = true;
        // Tasks that wait may fit on an agent whose condition has changed.
        self.has_new_agent |= !before.iter().all(|(agent, condition)| now.get(agent) == Some(condition));
        // Which tasks an agent loses depends on its condition, so it may lose more tasks when that changes.
        let losing = now.iter().filter(|(agent, condition)| {
            condition.loses_unconfirmed() && before.get(*agent) != Some(*condition)
        });
        self.losing_unconfirmed.extend(losing.map(|(agent, _)| agent.clone()));
    }

    /// Marks apps to be examined whose tasks wait for the confirmation of an agent that may have just lost them.
    pub(super) fn mark_unconfirmed(&mut self, state: &State) {
        for agent in std::mem::take(&mut self.losing_unconfirmed) {
            let unconfirmed = state.tasks_on(&agent).filter(|task| task.is_unconfirmed());
            unconfirmed.for_each(|task| self.mark_app_of(&task.id));
        }
    }

    /// Marks the apps to be examined that run on every agent, if agents have changed. So does one whose deployment is paused, and
    /// whose stable definition does.
    pub(super) fn mark_per_agent(&mut self, state: &State) {
        if std::mem::take(&mut self.have_agents_changed) {
            let did_before = |app: &&AppId| {
                state.app(app).is_some_and(|entry| entry.per_agent_definition(state.phase(app)).is_some())
            };
            state
                .per_agent
                .keys()
                .chain(state.locks.keys().filter(did_before))
                .for_each(|app| self.mark_dirty(app));
        }
    }

    /// Marks the apps to be examined that an event concerns.
    pub(super) fn on_event(&mut self, event: &Event) {
        self.have_agents_changed |= match event {
            Event::AgentJoined { .. } | Event::AgentLost { .. } | Event::SchedulingChanged { .. } => true,
            Event::TaskEnded { task, .. } | Event::TaskExpunged { task } => task.is_migrating,
            _ => false,
        };
        if matches!(event, Event::AppPut { .. } | Event::AppRemoved { .. }) {
            self.has_new_agent |= std::mem::take(&mut self.has_blocked_sharer);
        }
        match event {
            Event::AppRemoved { app } => self.mark_dirty(&app.id),
            Event::AppPut { id, .. } | Event::AppGone { id } | Event::DelayChanged { id } => {
                self.mark_dirty(id);
            }
            Event::TaskEnded { task, .. } | Event::TaskExpunged { task } => {
                self.has_freed_resources = true;
                self.mark_app_of(&task.id);
            }
            Event::PortsReleased => self.has_freed_resources = true,
            Event::TaskPlaced { task }
            | Event::TaskStartable { task }
            | Event::TaskKill { task, .. }
            | Event::TaskChanged { task, .. }
            | Event::TaskHealth { task, .. } => self.mark_app_of(&task.id),
            // Instances whose volumes a forgotten agent had can start anywhere.
            Event::AgentJoined { .. } | Event::AgentForgotten { .. } => self.has_new_agent = true,
            Event::SchedulingChanged { agent } => {
                self.has_new_agent = true;
                agent.tasks.iter().for_each(|task| self.mark_app_of(task));
            }
            Event::StepStarted { deployment } => {
                deployment.current_actions().iter().for_each(|action| self.mark_dirty(&action.app));
            }
            Event::DeploymentDone { deployment }
            | Event::DeploymentStopped { deployment }
            | Event::DeploymentCancelled { deployment, .. } => {
                self.progress.remove(&deployment.id);
                deployment.actions().for_each(|action| self.mark_dirty(&action.app));
            }
            Event::GroupChanged { .. }
            // The app is examined again when its timer expires; doing so at once could repeat without end.
            | Event::PlacementDropped { .. }
            | Event::TaskUnknown { .. }
            | Event::TaskUnknownEnded { .. }
            | Event::AgentLost { .. }
            | Event::NamesChanged { .. }
            | Event::MastersChanged
            | Event::DeploymentStarted { .. }
            | Event::StepDone { .. }
            | Event::JobChanged { .. }
            | Event::RunChanged { .. }
            | Event::RunEnded { .. }
            | Event::Evicted { .. }
            | Event::Autoscaled { .. }
            | Event::AppRequested { .. }
            | Event::TimeSetBack
            | Event::OpeningsChanged
            | Event::QuotaChanged { .. } => {}
        }
    }

    /// Marks the app of a task to be examined, if an app owns it.
    fn mark_app_of(&mut self, task: &TaskId) {
        task.app().into_iter().for_each(|app| self.mark_dirty(app));
    }

    /// Marks an app to be examined.
    pub fn mark_dirty(&mut self, app: &AppId) {
        self.add_to(Lane::Changed, app);
    }

    /// Leaves an app with costly patterns to a later pass.
    pub(super) fn defer_costly(&mut self, app: &AppId) {
        self.add_to(Lane::Costly, app);
    }

    /// Whether the app has to be examined again, so that nothing recorded about it is certain.
    fn is_marked(&self, app: &AppId) -> bool {
        self.lanes.iter().any(|lane| lane.apps.contains(app))
    }

    fn add_to(&mut self, lane: Lane, app: &AppId) {
        let apps = &mut self.lanes[lane as usize].apps;
        if !apps.contains(app) {
            apps.insert(app.clone());
        }
    }

    /// Has tasks that wait tried again if volumes were released: their instances can start anywhere. No event says so if only the
    /// data was left, nor if the claim of an instance without a task has shrunk, has moved or is no longer held.
    pub(super) fn note_released_volumes(&mut self, state: &State) {
        self.has_new_agent |= !self.released_volumes.ptr_eq(&state.released_volumes);
        self.released_volumes.clone_from(&state.released_volumes);
        for change in self.claims.diff(&state.volumes) {
            if let DiffItem::Update { old: (_, old), new: (_, new) } = change {
                self.has_freed_resources |= !old.reserved.fits(&new.reserved);
                self.has_new_agent |= old.agent != new.agent || old.is_held() && !new.is_held();
            }
        }
        self.claims.clone_from(&state.volumes);
    }

    /// Marks apps to be examined whose timers have expired, and blocked apps if an agent may take their tasks now. Returns
    /// whether it is time to try again what waits for an agent.
    pub(super) fn mark_due(&mut self, now: Timestamp) -> bool {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            if let Some((_, app)) = self.timers.pop_first() {
                self.timer_of.remove(&app);
                let is_blocked = self.blocked.contains_key(&app) || self.without_agent.contains_key(&app);
                self.add_to(if is_blocked { Lane::Blocked } else { Lane::Changed }, &app);
            }
        }
        if !(self.has_changed() || self.leaves_resources) || now < self.retry_at() {
            return false;
        }
        self.retried_at = now;
        (self.has_freed_resources, self.has_queue_changed, self.leaves_resources) = (false, false, false);
        self.resource_requests.clear();
        let mut retried = std::mem::take(&mut self.blocked);
        if std::mem::take(&mut self.has_new_agent) {
            retried.append(&mut self.without_agent);
        }
        self.retry(retried.into_keys());
        true
    }

    /// Marks apps to be examined because an agent may take their tasks now.
    pub(super) fn retry(&mut self, apps: impl IntoIterator<Item = AppId>) {
        self.lanes[Lane::Blocked as usize].apps.extend(apps);
    }

    /// Lets what waits be tried again as soon as resources are freed, however recent the last attempt is.
    pub(super) fn skip_pause(&mut self) {
        self.retried_at = Timestamp::default();
    }

    /// Whether resources were freed since what waits was last tried.
    pub(super) fn has_freed_resources(&self) -> bool {
        self.has_freed_resources
    }

    fn has_changed(&self) -> bool {
        self.has_freed_resources || self.has_new_agent || self.has_queue_changed
    }

    fn retry_at(&self) -> Timestamp {
        self.retried_at.plus_millis(if self.has_changed() { BLOCKED_RETRY_MILLIS } else { RECHECK_MILLIS })
    }

    /// Returns the time at which an app has to be examined even if nothing is applied. `are_others_blocked`: whether
    /// runs or successors wait for an agent.
    pub(super) fn next_due(&self, now: Timestamp, are_others_blocked: bool) -> Option<Timestamp> {
        let left = self.lanes.iter().any(|lane| !lane.apps.is_empty()).then_some(now);
        let timer = self.timers.first().map(|(at, _)| *at);
        let is_blocked = !self.blocked.is_empty() || are_others_blocked;
        let may_fit = (self.has_changed() || self.leaves_resources) && is_blocked
            || self.has_new_agent && !self.without_agent.is_empty();
        let retry = may_fit.then(|| self.retry_at());
        [left, timer, retry].into_iter().flatten().min()
    }

    /// Removes and returns the next app to examine, from one lane after the other. `takes_costly`: whether it
    /// may be one that was left to a later pass.
    pub fn next_app(&mut self, takes_costly: bool) -> Option<AppId> {
        for _ in 0..Lane::COUNT {
            let lane = self.next_lane;
            self.next_lane = (lane + 1) % Lane::COUNT;
            if lane == Lane::Costly as usize && !takes_costly {
                continue;
            }
            if let Some(app) = self.lanes[lane].take_next() {
                for lane in &mut self.lanes {
                    lane.apps.remove(&app);
                }
                return Some(app);
            }
        }
        None
    }

    /// Sets the time at which the app is examined if it does not change before.
    pub(super) fn set_timer(&mut self, app: &AppId, at: Option<Timestamp>) {
        if let Some(before) = self.timer_of.remove(app) {
            self.timers.remove(&(before, app.clone()));
        }
        if let Some(at) = at {
            self.timers.insert((at, app.clone()));
            self.timer_of.insert(app.clone(), at);
        }
    }

    /// Returns the number of apps that are examined at a certain time.
    pub(super) fn timer_count(&self) -> usize {
        self.timers.len()
    }

    /// Records whether the running action of the app is complete.
    pub fn record_progress(&mut self, app: &AppId, deployment: Option<&Arc<Deployment>>, is_done: bool) {
        let Some(deployment) = deployment else { return };
        let progress = self.progress.entry(deployment.id).or_default();
        if progress.step != deployment.current_step {
            *progress = DeploymentProgress { step: deployment.current_step, ..DeploymentProgress::default() };
        }
        if is_done {
            progress.done.insert(app.clone());
        } else {
            progress.done.remove(app);
        }
        self.touched.insert(deployment.id);
    }

    /// Returns the deployments of which an app was examined since the last call.
    pub(super) fn take_touched(&mut self) -> BTreeSet<DeploymentId> {
        std::mem::take(&mut self.touched)
    }

    /// Returns the apps whose actions in the running step are complete.
    pub(super) fn completed_apps(&self, deployment: &Deployment) -> &BTreeSet<AppId> {
        static NONE: BTreeSet<AppId> = BTreeSet::new();
        let progress = self.progress.get(&deployment.id);
        progress
            .filter(|progress| progress.step == deployment.current_step)
            .map_or(&NONE, |progress| &progress.done)
    }

    /// Whether tasks of this version could not be placed, and nothing has changed since that may help.
    pub(super) fn is_blocked(&self, app: &App) -> bool {
        [&self.blocked, &self.without_agent].iter().any(|apps| apps.get(&app.id) == Some(&app.version))
    }

    /// Whether tasks of this version found no agent with enough free resources, and none were freed since.
    pub(super) fn found_no_resources(&self, app: &App) -> bool {
        // The update of an app on every agent goes on without the agents that are left out, and one may just have come back.
        let may_fit = self.has_freed_resources || app.per_agent && self.has_new_agent;
        self.blocked.get(&app.id) == Some(&app.version) && !may_fit
    }

    /// Has surplus tasks of these apps end on these agents, to free their resources.
    pub(super) fn request_resources(&mut self, apps: BTreeSet<AppId>, agents: BTreeSet<AgentId>) {
        let agents = Arc::new(agents);
        for app in apps {
            self.mark_dirty(&app);
            self.resource_requests.insert(app, agents.clone());
        }
    }

    /// Takes the agents on which surplus tasks of an app have to end to free their resources; `None` if resources were freed
    /// since.
    pub(super) fn take_resource_request(&mut self, app: &AppId) -> Option<Arc<BTreeSet<AgentId>>> {
        self.resource_requests.remove(app).filter(|_| !self.has_freed_resources)
    }

    /// Whether the pass has as many apps for which others free resources as one call of placement may have.
    pub(super) fn is_full(&self) -> bool {
        self.lacking_resources.len() >= DEMANDS_MAX
    }

    /// Records that tasks of this version could not be placed. `has_eligible_agent`: whether they may fit when
    /// resources are freed. One plan may say so several times, since each instance with volumes has an agent of its own.
    pub(super) fn block(&mut self, app: &App, has_eligible_agent: bool) {
        let has_eligible_agent = has_eligible_agent || self.blocked.get(&app.id) == Some(&app.version);
        self.unblock(&app.id);
        self.has_blocked_sharer |= !app.shared_volumes.is_empty();
        let blocked = if has_eligible_agent { &mut self.blocked } else { &mut self.without_agent };
        blocked.insert(app.id.clone(), app.version);
    }

    /// Records that no task of the app waits for an agent.
    pub(super) fn unblock(&mut self, app: &AppId) {
        self.blocked.remove(app);
        self.without_agent.remove(app);
    }
}

/// Returns the steps that are complete, among those of deployments that were examined. An app that has changed since it
/// was examined, because the pass was full, keeps its step from being complete.
pub fn completed_steps(state: &State, queue: &mut WorkQueue) -> Vec<(DeploymentId, usize)> {
    let touched = queue.take_touched();
    let is_complete = |id: &DeploymentId| {
        let deployment = state.deployments.get(id)?;
        let (actions, done) = (deployment.current_actions(), queue.completed_apps(deployment));
        let is_done = |app: &AppId| done.contains(app) && !queue.is_marked(app);
        // A step may have thousands of apps, of which each pass examines a part.
        let is_over = done.len() >= actions.len() && actions.iter().all(|action| is_done(&action.app));
        is_over.then_some((*id, deployment.current_step))
    };
    touched.iter().filter_map(is_complete).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::fixture;

    use super::*;

    /// Otherwise the instance whose agent gets free resources would wait for the lost agent of the other one.
    #[test]
    fn an_app_is_tried_again_if_freed_resources_may_help_one_of_its_instances() {
        let app = fixture::app("/db", json!({}));
        for eligible in [[true, false], [false, true]] {
            let mut queue = WorkQueue::default();
            eligible.into_iter().for_each(|has_eligible_agent| queue.block(&app, has_eligible_agent));
            queue.has_freed_resources = true;
            assert!(queue.mark_due(Timestamp::from_millis(1_000)));
            assert_eq!(queue.next_app(true).as_ref(), Some(&app.id), "{eligible:?}");
        }
    }
}
