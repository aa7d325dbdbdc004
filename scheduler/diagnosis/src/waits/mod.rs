//! Explains why an app is not as its users want it, and what a deployment waits for: since when, for which tasks, and
//! why. Derived from the state and the queue reports whenever it is asked for, with the same rules as the decisions of
//! the control loop. Everything that `clusterctl`, the web UI and the REST API say about waiting comes from here. Pure.
//!
//! `pending` says why tasks are missing, `port_obstacles` whether that is because of a port that they can never get, or on which
//! they cannot listen, `room_holders` which others have their room, and `advice` what a person has to do if that does not end by
//! itself. `drains` says what becomes of the tasks of drained agents, and `run_waits` what runs of jobs wait for.
//! `present_cause` decides which wait people read first.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod advice;
mod drains;
mod pending;
mod port_obstacles;
mod present_cause;
mod room_holders;
mod run_waits;
mod task_inputs;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use planner::placement::{PrePullWait, QueueReport};
use spec::app::UnreachableStrategy;
use spec::ids::{AgentId, AppId, DeploymentId, TaskId};
use spec::image_pull::{awaits_registry, is_retry};
use spec::protocol::{HealthReport, ReadinessReport};
use spec::runtime::RuntimeKind;
use spec::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{
    ActionKind, Agent, AppEntry, AppPhase, Condition, Deployment, Goal, Presence, RefusalReason, State, Task,
    TaskFailure, canary_count,
};

pub use drains::{
    awaits_silent_agent, closed_agent, drain_ends_at, drain_wait, ends_late_because, stays_because,
    stays_if_drained,
};
use drains::{drained_reason, replacement_wait};
use pending::pending_cause;
use port_obstacles::failure_reason;
pub use port_obstacles::{blocked_upgrade, conflict_with_master, has_port_by_number, may_be_blocked};
pub use present_cause::present_cause_first;
pub use room_holders::old_tasks_advice;
use room_holders::{blocked_by_old_tasks, is_room_kept};
pub use run_waits::RunWaits;
pub use run_waits::job_shortfall;
pub use task_inputs::input_warnings;
pub use task_inputs::missing_secret;

/// Maximum number of tasks that are named for one cause.
const TASKS_NAMED_MAX: usize = 10;
/// Time for which a task that was started again, or whose image is pulled again, says why.
const RESTART_SHOWN_MILLIS: u64 = 60 * 60 * 1000;
/// Time after which a person may have to help a container that is not ended because Docker does not work. An Engine that is
/// restarted answers sooner.
const DOCKER_WAIT_MILLIS: u64 = 30_000;
/// Time after a failure in which the leader reverts the deployment by itself, if the app asks for that. After it a person has
/// to decide: the holder of an access token for a group may not see what prevents the revert.
const REVERT_MILLIS: u64 = 10_000;

/// The reasons why tasks wait, by app.
pub type QueueReports = OrdMap<AppId, Arc<QueueReport>>;

/// What is missing until an app is as it should be, or a deployment can go on. The order is that of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitCause {
    /// A failure has stopped the deployment: a person has to retry or cancel it.
    Failure,
    /// Canaries run well and have to be promoted.
    Promotion,
    /// The data of tasks is on an agent that is lost.
    Data,
    /// The drain of their agent ends tasks, and others cannot take their places now.
    Drain,
    /// Tasks find no agent.
    Placement,
    /// Tasks ask for more than any agent has, for a property that none has, for a port that another app keeps, or for the room of
    /// the app's own old tasks, however long they wait.
    Infeasible,
    /// Tasks ask for a port by number that no agent can give them, however long they wait.
    Ports,
    /// Tasks run an older definition, and no deployment replaces them.
    OldDefinition,
    /// Tasks are not started before the end of the launch delay.
    LaunchDelay,
    /// Other apps of the same deployment have to run first.
    Dependency,
    /// Tasks have not started yet.
    Start,
    /// Tasks are not healthy.
    Health,
    /// Tasks are not ready.
    Readiness,
    /// New tasks are watched.
    Watch,
    /// Tasks have to end.
    End,
    /// Tasks of an older definition do not start, or are not healthy or ready.
    OldTask,
    /// Tasks run an older definition until their deployment goes on.
    Outdated,
}

/// One cause for which an app is not as it should be.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    /// The app.
    pub app: AppId,
    /// The cause.
    pub cause: WaitCause,
    /// The cause in words, with its reason.
    pub reason: String,
    /// Time since which this is so.
    pub since: Timestamp,
    /// Time at which the wait ends by itself, if that is known.
    pub until: Option<Timestamp>,
    /// Number of tasks that are missing or not as they must be.
    pub count: usize,
    /// Some of these tasks; missing ones have no ids.
    pub tasks: Vec<TaskId>,
    /// What an agent says about the launch of the first of them, if that has begun.
    pub progress: Option<Box<str>>,
    /// What a person has to do, if the wait does not end by itself.
    pub advice: Option<String>,
}

