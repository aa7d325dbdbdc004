//! The tasks whose output and files are read, with their agents and containers.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use anyhow::bail;
use api::{
    AgentList, AgentPresence, ContainerState, FailureInfo, ListedApp, OneApp, RunDetails, RunTaskInfo,
    TaskInfo, TaskPhase,
};
use base::ids::{RunId, TaskId};
use client::{MasterClient, StatusCode, app_path};
use futures_util::{StreamExt, stream};
use spec::job::{ArrayIndexes, index_name};
use spec::limits::{ARRAY_ATTEMPTS_KEPT_MAX, GANG_ATTEMPTS_KEPT_MAX};

use crate::args::LogFile;
use crate::inside_tasks::containers::state_of;
use crate::lookups::ids::{short_task, url_segment};
use crate::lookups::jobs::{run_id, run_path, runs_before};

/// Number of tasks whose logs are printed at once. Each takes two connections, and a process may have about 1,000 files.
pub const TASKS_MAX: usize = 200;
/// Maximum number of agents that are searched for the log of a task that the masters no longer know.
const AGENTS_ASKED_MAX: usize = 2_000;
/// Number of agents that are asked at once for the log of a task.
const AGENTS_AT_ONCE: usize = 16;

/// A task whose log can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTask {
    /// Its id.
    pub id: String,
    /// The id of its agent, which keeps the log for a while after the task has ended.
    agent: Option<String>,
    /// Its name within a run with roles, such as `worker-2`.
    pub instance: Option<String>,
    /// Why the task has failed, if it has.
    pub end: Option<String>,
    /// The container whose log is read; `None` leaves the choice to the masters.
    pub container: Option<String>,
}

impl LogTask {
    /// Returns a task of an app that has not failed.
    pub fn new(id: String, agent: Option<String>) -> Self {
        Self { id, agent, instance: None, end: None, container: None }
    }

    /// Returns the task with this container, or with the masters' choice, whichever one has failed.
    pub(crate) fn with_container(self, name: Option<&str>) -> Self {
        Self { container: name.map(str::to_owned), ..self }
    }

    /// Returns the REST path of a file or a directory of the task.
    pub(crate) fn files_path(&self, path: &str) -> String {
        format!("/v1/files/{}?path={}{}", self.id, url_segment(path), self.location())
    }

    /// Returns the end of a query that names its agent and its container.
    fn location(&self) -> String {
        let agent = self.agent.iter().map(|agent| format!("&agent={agent}"));
        agent.chain(self.container.iter().map(|name| format!("&container={}", url_segment(name)))).collect()
    }

    /// Returns a task of an app, as the masters describe it. If a container has failed, the others may still be stopping.
    fn of_app(task: &TaskInfo) -> Self {
        let failed =
            task.containers.iter().find(|one| matches!(one.state(), TaskPhase::Failed | TaskPhase::Error));
        let container =
            failed.map(|one| one.name.clone()).or_else(|| running_init(task.state(), &task.containers));
        Self { container, ..Self::new(task.id.clone(), non_empty(&task.slave_id)) }
    }

    /// Returns a task of a run, as the masters describe it.
    fn of_run(task: &RunTaskInfo) -> Self {
        let RunTaskInfo { id, agent_id: agent, instance, message, failed_container, .. } = task.clone();
        Self {
            id,
            agent,
            instance,
            end: message.filter(|_| task.status() == TaskPhase::Failed),
            container: failed_container,
        }
    }

    /// Returns the id of its instance, without the number of the attempt.
    pub fn instance_id(&self) -> &str {
        split_task_id(&self.id).0
    }

    /// Returns the task without the reason of its failure.
    pub fn without_end(&self) -> Self {
        Self { end: None, ..self.clone() }
    }

    /// Returns the previous attempt of its instance, assuming that it ran on the same agent.
    pub(crate) fn attempt_before(&self) -> Option<Self> {
        let (instance, number) = split_task_id(&self.id);
        (number > 1).then(|| Self { id: format!("{instance}._app.{}", number - 1), ..self.without_end() })
    }

