//! Finds the tasks whose logs `clusterctl logs` prints: those of an app or a run, and those before a restart, whose logs agents
//! keep for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::pin::pin;

use anyhow::bail;
use api::{
    AgentList, AppStatus, ContainerState, FailureInfo, ListedApp, OneApp, RunDetails, RunTaskInfo, TaskInfo,
};
use base::ids::{RunId, TaskId};
use base::limits::ARRAY_ATTEMPTS_KEPT_MAX;
use base::limits::GANG_ATTEMPTS_KEPT_MAX;
use base::time::Timestamp;
use client::{MasterClient, StatusCode, app_path};
use futures_util::{StreamExt, stream};
use spec::job::{ArrayIndexes, index_name};

use crate::args::LogFile;
use crate::output::table::age;
use crate::output::terminal;
use crate::verbs::apps::status::status_path;
use crate::verbs::containers::{is_started, state_of};
use crate::verbs::ids::{short_task, url_segment};
use crate::verbs::jobs::{run_id, run_path, runs_before};

/// Number of tasks whose logs are printed at once. Each takes two connections, and a process may have about 1,000 files.
pub const TASKS_MAX: usize = 200;
/// Maximum number of agents that are searched for the log of a task that the masters no longer know.
const AGENTS_ASKED_MAX: usize = 2_000;
/// Number of agents that are asked at once for the log of a task, and of tasks whose logs are searched at once.
const AGENTS_AT_ONCE: usize = 16;
/// Number of instances up to which all agents are asked for the logs before a restart. Each instance may take
/// `EARLIER_TASKS_MAX * AGENTS_ASKED_MAX` requests.
const SEARCHED_INSTANCES_MAX: usize = 5;
/// Number of earlier tasks of an instance that are searched for one with a log.
const EARLIER_TASKS_MAX: usize = 3;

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

    /// Returns the task with this container, if one is given.
    pub fn in_container(self, name: Option<&str>) -> Self {
        Self { container: name.map(str::to_owned).or(self.container), ..self }
    }

    /// Returns the task with this container, or with the masters' choice, whichever one has failed.
    pub fn with_container(self, name: Option<&str>) -> Self {
        Self { container: name.map(str::to_owned), ..self }
    }

    /// Returns the REST path of a file or a directory of the task.
    pub fn files_path(&self, path: &str) -> String {
        format!("/v1/files/{}?path={}{}", self.id, url_segment(path), self.location())
    }

    /// Returns the end of a query that names its agent and its container.
    fn location(&self) -> String {
        let agent = self.agent.iter().map(|agent| format!("&agent={agent}"));
        agent.chain(self.container.iter().map(|name| format!("&container={}", url_segment(name)))).collect()
    }

    /// Returns a task of an app, as the masters describe it. If a container has failed, the others may still be stopping.
    fn of_app(task: &TaskInfo) -> Self {
        let failed = task.containers.iter().find(|one| matches!(&*one.state, "TASK_FAILED" | "TASK_ERROR"));
        let container =
            failed.map(|one| one.name.clone()).or_else(|| running_init(&task.state, &task.containers));
        Self { container, ..Self::new(task.id.clone(), non_empty(&task.slave_id)) }
    }

    /// Returns a task of a run, as the masters describe it.
    fn of_run(task: &RunTaskInfo) -> Self {
        let RunTaskInfo { id, agent_id: agent, instance, message, status, failed_container, .. } =
            task.clone();
        Self {
            id,
            agent,
            instance,
            end: message.filter(|_| status == "TASK_FAILED"),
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
    pub fn attempt_before(&self) -> Option<Self> {
        let (instance, number) = split_task_id(&self.id);
        (number > 1).then(|| Self { id: format!("{instance}._app.{}", number - 1), ..self.without_end() })
    }

    /// Returns the name that tells it apart from the other tasks of its app or run.
    pub fn name(&self) -> String {
        self.instance.clone().unwrap_or_else(|| short_task(&self.id))
    }

    /// Returns the task of a failure, with the container that has failed.
    pub fn of_failure(failure: &FailureInfo) -> Self {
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
pub struct LogQueue {
    /// The tasks, each with the number of lines that are wanted of it, if not all are.
    pub waiting: Vec<(LogTask, Option<u32>)>,
    /// The instances whose logs are being printed.
    printing: Vec<String>,
}

impl LogQueue {
    /// Removes and returns the first waiting task whose instance has no log that is being printed. [`Self::end`] must be called
    /// when the log of the task was printed.
    pub fn begin_next(&mut self) -> Option<(LogTask, Option<u32>)> {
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
fn running_init(task: &str, containers: &[ContainerState]) -> Option<String> {
    let running = containers.iter().find(|one| one.state == "TASK_RUNNING" && !is_started(task));
    running.map(|one| one.name.clone())
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Splits the id of a task into that of its instance and the number of the attempt.
pub fn split_task_id(id: &str) -> (&str, u32) {
    id.rsplit_once("._app.").map_or((id, 0), |(instance, number)| (instance, number.parse().unwrap_or(0)))
}

/// Returns the REST path of an output of a task, with a query.
pub fn log_path(task: &LogTask, file: LogFile) -> String {
    format!("/v1/logs/{}?file={}{}", task.id, file.name(), task.location())
}

/// Leaves out the tasks whose logs cannot be printed at once, and says so.
pub fn cut_tasks(tasks: &mut Vec<LogTask>) {
    if tasks.len() > TASKS_MAX {
        let count = tasks.len();
        terminal::print_error(&format!(
            "these are the logs of {TASKS_MAX} of {count} tasks; `clusterctl logs TASK` prints that of one"
        ));
        tasks.truncate(TASKS_MAX);
    }
}

/// Returns those tasks of an app that have been started, or whose `container` has.
pub fn started_tasks(app: &ListedApp, container: Option<&str>) -> Vec<LogTask> {
    let tasks = app.tasks.iter().flatten();
    let started = tasks.filter(|task| {
        task.restarts.is_some() || is_started(state_of(&task.state, &task.containers, container))
    });
    started.map(|task| LogTask::of_app(task).in_container(container)).collect()
}

/// Returns the tasks of a pod that are still running an init container.
pub fn initializing_tasks(app: &ListedApp) -> Vec<LogTask> {
    app.tasks.iter().flatten().map(LogTask::of_app).filter(|task| task.container.is_some()).collect()
}

/// Returns whether a task of a run has been started.
pub fn has_started(task: &RunTaskInfo) -> bool {
    is_started(&task.status)
}

/// Returns those tasks of a run that have been started.
pub fn tasks_of_run(run: &RunDetails) -> Vec<LogTask> {
    started_in_run(run, None)
}

/// Returns those tasks of a run that have been started, or whose `container` has.
pub fn started_in_run(run: &RunDetails, container: Option<&str>) -> Vec<LogTask> {
    let started =
        run.tasks.iter().filter(|task| is_started(state_of(&task.status, &task.containers, container)));
    started.map(LogTask::of_run).collect()
}

/// Returns the latest task of each instance of a run, also those that have not been started.
pub fn latest_tasks(run: &RunDetails) -> Vec<LogTask> {
    let mut latest = BTreeMap::<String, LogTask>::new();
    for task in run.tasks.iter().map(LogTask::of_run) {
        let is_later = |known: &LogTask| split_task_id(&known.id).1 < split_task_id(&task.id).1;
        if latest.get(task.instance_id()).is_none_or(is_later) {
            latest.insert(task.instance_id().to_owned(), task);
        }
    }
    latest.into_values().collect()
}

/// Returns the id of the latest task of an index in the run `id`, or in the earlier run in which it has succeeded.
pub async fn task_of_index(master: &MasterClient, id: &str, index: u32) -> anyhow::Result<String> {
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
            runs_index(task, index) && (task.batch.last() > Some(&index) || task.status == "TASK_FINISHED")
        });
        if success.is_some() || run.array.as_ref().is_none_or(|array| array.skipped == 0) {
            return Ok(success.map(|task| task.id.clone()));
        }
    }
    Ok(None)
}

/// Returns the latest tasks of the restarted instances of a run whose earlier logs are searched, and whether all agents are
/// asked for these.
fn restarted_tasks(run: &RunDetails) -> (Vec<LogTask>, bool) {
    let mut restarted = latest_tasks(run);
    // The container that has failed in the latest task says nothing about those before.
    restarted.iter_mut().for_each(|task| task.container = None);
    restarted.retain(|task| split_task_id(&task.id).1 > 1);
    cut_tasks(&mut restarted);
    let asks_all = restarted.len() <= SEARCHED_INSTANCES_MAX;
    (restarted, asks_all)
}

/// Finds the tasks before the latest ones of the instances of a run.
pub async fn tasks_before(master: &MasterClient, run: &RunDetails) -> Vec<LogTask> {
    let (known, mut found) = (tasks_of_run(run), Vec::new());
    let (restarted, asks_all) = restarted_tasks(run);
    let earlier = search_all(restarted.iter(), |latest| earlier_task(master, latest, &known, asks_all)).await;
    for (latest, earlier) in restarted.iter().zip(earlier) {
        let (name, number) = (latest.name(), split_task_id(&latest.id).1);
        match earlier {
            Some(task) => {
                let earlier = split_task_id(&task.id).1;
                if earlier + 1 < number {
                    terminal::print_error(&format!(
                        "{name}: this is the output of task {earlier}; there is none of later ones before task {number}"
                    ));
                }
                found.push(task);
            }
            None if asks_all => terminal::print_error(&format!(
                "no agent has the output of {name} before it was started again"
            )),
            None => terminal::print_error(&format!(
                "the agent of {name} has no output from before it was started again; \
                 `clusterctl logs --previous {}` asks all agents",
                latest.id
            )),
        }
    }
    found
}

/// Returns the tasks of an app that ran before these, and whose logs an agent still has. Each has the `chosen` container, or
/// else the one that has failed in it.
pub async fn app_tasks_before(
    master: &MasterClient,
    app: &ListedApp,
    tasks: &[LogTask],
    chosen: Option<&str>,
) -> Vec<LogTask> {
    let mut status = AppStatus::default();
    if chosen.is_none() && app.last_failure.is_some() && !app.definition.pod.is_null() {
        status = master.get(&status_path(&app.definition.id)).await.unwrap_or_default();
    }
    let before = tasks.iter().filter_map(|task| {
        let before = task_before(&task.id.parse().ok()?)?;
        let container = failed_container(&status.failures, &before.to_string());
        Some((LogTask { container, ..task.clone() }.in_container(chosen), before))
    });
    let search =
        |(task, before): (LogTask, TaskId)| async move { find_log(master, &task, before, true).await };
    search_all(before, search).await.into_iter().flatten().collect()
}

fn failed_container(failures: &[FailureInfo], task: &str) -> Option<String> {
    failures.iter().find(|failure| failure.task_id == task)?.container.clone()
}

/// Searches the logs of several tasks at once, and returns the results in the order of the tasks.
async fn search_all<T, F: Future>(
    tasks: impl Iterator<Item = T>,
    search: impl FnMut(T) -> F,
) -> Vec<F::Output> {
    stream::iter(tasks.map(search)).buffered(AGENTS_AT_ONCE).collect().await
}

/// Finds the last task of an instance before this one that has a log. Masters do not list those that were only ended because
/// another instance has failed, and some have never run: they only held a place.
async fn earlier_task(
    master: &MasterClient,
    latest: &LogTask,
    known: &[LogTask],
    asks_all: bool,
) -> Option<LogTask> {
    let latest_id: TaskId = latest.id.parse().ok()?;
    let earlier = iter::successors(task_before(&latest_id), task_before);
    for before in earlier.take(EARLIER_TASKS_MAX) {
        let id = before.to_string();
        if let Some(known) = known.iter().find(|known| known.id == id) {
            return Some(known.clone());
        }
        if let Some(task) = find_log(master, latest, before, asks_all).await {
            return Some(task);
        }
    }
    None
}

/// Finds the log of `before`, a task of the same instance as `latest`. Instances usually start again on the same agent, so the
/// agent of `latest` is asked first, and the others only with `asks_all`.
async fn find_log(
    master: &MasterClient,
    latest: &LogTask,
    before: TaskId,
    asks_all: bool,
) -> Option<LogTask> {
    let task = LogTask { id: before.to_string(), end: None, ..latest.clone() };
    if master.stream(&format!("{}&tail=0", log_path(&task, LogFile::Stdout)), "text/plain").await.is_ok() {
        return Some(task);
    }
    if !asks_all {
        return None;
    }
    let located = locate(master, &before, task.container.as_deref()).await.ok()?;
    Some(LogTask { instance: task.instance, ..located.in_container(task.container.as_deref()) })
}

/// Returns the ids of the tasks of a run that have not ended; none if the run has its result.
pub fn unended_tasks(run: &RunDetails) -> BTreeSet<String> {
    let unended = run.tasks.iter().filter(|task| run.completed_at.or(task.completed_at).is_none());
    unended.map(|task| task.id.clone()).collect()
}

/// Prints how many tasks of a run have ended before they were found, if there are any: the masters keep only the latest
/// ones. `known` are those that were found.
pub fn print_unseen_tasks(run: &RunDetails, known: &[String]) {
    let unseen = unseen_tasks(run, known);
    if unseen > 0 {
        terminal::print_error(&format!(
            "the output of {unseen} tasks is missing: masters know the latest {GANG_ATTEMPTS_KEPT_MAX} ended tasks of \
             a run"
        ));
    }
}

/// Returns how many tasks of a run have ended before they were found.
pub fn unseen_tasks(run: &RunDetails, known: &[String]) -> usize {
    let tasks = tasks_of_run(run);
    if tasks.len() < GANG_ATTEMPTS_KEPT_MAX {
        return 0;
    }
    let new = tasks.iter().filter(|task| !known.contains(&task.id)).count();
    (run.attempts.unwrap_or(0) as usize).saturating_sub(known.len() + new)
}

/// Returns the last task of an app that has failed, or whose command has ended with status 0.
pub fn last_failed_task(app: &ListedApp) -> Option<LogTask> {
    app.last_failure.as_ref().map(LogTask::of_failure)
}

/// Returns the last task of an app that has ended, and says on standard error which one that is. The masters remember failures.
/// Other ends are only in their latest events.
pub async fn last_ended_task(master: &MasterClient, id: &str, app: &ListedApp) -> Option<LogTask> {
    let status: AppStatus = master.get(&status_path(id)).await.unwrap_or_default();
    let failure = app.last_failure.as_ref();
    let end = latest_end(failure, status.ended.first())?;
    terminal::print_error(&ended_task_line(id, end, master.now()));
    // A task that has not failed has run. If its log is missing, its end is not the reason.
    let has_failed = failure.is_some_and(|failure| failure.task_id == end.task_id);
    Some(if has_failed { LogTask::of_failure(end) } else { LogTask::of_failure(end).without_end() })
}

/// Says which of these apps has tasks of which none has started, and what they wait for; `None` if there is none.
pub async fn unstarted_text(master: &MasterClient, apps: &[ListedApp]) -> Option<String> {
    let is_starting =
        |app: &&ListedApp| app.tasks.iter().flatten().next().is_some() && started_tasks(app, None).is_empty();
    let id = &apps.iter().find(is_starting)?.definition.id;
    let status: AppStatus = master.get(&status_path(id)).await.unwrap_or_default();
    let progress = status.waits.into_iter().find_map(|wait| wait.progress);
    let progress = progress.map_or_else(String::new, |progress| format!(": {progress}"));
    Some(format!("{id}: its tasks have not started yet{progress}"))
}

/// Returns the later one of the last failure of an app and its last ended task. If both are the same task, the failure has the
/// reason.
fn latest_end<'f>(
    failure: Option<&'f FailureInfo>,
    ended: Option<&'f FailureInfo>,
) -> Option<&'f FailureInfo> {
    let is_later = |ended: &&FailureInfo| {
        failure.is_none_or(|failure| ended.timestamp > failure.timestamp && ended.task_id != failure.task_id)
    };
    ended.filter(is_later).or(failure)
}

/// Returns the tasks of an app that have failed after those in `seen`, the oldest first. `failures` are its latest failures, the
/// newest first, as masters list them.
pub fn failed_tasks_after(failures: &[FailureInfo], seen: &BTreeSet<String>) -> Vec<LogTask> {
    let failed = failures.iter().map(LogTask::of_failure);
    let mut failed: Vec<LogTask> = failed.take_while(|task| !seen.contains(&task.id)).collect();
    failed.reverse();
    failed
}

fn ended_task_line(id: &str, end: &FailureInfo, now: Timestamp) -> String {
    let FailureInfo { task_id: task, reason, .. } = end;
    format!(
        "{id}: this is the output of {task}, which ended {} ago ({reason}). `clusterctl logs TASK` prints that of another one \
         by its full id while its agent keeps it; `clusterctl status {id} -o json` has the latest ids in `ended`",
        age(end.timestamp, now)
    )
}

/// Returns the task that the same instance had before this one.
pub fn task_before(task: &TaskId) -> Option<TaskId> {
    let incarnation = task.incarnation.checked_sub(1).filter(|before| *before > 0)?;
    Some(TaskId { instance: task.instance.clone(), incarnation })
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
    let connected = agents.iter().filter(|agent| agent.presence == "connected").map(|agent| &agent.id);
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
    use std::cell::Cell;

    use serde_json::json;

    use super::*;
    use crate::verbs::testing::typed;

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

    #[tokio::test]
    async fn logs_are_searched_at_once_and_found_in_the_order_of_their_tasks() {
        let (searched, most) = (Cell::new(0), Cell::new(0));
        let count = 3 * AGENTS_AT_ONCE;
        let found = search_all(0..count, |number| {
            let (searched, most) = (&searched, &most);
            async move {
                searched.set(searched.get() + 1);
                most.set(most.get().max(searched.get()));
                // The later a task comes, the sooner its log is found.
                for _ in number..count {
                    tokio::task::yield_now().await;
                }
                searched.set(searched.get() - 1);
                number
            }
        });
        assert_eq!(found.await, (0..count).collect::<Vec<_>>());
        assert_eq!(most.get(), AGENTS_AT_ONCE);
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
    fn all_agents_are_asked_for_the_earlier_logs_of_few_instances_only() {
        let searched = |instances: usize| {
            let task = |number: usize| json!({"id": format!("{number}._app.{}", 1 + number.min(1))});
            let (tasks, asks_all) =
                restarted_tasks(&typed!({"tasks": (0..=instances).map(task).collect::<Vec<_>>()}));
            (tasks.len(), asks_all)
        };
        assert_eq!(searched(SEARCHED_INSTANCES_MAX), (SEARCHED_INSTANCES_MAX, true), "one has not restarted");
        assert_eq!(searched(SEARCHED_INSTANCES_MAX + 1), (SEARCHED_INSTANCES_MAX + 1, false));
        assert_eq!(searched(TASKS_MAX + 1), (TASKS_MAX, false));
    }

    #[test]
    fn the_last_ended_task_is_found_whether_it_has_failed_or_not() {
        let end = |task: &str, second: u32, reason: &str| {
            let at = format!("2020-01-01T00:00:0{second}.000Z");
            typed!({"taskId": task, "timestamp": at, "reason": reason})
        };
        let (failure, later) = (end("t1", 1, "unhealthy"), end("t2", 2, "Killed on request"));
        let latest = |failure: Option<&FailureInfo>, ended: Option<&FailureInfo>| {
            latest_end(failure, ended).unwrap().reason.clone()
        };
        assert_eq!(latest(Some(&failure), Some(&later)), later.reason);
        assert_eq!(latest(None, Some(&later)), later.reason);
        assert_eq!(latest(Some(&failure), None), failure.reason, "the masters no longer have the events");
        assert_eq!(latest(Some(&failure), Some(&end("t0", 0, ""))), failure.reason);
        assert_eq!(
            latest(Some(&failure), Some(&end("t1", 2, "Killed on request"))),
            failure.reason,
            "it has the reason"
        );
        let line = ended_task_line("/web", &later, "2020-01-01T00:00:08Z".parse().unwrap());
        assert!(
            line.starts_with("/web: this is the output of t2, which ended 6s ago (Killed on request). "),
            "{line}"
        );
    }

    #[test]
    fn the_container_that_has_failed_is_chosen() {
        let containers =
            json!([{"name": "web", "state": "TASK_KILLING"}, {"name": "side", "state": "TASK_FAILED"}]);
        let stopping = LogTask::of_app(&typed!({"state": "TASK_KILLING", "containers": containers}));
        let attempt = LogTask::of_run(&typed!({"status": "TASK_FAILED", "failedContainer": "side"}));
        let failures =
            [typed!({"taskId": "t2", "container": "web"}), typed!({"taskId": "t1", "container": "side"})];
        for chosen in [stopping.container, attempt.container, failed_container(&failures, "t1")] {
            assert_eq!(chosen.as_deref(), Some("side"));
        }
        assert_eq!(failed_container(&failures, "t0"), None);
    }

    #[test]
    fn failures_after_the_last_known_one_are_new() {
        let failures = ["t4", "t3", "t2", "t1"].map(|task| typed!({"taskId": task}));
        let new = |seen: &str| {
            let failed = failed_tasks_after(&failures, &BTreeSet::from([seen.to_owned()]));
            failed.into_iter().map(|task| task.id).collect::<Vec<_>>()
        };
        assert_eq!((new("t2"), new("t4")), (vec!["t3".to_owned(), "t4".to_owned()], Vec::new()));
        assert_eq!(new("t0").len(), 4, "the masters no longer have it");
    }

    #[test]
    fn the_run_before_a_task_has_the_same_instance() {
        let task = |incarnation: u32| {
            format!("shop_web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.{incarnation}")
        };
        let before =
            |incarnation| task_before(&task(incarnation).parse().unwrap()).map(|task| task.to_string());
        assert_eq!((before(1), before(3)), (None, Some(task(2))));
        assert_eq!(short_task(&task(3)), "67e55044");
    }
}