impl Wait {
    /// Whether a deployment has stopped until a person decides how it goes on.
    pub fn needs_decision(&self) -> bool {
        matches!(self.cause, WaitCause::Failure | WaitCause::Promotion) && self.until.is_none()
    }

    /// Whether an agent has failed to pull the image of a task. It tries again for a minute before the task fails.
    pub fn has_failed_pull(&self) -> bool {
        self.cause == WaitCause::Start && self.progress.as_deref().is_some_and(is_retry)
    }

    /// Returns the reason, and what a person has to do if the wait has advice.
    pub fn reason_with_advice(&self) -> String {
        let advice = self.advice.as_ref().map_or_else(String::new, |advice| format!("; to do: {advice}"));
        format!("{}{advice}", self.reason)
    }

    /// Whether all tasks that it names are on agents that do not answer.
    pub fn is_for_silent_agents(&self, state: &State, agents: &ObservedConditions) -> bool {
        let mut tasks = self.tasks.iter();
        !self.tasks.is_empty()
            && tasks.all(|task| self.agent_of(state, task).is_some_and(|agent| is_silent(agent, agents)))
    }

    /// Returns one of its tasks whose agent can neither start nor end it, because the disk there does not answer, or has not
    /// ended it for a while, because Docker does not work.
    pub fn held_task<'s>(
        &self,
        state: &'s State,
        agents: &ObservedConditions,
        now: Timestamp,
    ) -> Option<&'s Task> {
        let is_held = |task: &&Arc<Task>| match self.cause {
            WaitCause::Start => agents.is_disk_silent(&task.agent),
            WaitCause::End => {
                let is_late = now.millis_since(task.condition_since) >= DOCKER_WAIT_MILLIS;
                agents.is_disk_silent(&task.agent) || is_late && agents.cannot_end(task)
            }
            _ => false,
        };
        self.tasks.iter().filter_map(|task| state.tasks.get(task)).find(is_held).map(AsRef::as_ref)
    }

    /// Adds to the reason which agent its tasks wait for, if one does not answer or reports a problem of its disk or of Docker.
    /// If such a problem holds a task ([`Self::held_task`]), the advice says how a person can end the wait.
    pub fn with_agent(mut self, state: &State, agents: &ObservedConditions, now: Timestamp) -> Self {
        let of_tasks: Vec<&Agent> = self.tasks.iter().filter_map(|task| self.agent_of(state, task)).collect();
        let silent = of_tasks.iter().find(|agent| is_silent(agent, agents));
        let silent = silent.map(|agent| format!("agent {} does not answer", agent.info.hostname));
        let held = self.held_task(state, agents, now).filter(|_| silent.is_none());
        let problem = || {
            let tasks = self.tasks.iter().filter_map(|id| state.tasks.get(id)).map(|task| &**task);
            let mut tasks = held.into_iter().chain(tasks);
            tasks.find_map(|task| machine_problem(state, task, self.cause, agents))
        };
        if let Some(text) = silent.or_else(problem) {
            self.reason = format!("{}; {text}", self.reason);
            if self.cause == WaitCause::Start {
                let progress =
                    self.progress.map_or_else(|| text.clone(), |progress| format!("{progress}; {text}"));
                self.progress = Some(progress.into());
            }
        }
        let advice = held.and_then(|task| advice::for_held_task(state, task, agents));
        self.advice = advice.or(self.advice);
        self
    }

    /// Returns the agent that has to do something for a task before the wait ends. The reasons of tasks on lost agents say
    /// so already.
    fn agent_of<'s>(&self, state: &'s State, task: &TaskId) -> Option<&'s Agent> {
        let is_for_agent = matches!(
            self.cause,
            WaitCause::Start
                | WaitCause::Health
                | WaitCause::Readiness
                | WaitCause::Watch
                | WaitCause::End
                | WaitCause::OldTask
                | WaitCause::Drain
        );
        let agent = state.agent_of(task).filter(|agent| agent.presence == Presence::NotLost)?;
        is_for_agent.then_some(&**agent)
    }
}

/// Returns what the agent of a task reports that keeps it from starting or ending the task: a problem of its disk, or of Docker
/// if the task is a container.
fn machine_problem(
    state: &State,
    task: &Task,
    cause: WaitCause,
    agents: &ObservedConditions,
) -> Option<String> {
    if !matches!(cause, WaitCause::Start | WaitCause::End) {
        return None;
    }
    let agent = state.agents.get(&task.agent).filter(|agent| agent.presence == Presence::NotLost)?;
    let machine = agents.machine(&agent.id)?;
    let docker = machine.docker.as_ref().filter(|_| task.app.runtime() == RuntimeKind::Docker);
    // Docker may wait for the same disk.
    let docker = docker.filter(|_| !machine.is_disk_silent);
    let problem = docker.or(machine.disk.as_ref())?;
    Some(format!("agent {} reports: {problem}", agent.info.hostname))
}