    /// Returns the name that tells it apart from the other tasks of its app or run.
    pub fn name(&self) -> String {
        self.instance.clone().unwrap_or_else(|| short_task(&self.id))
    }

    /// Like [`Self::name`], with its app if the tasks are those of a group. `given` has the names of tasks and apps in a project.
    pub fn name_in(&self, is_group: bool, given: Option<&BTreeMap<String, String>>) -> String {
        let Some(task) = self.id.parse::<TaskId>().ok().filter(|_| is_group) else { return self.name() };
        let app = task.instance.owner.path();
        let given = given.and_then(|names| names.get(&self.id).or(names.get(&app)));
        given.cloned().unwrap_or_else(|| format!("{app} {}", self.name()))
    }

    /// Returns the task of a failure, with the container that has failed.
    pub(crate) fn of_failure(failure: &FailureInfo) -> Self {
        Self {
            end: non_empty(&failure.reason),
            container: failure.container.clone(),
            ..Self::new(failure.task_id.clone(), non_empty(&failure.agent_id))
        }
    }
}

/// The tasks whose logs are still to be printed. The attempts of an instance are printed one after the other, so that the last
/// line comes from the last attempt.
#[derive(Debug, Default)]
pub(crate) struct LogQueue {
    /// The tasks, each with the number of lines that are wanted of it, if not all are.
    pub waiting: Vec<(LogTask, Option<u32>)>,
    /// The instances whose logs are being printed.
    printing: Vec<String>,
}

impl LogQueue {
    /// Removes and returns the first waiting task whose instance has no log that is being printed. [`Self::end`] must be called
    /// when the log of the task was printed.
    pub(crate) fn begin_next(&mut self) -> Option<(LogTask, Option<u32>)> {
        let is_due =
            |(task, _): &(LogTask, _)| self.printing.iter().all(|instance| instance != task.instance_id());
        let position = self.waiting.iter().position(is_due)?;
        let next = self.waiting.remove(position);
        self.printing.push(next.0.instance_id().to_owned());
        Some(next)
    }

    /// Records that the log of this instance was printed.
    pub fn end(&mut self, instance: &str) {
        self.printing.retain(|printing| printing != instance);
    }
}

