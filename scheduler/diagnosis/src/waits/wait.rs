//! What an app or a deployment waits for: the cause, its tasks, and the agent that holds them up.

use std::sync::Arc;

use base::ids::{AppId, TaskId};
use base::time::Timestamp;
use imbl::OrdMap;
use planner::placement::QueueReport;
use spec::task::fault::PullStage;
use spec::task::runtime::RuntimeKind;
use state::agent_condition::ObservedConditions;
use state::{Agent, Presence, State, Task};

use super::advice;
use crate::reasons::{Advice, AgentProblem, WaitReason};

/// Maximum number of tasks that are named for one cause.
pub(super) const TASKS_NAMED_MAX: usize = 10;
/// Time after which a person may have to help a container that is not ended because Docker does not work. An Engine that is
/// restarted answers sooner.
const DOCKER_WAIT_MILLIS: u64 = 30_000;

/// The reasons why tasks wait, by app.
pub type QueueReports = OrdMap<AppId, Arc<QueueReport>>;

/// What is missing until an app is as it should be, or a deployment can go on. The order is that of importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "camelCase")]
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

impl WaitCause {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// One cause for which an app is not as it should be.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    /// The app.
    pub app: AppId,
    /// The cause.
    pub cause: WaitCause,
    /// What exactly it waits for, and why.
    pub reason: WaitReason,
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
    pub advice: Option<Advice>,
    /// How far the pull of the first task's image is.
    pub(super) pull: Option<PullStage>,
}

impl Wait {
    /// Returns a wait for one task, without its id and without an end.
    pub(super) fn new(app: &AppId, cause: WaitCause, reason: WaitReason, since: Timestamp) -> Self {
        let (app, tasks) = (app.clone(), Vec::new());
        Self {
            app,
            cause,
            reason,
            since,
            until: None,
            count: 1,
            tasks,
            progress: None,
            advice: None,
            pull: None,
        }
    }

    /// Counts these tasks, and names some of them.
    pub(super) fn for_tasks<'s>(self, tasks: impl ExactSizeIterator<Item = &'s Arc<Task>>) -> Self {
        Self {
            count: tasks.len(),
            tasks: tasks.take(TASKS_NAMED_MAX).map(|task| task.id.clone()).collect(),
            ..self
        }
    }

    /// Whether a deployment has stopped until a person decides how it goes on.
    pub fn needs_decision(&self) -> bool {
        matches!(self.cause, WaitCause::Failure | WaitCause::Promotion) && self.until.is_none()
    }

    /// Whether an agent has failed to pull the image of a task. It tries again for a minute before the task fails.
    pub(crate) fn has_failed_pull(&self) -> bool {
        self.cause == WaitCause::Start && self.pull == Some(PullStage::Retried)
    }

    /// Returns the reason, and what a person has to do if the wait has advice.
    pub fn reason_with_advice(&self) -> WaitReason {
        self.reason.clone().with_advice(self.advice.clone())
    }

    /// Whether all tasks that it names are on agents that do not answer.
    pub(crate) fn is_for_silent_agents(&self, state: &State, agents: &ObservedConditions) -> bool {
        let mut tasks = self.tasks.iter();
        !self.tasks.is_empty()
            && tasks.all(|task| self.agent_of(state, task).is_some_and(|agent| is_silent(agent, agents)))
    }

    /// Returns one of its tasks whose agent can neither start nor end it, because the disk there does not answer, or has not
    /// ended it for a while, because Docker does not work.
    pub(crate) fn held_task<'s>(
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
    /// If such a problem holds a task (`Self::held_task`), the advice says how a person can end the wait.
    pub fn with_agent(mut self, state: &State, agents: &ObservedConditions, now: Timestamp) -> Self {
        let of_tasks: Vec<&Agent> = self.tasks.iter().filter_map(|task| self.agent_of(state, task)).collect();
        let silent = of_tasks.iter().find(|agent| is_silent(agent, agents));
        let silent = silent.map(|agent| AgentProblem::Silent { host: agent.info.hostname.clone() });
        let held = self.held_task(state, agents, now).filter(|_| silent.is_none());
        let problem = || {
            let tasks = self.tasks.iter().filter_map(|id| state.tasks.get(id)).map(|task| &**task);
            let mut tasks = held.into_iter().chain(tasks);
            tasks.find_map(|task| machine_problem(state, task, self.cause, agents))
        };
        let problem = silent.or_else(problem);
        if let Some(problem) = problem.as_ref().filter(|_| self.cause == WaitCause::Start) {
            let before = self.progress.map_or_else(String::new, |progress| format!("{progress}; "));
            self.progress = Some(format!("{before}{problem}").into());
        }
        self.reason = self.reason.with_agent(problem);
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
pub(super) fn machine_problem(
    state: &State,
    task: &Task,
    cause: WaitCause,
    agents: &ObservedConditions,
) -> Option<AgentProblem> {
    if !matches!(cause, WaitCause::Start | WaitCause::End) {
        return None;
    }
    let agent = state.agents.get(&task.agent).filter(|agent| agent.presence == Presence::NotLost)?;
    let machine = agents.machine(&agent.id)?;
    let docker = machine.docker.as_ref().filter(|_| task.app.runtime() == RuntimeKind::Docker);
    // Docker may wait for the same disk.
    let docker = docker.filter(|_| !machine.is_disk_silent);
    let problem = docker.or(machine.disk.as_ref())?;
    Some(AgentProblem::Machine { host: agent.info.hostname.clone(), report: problem.clone() })
}

pub(super) fn is_silent(agent: &Agent, agents: &ObservedConditions) -> bool {
    agents.silent_seconds(&agent.id).is_some()
}