fn is_silent(agent: &Agent, agents: &ObservedConditions) -> bool {
    agents.silent_seconds(&agent.id).is_some()
}

/// Returns what a deployment waits for at `now`, most important first; nothing if its step is about to end.
pub fn deployment_waits(
    state: &State,
    deployment: &Deployment,
    reports: &QueueReports,
    now: Timestamp,
) -> Vec<Wait> {
    let actions = deployment.current_actions().iter();
    let waits: Vec<Wait> = if deployment.is_stopped() {
        stopped_wait(state, deployment, now).into_iter().collect()
    } else if deployment.awaited().is_some() {
        actions.filter_map(|action| outdated(state, state.app(&action.app)?, now)).collect()
    } else {
        actions.flat_map(|action| step_waits(state, deployment, &action.app, reports, now)).collect()
    };
    // There may be thousands, and each may wait.
    let created: BTreeSet<&AppId> = deployment.created_apps().collect();
    let is_created = |app: &AppId| created.contains(app);
    complete(waits, |wait| advice::for_wait(state, Some(deployment), reports, wait, now, false, is_created))
}

/// Returns why an app is not as its users want it at `now`, most important first; nothing if all its tasks serve.
pub fn app_waits(state: &State, entry: &AppEntry, reports: &QueueReports, now: Timestamp) -> Vec<Wait> {
    with_advice(state, entry, reports, app_waits_without_advice(state, entry, reports, now), now)
}

/// Adds what a person has to do to waits that are shown with the tasks and the failures of their app.
fn with_advice(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    waits: Vec<Wait>,
    now: Timestamp,
) -> Vec<Wait> {
    let deployment: Option<&Deployment> = state.deployment_of(&entry.app.id).map(AsRef::as_ref);
    let is_created =
        |app: &AppId| deployment.is_some_and(|one| one.created_apps().any(|created| created == app));
    complete(waits, |wait| advice::for_wait(state, deployment, reports, wait, now, true, is_created))
}

/// Returns what [`app_waits`] say between two starts of a task that fails again and again, for the time in which the next one
/// starts or runs: that the app fails, and what a person has to do. `last` is its last failure.
pub fn failing_wait(
    state: &State,
    entry: &AppEntry,
    last: &TaskFailure,
    reports: &QueueReports,
    now: Timestamp,
) -> Option<Wait> {
    let failures = entry.failures.iter().filter(|failure| entry.is_of_current_config(failure));
    let instances: BTreeSet<_> = failures.map(|failure| &failure.task.instance).collect();
    let release = &entry.app.upgrade_strategy.release;
    let next = match state.down_since(entry, now) {
        Some(_) if release.watches_tasks() => {
            let seconds = release.min_healthy_millis() / 1000;
            format!("; the next one counts as serving when it has run well for {seconds} s")
        }
        _ => String::new(),
    };
    let wait = Wait {
        app: entry.app.id.clone(),
        cause: WaitCause::LaunchDelay,
        reason: format!("the last task failed on {}: {}{next}", last.host, failure_reason(state, last)),
        since: state.failing_since(entry, now).map_or(last.at, |begin| begin.min(last.at)),
        until: None,
        count: instances.len().max(1),
        tasks: Vec::new(),
        progress: None,
        advice: None,
    };
    with_advice(state, entry, reports, vec![wait], now).pop()
}

/// Like [`app_waits`], without most of what a person has to do: to find that for each app of a large deployment would take
/// long.
pub fn app_waits_without_advice(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    now: Timestamp,
) -> Vec<Wait> {
    let id = &entry.app.id;
    let deployment = state.deployment_of(id);
    let failure = deployment.and_then(|deployment| match deployment.failure.as_deref()? {
        failure if failure.task.app() == Some(id) => stopped_wait(state, deployment, now),
        // To plan the revert for each app of a large deployment would take long.
        failure => {
            let (failed, reason) = (failure.task.app()?, failure.reason());
            let reason = format!("its deployment is stopped, since {failed} has failed: {reason}");
            Some(failure_wait(failure, id, reason))
        }
    });
    let running = deployment.filter(|deployment| !deployment.is_stopped());
    let promotion = running.and_then(|deployment| promotion(state, entry, deployment, now));
    let tasks = task_waits(state, id, promotion.is_some());
    let missing = missing(state, entry, reports, now);
    let drained = drain_wait(state, id, reports);
    // The wait for a drain says what keeps new tasks away, and the old ones do not go on then.
    let held = pre_pull_wait(state, id, reports).filter(|_| drained.is_none());
    let others = drained.into_iter().chain(held).chain(outdated(state, entry, now));
    let waits = failure.into_iter().chain(promotion).chain(missing).chain(tasks).chain(others).collect();
    complete(waits, |_| None)
}