/// Returns the container that runs while its task is starting. The main containers have no log yet.
fn running_init(task: TaskPhase, containers: &[ContainerState]) -> Option<String> {
    let running = containers.iter().find(|one| one.state() == TaskPhase::Running && !task.has_started());
    running.map(|one| one.name.clone())
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Splits the id of a task into that of its instance and the number of the attempt.
pub(crate) fn split_task_id(id: &str) -> (&str, u32) {
    id.rsplit_once("._app.").map_or((id, 0), |(instance, number)| (instance, number.parse().unwrap_or(0)))
}

/// Returns the REST path of an output of a task, with a query.
pub fn log_path(task: &LogTask, file: LogFile) -> String {
    format!("/v1/logs/{}?file={}{}", task.id, file.name(), task.location())
}

/// Returns whether a task of a run has been started.
pub fn has_started(task: &RunTaskInfo) -> bool {
    task.status().has_started()
}

/// Returns those tasks of a run that have been started.
pub fn tasks_of_run(run: &RunDetails) -> Vec<LogTask> {
    started_in_run(run, None)
}

/// Returns those tasks of a run that have been started, or whose `container` has.
pub(crate) fn started_in_run(run: &RunDetails, container: Option<&str>) -> Vec<LogTask> {
    let started =
        run.tasks.iter().filter(|task| state_of(task.status(), &task.containers, container).has_started());
    started.map(LogTask::of_run).collect()
}

/// Whether a task is of an instance that an elastic run has given up.
pub fn is_removed(run: &RunDetails, task: &LogTask) -> bool {
    run.removed_instances.iter().any(|instance| instance == task.instance_id())
}

/// Returns the latest task of each instance of a run, also those that have not been started.
pub(crate) fn latest_tasks(run: &RunDetails) -> Vec<LogTask> {
    let mut latest = BTreeMap::<String, LogTask>::new();
    for task in run.tasks.iter().map(LogTask::of_run).filter(|task| !is_removed(run, task)) {
        let is_later = |known: &LogTask| split_task_id(&known.id).1 < split_task_id(&task.id).1;
        if latest.get(task.instance_id()).is_none_or(is_later) {
            latest.insert(task.instance_id().to_owned(), task);
        }
    }
    latest.into_values().collect()
}

/// Returns the id of the latest task of an index in the run `id`, or in the earlier run in which it has succeeded.
pub(crate) async fn task_of_index(master: &MasterClient, id: &str, index: u32) -> anyhow::Result<String> {
    let not_array = || anyhow::anyhow!("{id} is not the run of a job array, so it has no indexes");
    let own = run_id(id).ok_or_else(not_array)?;
    let run: RunDetails = master.get(&run_path(&own)).await?;
    let array = run.array.as_ref().ok_or_else(not_array)?;
    let indexes = &array.indexes;
    let has_index = indexes.parse::<ArrayIndexes>()?.position_of(index).is_some();
    anyhow::ensure!(has_index, "{id} has no index {index}, only {indexes}");
    let mut task = run.tasks.iter().rfind(|task| runs_index(task, index)).map(|task| task.id.clone());
    if task.is_none() && array.skipped > 0 {
        task = earlier_success(master, &own, index).await?;
    }
    task.ok_or_else(|| {
        anyhow::anyhow!(
            "index {index} has not started in {id}, or is not among the last {ARRAY_ATTEMPTS_KEPT_MAX} tasks, which the run remembers"
        )
    })
}

fn runs_index(task: &api::RunTaskInfo, index: u32) -> bool {
    match task.batch[..] {
        [first, last] => (first..=last).contains(&index),
        _ => task.instance == Some(index_name(index)),
    }
}

/// Returns the id of the task with which an index has succeeded in the runs that a run with `--failed` continues.
async fn earlier_success(master: &MasterClient, rerun: &RunId, index: u32) -> anyhow::Result<Option<String>> {
    for id in runs_before(master, rerun).await? {
        let Some(run) = master.get_optional::<RunDetails>(&run_path(&id)).await? else { break };
        let success = run.tasks.iter().find(|task| {
            runs_index(task, index)
                && (task.batch.last() > Some(&index) || task.status() == TaskPhase::Finished)
        });
        if success.is_some() || run.array.as_ref().is_none_or(|array| array.skipped == 0) {
            return Ok(success.map(|task| task.id.clone()));
        }
    }
    Ok(None)
}

/// Returns the ids of the tasks of a run that have not ended; none if the run has its result.
pub(crate) fn unended_tasks(run: &RunDetails) -> BTreeSet<String> {
    let unended = run.tasks.iter().filter(|task| run.completed_at.or(task.completed_at).is_none());
    unended.map(|task| task.id.clone()).collect()
}

/// Returns how many tasks of a run have ended before they were found.
pub(crate) fn unseen_tasks(run: &RunDetails, known: &[String]) -> usize {
    let tasks = tasks_of_run(run);
    if tasks.len() < GANG_ATTEMPTS_KEPT_MAX {
        return 0;
    }
    let new = tasks.iter().filter(|task| !known.contains(&task.id)).count();
    (run.attempts.unwrap_or(0) as usize).saturating_sub(known.len() + new)
}

/// Returns the last task of an app that has failed, or whose command has ended with status 0.
pub(crate) fn last_failed_task(app: &ListedApp) -> Option<LogTask> {
    app.last_failure.as_ref().map(LogTask::of_failure)
}

/// Finds the agent of a task. Masters forget ended tasks, but agents keep their logs for a while, so all agents
/// are asked for those that the masters do not know.
pub async fn locate(
    master: &MasterClient,
    task: &TaskId,
    container: Option<&str>,
) -> anyhow::Result<LogTask> {
    let id = task.to_string();
    if let Some(run) = task.run() {
        let known = master.get_optional(&run_path(run)).await?.unwrap_or_default();
        if let Some(known) = tasks_of_run(&known).into_iter().find(|known| known.id == id) {
            return Ok(known);
        }
    }
    if let Some(app) = task.app()
        && let Some(OneApp { app }) = master.get_optional(&app_path(app.as_str())).await?
    {
        let known = app.tasks.iter().flatten().find(|known| known.id == id);
        if let Some(known) = known {
            return Ok(LogTask::of_app(known));
        }
        if let Some(failed) = last_failed_task(&app).filter(|failed| failed.id == id) {
            return Ok(failed);
        }
    }
    // The masters know the agents of the last failures. If that of this task is lost, the others need not be asked.
    let container = container.map(|name| format!("&container={}", url_segment(name))).unwrap_or_default();
    let probe = format!("/v1/logs/{id}?tail=0{container}");
    match master.stream(&probe, "text/plain").await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => {}
        known => return Ok(known.map(|_| LogTask::new(id, None))?),
    }
    let AgentList { agents } = master.get("/v2/agents").await?;
    let connected =
        agents.iter().filter(|agent| agent.presence() == AgentPresence::Connected).map(|agent| &agent.id);
    let paths = connected.take(AGENTS_ASKED_MAX);
    let paths = paths.map(|agent| (agent.to_owned(), format!("{probe}&agent={agent}")));
    let asked = stream::iter(paths.collect::<Vec<_>>()).map(|(agent, path)| async move {
        master.stream(&path, "text/plain").await.is_ok().then_some(agent)
    });
    let mut asked = pin!(asked.buffer_unordered(AGENTS_AT_ONCE));
    while let Some(found) = asked.next().await {
        if let Some(agent) = found {
            return Ok(LogTask::new(id, Some(agent)));
        }
    }
    bail!(
        "Task '{id}' does not exist, and no agent has a log of it: those of ended tasks are deleted after a while, \
         and no lost agent is asked. `clusterctl tasks` lists the present ones"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn attempts_of_an_instance_are_printed_one_after_the_other() {
        let task = |id: &str| (LogTask::new(id.to_owned(), None), None);
        let waiting = ["a._app.1", "a._app.2", "b._app.1"].map(task).to_vec();
        let mut queue = LogQueue { waiting, printing: Vec::new() };
        let begin = |queue: &mut LogQueue| queue.begin_next().map(|(task, _)| task.id);
        let begun = [begin(&mut queue), begin(&mut queue), begin(&mut queue)];
        assert_eq!(begun, [Some("a._app.1".to_owned()), Some("b._app.1".to_owned()), None]);
        queue.end("a");
        assert_eq!(begin(&mut queue), Some("a._app.2".to_owned()));
    }

    #[test]
    fn tasks_that_the_masters_no_longer_list_are_counted() {
        let run = |listed: std::ops::Range<usize>, attempts: usize| {
            let task = |number: usize| json!({"id": number.to_string(), "status": "TASK_FINISHED"});
            typed!({"attempts": attempts, "tasks": listed.map(task).collect::<Vec<_>>()})
        };
        let known: Vec<String> = (0..30).map(|number| number.to_string()).collect();
        let large = run(20..20 + GANG_ATTEMPTS_KEPT_MAX, GANG_ATTEMPTS_KEPT_MAX + 50);
        assert_eq!((unseen_tasks(&large, &[]), unseen_tasks(&large, &known)), (50, 30));
        assert_eq!(unseen_tasks(&run(0..3, 6), &[]), 0, "others were ended to start again");
    }

    #[test]
    fn the_container_that_has_failed_is_chosen() {
        let containers =
            json!([{"name": "web", "state": "TASK_KILLING"}, {"name": "side", "state": "TASK_FAILED"}]);
        let stopping = LogTask::of_app(&typed!({"state": "TASK_KILLING", "containers": containers}));
        let attempt = LogTask::of_run(&typed!({"status": "TASK_FAILED", "failedContainer": "side"}));
        for chosen in [stopping.container, attempt.container] {
            assert_eq!(chosen.as_deref(), Some("side"));
        }
    }
}