/// Sorts the waits, and adds what a person has to do where that is not known yet.
fn complete(mut waits: Vec<Wait>, advice: impl Fn(&Wait) -> Option<String>) -> Vec<Wait> {
    waits.sort_by_key(|wait| wait.cause);
    waits.iter_mut().filter(|wait| wait.advice.is_none()).for_each(|wait| wait.advice = advice(wait));
    waits
}

/// Returns what a deployment waits for at one app of its running step.
fn step_waits(
    state: &State,
    deployment: &Deployment,
    app: &AppId,
    reports: &QueueReports,
    now: Timestamp,
) -> impl Iterator<Item = Wait> + use<> {
    let entry = state.app(app);
    let promotion = entry.and_then(|entry| promotion(state, entry, deployment, now));
    // Without a report the control loop has not examined the app yet.
    let examined = entry.filter(|_| reports.contains_key(app));
    let missing = examined.map(|entry| missing(state, entry, reports, now)).unwrap_or_default();
    let tasks = task_waits(state, app, promotion.is_some());
    promotion.into_iter().chain(missing).chain(tasks).chain(pre_pull_wait(state, app, reports))
}

/// Returns the wait of old tasks for the pre-pull of the new ones that take their place.
fn pre_pull_wait(state: &State, app: &AppId, reports: &QueueReports) -> Option<Wait> {
    let PrePullWait { since, count, tasks, image, agents, obstacle } = reports.get(app)?.pre_pull.clone()?;
    let host = |agent: &AgentId| {
        state.agents.get(agent).map_or_else(|| agent.to_string(), |agent| agent.info.hostname.clone())
    };
    let reason = match (obstacle, &agents[..]) {
        (Some(obstacle), _) => format!("the old task goes on: {obstacle}"),
        (None, [agent]) => format!("the old task stays until {} has pulled image {image}", host(agent)),
        (None, agents) => {
            format!("the old task stays until {} agents have pulled image {image}", agents.len())
        }
    };
    Some(Wait {
        app: app.clone(),
        cause: WaitCause::Start,
        reason,
        since,
        until: None,
        count,
        tasks,
        progress: None,
        advice: None,
    })
}

/// Returns one wait for each cause that tasks of an app have. Canaries that wait for their promotion have none.
fn task_waits(state: &State, app: &AppId, is_proven: bool) -> Vec<Wait> {
    let is_expected = |task: &&Arc<Task>| !is_proven || task.watched_since.is_none();
    group_by_cause(state, state.unsettled_tasks(app).into_iter().filter(is_expected))
}

/// Returns what a deployment waits for that a failure has stopped: a person or, if the app asks for that (`autoRevert`), its
/// revert. If that is refused, the reason says why.
fn stopped_wait(state: &State, deployment: &Deployment, now: Timestamp) -> Option<Wait> {
    let failure = deployment.failure.as_deref()?;
    let reason = format!("a new task failed on {}: {}", failure.host, failure_reason(state, failure));
    let wait = failure_wait(failure, failure.task.app()?, reason);
    let wants_revert = state.app(&wait.app).is_some_and(|entry| deployment.wants_revert(&entry.app));
    if !wants_revert {
        return Some(wait);
    }
    let Some(refusal) = state.revert_refusal(deployment, now) else {
        let until = failure.at.plus_millis(REVERT_MILLIS);
        return Some(Wait { until: Some(until).filter(|until| *until > now), ..wait });
    };
    let refusal = match refusal {
        RefusalReason::Invalid(violations) => {
            let messages = violations.list.into_iter().map(|violation| violation.message);
            messages.collect::<Vec<_>>().join("; ")
        }
        other => other.to_string(),
    };
    let advice = format!(
        "end what prevents the revert, and the app goes back by itself; `clusterctl deployments --retry {}` tries the new \
         definition again",
        deployment.id
    );
    let reason = format!("{}; the app does not go back by itself: {refusal}", wait.reason);
    Some(Wait { reason, advice: Some(advice), ..wait })
}

/// Returns the wait of an app whose deployment a failure has stopped.
fn failure_wait(failure: &TaskFailure, app: &AppId, reason: String) -> Wait {
    Wait {
        app: app.clone(),
        cause: WaitCause::Failure,
        reason,
        since: failure.at,
        until: None,
        count: 1,
        tasks: vec![failure.task.clone()],
        progress: None,
        advice: None,
    }
}

/// Returns the wait for the promotion of canaries that have all served for long enough.
fn promotion(state: &State, entry: &AppEntry, deployment: &Deployment, now: Timestamp) -> Option<Wait> {
    let (app, count) = (&entry.app, canary_count(&entry.app));
    if !deployment.has_canaries(&app.id) || state.proven_canaries(entry, now) < count {
        return None;
    }
    let unsettled = state.unsettled_tasks(&app.id).into_iter();
    let canaries: Vec<_> = unsettled.filter(|task| !task.is_outdated(app)).collect();
    let begin = canaries.iter().filter_map(|task| task.watched_since).max();
    let begin = begin.unwrap_or(deployment.version);
    let until = app.upgrade_strategy.release.canary_seconds.map(|seconds| begin.plus_seconds(seconds.into()));
    Some(Wait {
        app: app.id.clone(),
        cause: WaitCause::Promotion,
        reason: match count {
            1 => "1 canary runs well and waits for its promotion".to_owned(),
            _ => format!("{count} canaries run well and wait for their promotion"),
        },
        since: canaries.iter().filter_map(|task| task.watched_until()).max().unwrap_or(begin),
        until,
        count: count as usize,
        tasks: canaries.iter().take(TASKS_NAMED_MAX).map(|task| task.id.clone()).collect(),
        progress: None,
        advice: None,
    })
}

/// Returns why tasks of an app are in the launch queue, and since when: they are not placed, or their agent has not confirmed
/// them or is lost. The reason names the agent that the tasks wait for ([`Wait::with_agent`]), and what a person has to do if only that
/// can help.
pub fn queue_reason(
    state: &State,
    entry: &AppEntry,
    reports: &QueueReports,
    agents: &ObservedConditions,
    now: Timestamp,
) -> (String, Timestamp) {
    let missing = missing(state, entry, reports, now);
    if missing.is_empty()
        && let Some(waiting) = replacement_wait(state, &entry.app.id, reports)
    {
        return waiting;
    }
    let waits = missing.into_iter().chain(task_waits(state, &entry.app.id, false));
    let about_to_be_placed = || ("the task is about to be placed".to_owned(), entry.app.version);
    let first = waits.min_by_key(|wait| wait.cause).map(|wait| wait.with_agent(state, agents, now));
    first.map_or_else(about_to_be_placed, |wait| (wait.reason_with_advice(), wait.since))
}

/// Returns the waits for tasks that are wanted and not placed yet: one for lost agents that have their data, one for anything
/// else.
fn missing(state: &State, entry: &AppEntry, reports: &QueueReports, now: Timestamp) -> Vec<Wait> {
    let id = &entry.app.id;
    let allowed = state.allowed_placements(entry).count;
    let summary = entry.task_summary;
    // Without a deployment outdated tasks fill their instances.
    let count = match state.phase(id) {
        AppPhase::Maintained => {
            allowed.min(entry.app.instances.saturating_sub(summary.total - summary.surplus))
        }
        _ => allowed,
    } as usize;
    if count == 0 {
        return Vec::new();
    }
    let data = lost_data(state, id, count);
    let count = count - data.as_ref().map_or(0, |wait| wait.count);
    let others = (count > 0).then(|| {
        let (mut cause, mut reason, until) = pending_cause(state, entry, reports, now);
        let (report, mut advice) = (reports.get(id), None);
        if cause == WaitCause::Placement
            && let Some(report) = report
            && let Some(deployment) = blocked_by_old_tasks(state, entry)
        {
            if is_room_kept(state, entry, report) {
                cause = WaitCause::Infeasible;
            }
            if cause == WaitCause::Infeasible || advice::has_lacked_room(report, now) {
                reason += "; the app's own old tasks have the room, and stay until new ones are healthy";
                advice = Some(advice::for_old_tasks(entry, report, deployment));
            }
        }
        let since = report.map_or(entry.app.version, |report| report.since);
        let (app, tasks) = (id.clone(), Vec::new());
        Wait { app, cause, reason, since, until, count, tasks, progress: None, advice }
    });
    data.into_iter().chain(others).collect()
}

/// Returns the wait of missing tasks for lost agents that have their data, given the number of all missing tasks.
fn lost_data(state: &State, app: &AppId, missing: usize) -> Option<Wait> {
    let claims = state.idle_claims(app);
    let agents = claims.iter().filter_map(|claim| Some((claim, state.agents.get(&claim.agent)?)));
    let lost: Vec<_> = agents.filter(|(_, agent)| agent.presence == Presence::Lost).collect();
    // Other tasks can start where their data is.
    let count = missing.saturating_sub(claims.len() - lost.len()).min(lost.len());
    let (claim, agent) = lost.into_iter().min_by_key(|(_, agent)| agent.presence_since)?;
    (count > 0).then(|| Wait {
        app: app.clone(),
        cause: WaitCause::Data,
        reason: data_reason(state, &agent.id),
        since: agent.presence_since,
        until: None,
        count,
        tasks: Vec::new(),
        progress: None,
        advice: Some(advice::for_lost_data(state, &claim.agent, &claim.task)),
    })
}

fn data_reason(state: &State, agent: &AgentId) -> String {
    let host = state.agents.get(agent).map_or(agent.as_str(), |agent| agent.info.hostname.as_str());
    format!("agent {host} is lost, and the task waits for its data there")
}

/// Returns the wait for tasks that run an older definition, unless the running step replaces them.
fn outdated(state: &State, entry: &AppEntry, now: Timestamp) -> Option<Wait> {
    let (id, count) = (&entry.app.id, entry.task_summary.outdated as usize);
    if count == 0 || state.is_restarting(id) && awaited_deployment(state, id).is_none() {
        return None;
    }
    let is_kept = state.keeps_old_definition(entry);
    Some(Wait {
        app: id.clone(),
        cause: if is_kept { WaitCause::OldDefinition } else { WaitCause::Outdated },
        reason: outdated_reason(state, entry),
        since: entry.app.version,
        until: None,
        count,
        tasks: Vec::new(),
        progress: None,
        advice: is_kept.then(|| advice::for_old_definition(state, entry, now)),
    })
}

/// Returns the deployment that has to end before that of the app goes on, unless a person has to decide first.
fn awaited_deployment(state: &State, app: &AppId) -> Option<DeploymentId> {
    state.deployment_of(app).filter(|deployment| !deployment.is_stopped())?.awaited()
}

fn outdated_reason(state: &State, entry: &AppEntry) -> String {
    let app = &entry.app.id;
    if let Some(awaited) = awaited_deployment(state, app) {
        let change = state.deployments.get(&awaited).map_or_else(String::new, |awaited| change_text(awaited));
        return format!("the task runs an older definition until deployment {awaited} has ended{change}");
    }
    let reason = match state.phase(app) {
        AppPhase::Changing(_, deployment) if deployment.has_canaries(app) => {
            "the task runs an older definition until the canaries are promoted"
        }
        AppPhase::Changing(ActionKind::RestartApplication, _) => "the task is being replaced by a new one",
        AppPhase::Paused(deployment) if deployment.is_stopped() => {
            "the task runs an older definition, since the deployment is stopped"
        }
        AppPhase::Paused(_) => "the task runs an older definition until the deployment comes to this app",
        AppPhase::Maintained if entry.has_failed() => {
            "the task runs an older definition; the current one has failed, and the next task would start with it"
        }
        AppPhase::Maintained => {
            "the task runs an older definition; no deployment replaces it, and the next task would start with the current one"
        }
        AppPhase::Changing(..) => "the task runs an older definition; deploying the app again replaces it",
    };
    reason.to_owned()
}

/// Says what a deployment changes before another one goes on. It may have thousands of apps.
fn change_text(awaited: &Deployment) -> String {
    let mut apps = awaited.actions().map(|action| &action.app);
    let Some(first) = apps.next() else { return String::new() };
    let others = if apps.any(|app| app != first) { " and others" } else { "" };
    let stopped = if awaited.is_stopped() { "; a failure has stopped it" } else { "" };
    format!(", which changes {first}{others} first{stopped}")
}

/// Returns one wait for each cause that tasks of an app have.
fn group_by_cause<'s>(state: &State, tasks: impl Iterator<Item = &'s Arc<Task>>) -> Vec<Wait> {
    let mut waits: Vec<Wait> = Vec::new();
    for task in tasks {
        let Some((cause, reason, since)) = awaited_cause(state, task) else { continue };
        let Some(app) = task.id.app() else { continue };
        let until = task.watched_until();
        match waits.iter_mut().find(|wait| wait.cause == cause) {
            Some(wait) => {
                (wait.since, wait.until) = (wait.since.min(since), wait.until.max(until));
                wait.count += 1;
                if wait.tasks.len() < TASKS_NAMED_MAX {
                    wait.tasks.push(task.id.clone());
                }
            }
            None => waits.push(Wait {
                app: app.clone(),
                cause,
                reason,
                since,
                until,
                count: 1,
                tasks: vec![task.id.clone()],
                progress: Some(&*task.progress).filter(|progress| !progress.is_empty()).map(Into::into),
                advice: (cause == WaitCause::Data)
                    .then(|| advice::for_lost_data(state, &task.agent, &task.id)),
            }),
        }
    }
    waits
}

/// Returns why an app or its deployment waits for a task. After a correction, tasks of the definition before may go on failing for a
/// while. That says nothing of the current one, so it is a cause of its own, which comes after all that the current one lacks.
fn awaited_cause(state: &State, task: &Task) -> Option<(WaitCause, String, Timestamp)> {
    let (cause, reason, since) = cause_of(state, task)?;
    let is_of_task = matches!(cause, WaitCause::Start | WaitCause::Health | WaitCause::Readiness);
    // Where the agent is lost, the next task may have to wait for that.
    Some(match is_of_task && !task.is_unreachable() && is_outdated(state, task) {
        true => (WaitCause::OldTask, format!("a task of an older definition: {reason}"), since),
        false => (cause, reason, since),
    })
}

fn is_outdated(state: &State, task: &Task) -> bool {
    state.app_of(&task.id).is_some_and(|entry| task.is_outdated(&entry.app))
}

/// Returns why a task does not run as its app wants it, or why it was started again lately; `None` if there is nothing
/// to say.
pub fn task_reason(state: &State, task: &Task) -> Option<String> {
    if let Some((cause, reason, _)) = cause_of(state, task) {
        return Some(match cause {
            WaitCause::Watch if is_canary(state, task) => {
                "the canary runs beside the old tasks until it is promoted".to_owned()
            }
            WaitCause::End => match state.ending_cause(task) {
                Some(cause) => format!("{reason} {}", cause.text()),
                None => reason,
            },
            _ => reason,
        });
    }
    if task.is_unreachable() {
        return Some("the agent of the task is lost".to_owned());
    }
    let entry = state.app_of(&task.id)?;
    if task.is_migrating {
        return Some(drained_reason(state, task));
    }
    if task.memory_kills > 0 {
        let (count, mem) = (task.memory_kills, task.app.mem);
        return Some(format!("it has used up its memory ({mem} MiB): {count} of its processes were killed"));
    }
    if task.is_outdated(&entry.app) {
        return Some(outdated_reason(state, entry));
    }
    // An instance goes on when its app changes, and what an earlier definition did wrong may be corrected.
    let mut failures = entry.failures.iter().rev().filter(|failure| entry.is_of_current_config(failure));
    let last = failures.find(|failure| failure.task.instance == task.id.instance)?;
    let is_recent = state.now.millis_since(last.at) < RESTART_SHOWN_MILLIS;
    let cause = if last.is_own_fault() { " after a failure" } else { "" };
    is_recent.then(|| format!("started again{cause}: {}", last.reason()))
}

/// Whether the task is a canary that is not promoted yet. It is watched until then, however long it has served.
fn is_canary(state: &State, task: &Task) -> bool {
    state.app_of(&task.id).is_some_and(|entry| {
        let id = &entry.app.id;
        !task.is_outdated(&entry.app)
            && matches!(state.phase(id), AppPhase::Changing(_, deployment) if deployment.has_canaries(id))
    })
}

/// Adds to the [`task_reason`] what the agent reports, if that keeps it from starting or ending the task.
pub fn with_machine_problem(
    reason: String,
    state: &State,
    task: &Task,
    agents: &ObservedConditions,
) -> String {
    match cause_of(state, task).and_then(|(cause, ..)| machine_problem(state, task, cause, agents)) {
        Some(problem) => format!("{reason}; {problem}"),
        None => reason,
    }
}

/// Returns why a deployment waits for this task, and since when.
fn cause_of(state: &State, task: &Task) -> Option<(WaitCause, String, Timestamp)> {
    let since = task.condition_since;
    Some(match task.condition {
        Condition::Unreachable if task.goal == Goal::Running && !task.can_move() => {
            (WaitCause::Data, data_reason(state, &task.agent), since)
        }
        Condition::Unreachable | Condition::UnreachableInactive if task.app.indexed => {
            let until = match task.app.unreachable_strategy {
                UnreachableStrategy::Enabled { .. } => "it is expunged".to_owned(),
                UnreachableStrategy::Disabled => format!(
                    "its machine is back, or `clusterctl agents off {}` says that it is off",
                    task.agent
                ),
            };
            let reason =
                format!("the agent of the task is lost; no other task gets its index before {until}");
            (WaitCause::Start, reason, since)
        }
        Condition::UnreachableInactive => return None,
        Condition::Unreachable if !task.is_active() => return None,
        Condition::Unreachable => (WaitCause::Start, unreachable_reason(task), since),
        Condition::Killing => (WaitCause::End, "the task is being ended".to_owned(), since),
        Condition::Provisioned | Condition::Staging | Condition::Starting => {
            (WaitCause::Start, start_reason(state, task), task.staged_at)
        }
        Condition::Running if !task.is_healthy() => {
            (WaitCause::Health, health_reason(task), unhealthy_since(task, state.now))
        }
        Condition::Running if !task.passes_readiness_checks() => {
            (WaitCause::Readiness, readiness_reason(task), since)
        }
        Condition::Running => {
            // Nothing depends on whether an outdated one goes on serving.
            let watched_since = task.watched_since.filter(|_| !is_outdated(state, task))?;
            (WaitCause::Watch, watch_reason(task), watched_since)
        }
    })
}

/// Says when another task takes the place of one whose agent is lost. What becomes of runs, [`RunWaits`] says.
fn unreachable_reason(task: &Task) -> String {
    let next = match task.app.unreachable_strategy {
        _ if task.id.app().is_none() || task.goal != Goal::Running => String::new(),
        UnreachableStrategy::Disabled => format!(
            "; no other one takes its place before its machine is back, or `clusterctl agents off {}` says that it is off",
            task.agent
        ),
        UnreachableStrategy::Enabled { stop_after_seconds: Some(_), .. } => {
            "; another one takes its place when the agent has surely ended it (`stopAfterSeconds`)".to_owned()
        }
        UnreachableStrategy::Enabled { inactive_after_seconds, expunge_after_seconds, .. } => {
            let at = task.condition_since.plus_seconds(inactive_after_seconds.min(expunge_after_seconds));
            format!("; another one takes its place at {at}")
        }
    };
    format!("the agent of the task is lost{next}")
}

fn watch_reason(task: &Task) -> String {
    let seconds = task.app.upgrade_strategy.release.min_healthy_millis() / 1000;
    format!("the new task has to stay healthy and ready for {seconds} s before the deployment goes on")
}

fn start_reason(state: &State, task: &Task) -> String {
    match &*task.progress {
        _ if task.waits_to_start => "the task waits until other instances of its run are up".to_owned(),
        "" => "the task has not started yet".to_owned(),
        progress => format!("the task has not started yet: {progress}{}", failed_pull_text(state, task)),
    }
}

/// Says why the last pull for an app has failed, until the next one has a result or progress of its own.
fn failed_pull_text(state: &State, task: &Task) -> String {
    let awaits_result = awaits_registry(&task.progress) && !task.progress.contains(": ");
    let entry = state.app_of(&task.id).filter(|_| awaits_result);
    let last = entry.and_then(|entry| entry.failures.last().filter(|last| entry.is_of_current_config(last)));
    let is_recent = |last: &TaskFailure| state.now.millis_since(last.at) < RESTART_SHOWN_MILLIS;
    let last = last.filter(|last| last.message.starts_with(advice::PULL_FAILED) && is_recent(last));
    last.map_or_else(String::new, |last| format!("; the last task failed on {}: {}", last.host, last.message))
}

/// Returns the time since which a running task is not healthy: that of its start, or of the first failure after the last success.
/// Agents report the time of the last failure only, and their clocks may be ahead of `now`.
fn unhealthy_since(task: &Task, now: Timestamp) -> Timestamp {
    let first_failure = |result: &HealthReport| {
        let interval_seconds = task.app.health_checks.get(result.check as usize)?.interval_seconds;
        let seconds = u64::from(interval_seconds) * u64::from(result.consecutive_failures.saturating_sub(1));
        let at = result.last_failure?.millis().saturating_sub(seconds.saturating_mul(1000));
        Some(Timestamp::from_millis(at).max(result.last_success?))
    };
    let failing = task.health.iter().filter(|result| !result.alive);
    let first = failing.map(|result| first_failure(result).unwrap_or_default()).min();
    first.unwrap_or_default().min(now).max(task.condition_since)
}

fn health_reason(task: &Task) -> String {
    if let Some(reason) = task_inputs::image_check_reason(task) {
        return reason;
    }
    let mut failing = task.health.iter().filter(|result| !result.alive);
    let first = failing.find_map(|result| Some((result, result.last_failure_cause.as_deref()?)));
    let Some((result, cause)) = first else {
        let first = task.app.health_checks.iter().map(|check| check.first_after_seconds()).min();
        let seconds = first.unwrap_or_default();
        return format!(
            "the health checks of the task have no result yet; the first one begins {seconds} s after its start"
        );
    };
    // A check of a wrong port fails in the same way as one of an app that takes long to start.
    let check = task.app.health_checks.get(result.check as usize);
    let or_starting = match cause.ends_with("connection refused") {
        true if check.is_some_and(|check| check.port.is_some()) => {
            ": the app does not listen there, or not yet. To ask the port that the task was given, remove `port` from the \
             health check"
        }
        true => ": the app does not listen there, or not yet",
        false => "",
    };
    format!("the task is not healthy: {cause}{or_starting}{}", grace_text(task, result))
}

/// Says when the failures of a health check end the task, while they do not count yet.
fn grace_text(task: &Task, result: &HealthReport) -> String {
    let check = task.app.health_checks.get(result.check as usize);
    let check = check.filter(|_| result.consecutive_failures == 0);
    let text = check.and_then(|check| {
        let (seconds, grace) = (check.failing_task_ends_after_seconds()?, check.grace_period_seconds);
        Some(format!("; if this lasts, the task is ended about {seconds} s after its start (`gracePeriodSeconds` is {grace})"))
    });
    text.unwrap_or_default()
}

fn readiness_reason(task: &Task) -> String {
    let status = |report: &ReadinessReport| report.last_response.as_ref().map(|(status, ..)| *status);
    let failed = task.readiness.iter().find(|report| !report.ready);
    match failed.and_then(status) {
        Some(status) => format!("the task is not ready: its readiness check got status {status}"),
        None => "the task is not ready".to_owned(),
    }
}
