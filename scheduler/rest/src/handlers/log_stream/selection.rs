//! Decides whose logs a query stands for. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeSet;
use std::sync::Arc;

use api::{RunDetails, RunTaskInfo, TaskPhase};
use base::ids::{AgentId, RunId, TaskId};
use base::time::Timestamp;
use spec::limits::GANG_ATTEMPTS_KEPT_MAX;
use spec::wire::TaskState;
use state::{AppEntry, AppliedEntry, Condition, State, Task, short_task};
use views::json::task::container_states;

use super::query::{LogQuery, Subject};
use crate::handlers::apps::app_or_404;
use crate::handlers::job_runs::run_details;
use crate::responses::error::{ApiError, ApiResult};
use views::request::embed::FieldSet;

/// Ended tasks of an app whose logs are sent. A page that continues names the outputs of the last 25.
const ENDED_TASKS_MAX: usize = 20;
/// Time within which the tasks of an app end together, for example when it is suspended.
const ENDED_TOGETHER_MILLIS: u64 = 60_000;

/// A task whose log is read.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub task: TaskId,
    pub agent: Option<AgentId>,
    /// Its name within a run, such as `worker-2`.
    pub instance: Option<String>,
    /// The container that was asked for, or else the one that has failed or holds up the start; `None` is the main one.
    pub container: Option<String>,
    /// Why it has failed, which explains a missing log.
    pub failure: Option<String>,
    pub has_ended: bool,
    pub follows_failure: bool,
    /// Whether it was there before the client came, so that only its last lines may be wanted.
    pub has_tail: bool,
}

impl Source {
    /// Returns what the state knows of a task.
    pub fn of(state: &State, query: &LogQuery, task: &TaskId, agent: Option<&AgentId>) -> Self {
        let (present, entry) = (state.tasks.get(task), task.app().and_then(|app| state.apps.get(app)));
        let failures = || entry.into_iter().flat_map(|entry| entry.failures_of_tasks());
        let failure = failures().find(|failure| failure.task == *task);
        let last = failures().max_by_key(|failure| failure.at).map(|failure| &failure.task);
        let telling =
            present.and_then(|task| task.failed_container().or(running_init(task))).map(str::to_owned);
        Self {
            task: task.clone(),
            agent: present.map(|task| &task.agent).or(failure.map(|it| &it.agent)).or(agent).cloned(),
            instance: None,
            container: query.container.clone().or(telling).or_else(|| failure?.container.clone()),
            failure: failure.map(|failure| failure.reason().to_string()),
            has_ended: present.is_none(),
            follows_failure: last.is_some() && last == task_before(task).as_ref(),
            has_tail: false,
        }
    }

    fn in_run(state: &State, query: &LogQuery, task: &RunTaskInfo) -> Option<Self> {
        let agent = task.agent_id.as_deref().map(AgentId::new);
        Some(Self {
            instance: task.instance.clone(),
            container: query.container.clone().or(task.failed_container.clone()),
            failure: task.message.clone().filter(|_| task.status() == TaskPhase::Failed),
            ..Self::of(state, query, &task.id.parse().ok()?, agent.as_ref())
        })
    }

    /// Like [`Self::of`], with what its run knows.
    pub fn find(state: &State, query: &LogQuery, task: &TaskId) -> Self {
        let (run, id) =
            (task.run().and_then(|run| details(state, run).ok()).unwrap_or_default(), task.to_string());
        let listed = run.tasks.iter().find(|it| it.id == id).and_then(|it| Self::in_run(state, query, it));
        listed.unwrap_or_else(|| Self::of(state, query, task, None))
    }

    pub fn name(&self) -> String {
        self.instance.clone().unwrap_or_else(|| short_task(&self.task))
    }

    /// Whether it has a log. Init containers run while their task is still starting.
    fn has_started(&self, state: &State, query: &LogQuery) -> bool {
        let Some(task) = state.tasks.get(&self.task) else { return true };
        let named = container_states(task).into_iter().find(|it| query.container.as_ref() == Some(&it.name));
        task.restarts().is_some()
            || named.map_or(task.condition >= Condition::Running, |it| it.state().has_started())
    }
}

fn running_init(task: &Task) -> Option<&str> {
    Some(task.init_containers().find(|(_, report)| report.state == TaskState::Running)?.0)
}

pub(super) fn task_before(task: &TaskId) -> Option<TaskId> {
    let incarnation = task.incarnation.checked_sub(1).filter(|before| *before > 0)?;
    Some(TaskId { instance: task.instance.clone(), incarnation })
}

fn details(state: &State, run: &RunId) -> ApiResult<RunDetails> {
    run_details(state, run, FieldSet::Extended)
}

fn apps<'s>(state: &'s State, query: &LogQuery) -> ApiResult<Vec<&'s Arc<AppEntry>>> {
    match &query.subject {
        Subject::App(id) => Ok(vec![app_or_404(state, id)?]),
        Subject::Group { id, visible, only } if state.has_group(id.as_str()) => {
            let is_wanted =
                |id: &str| visible.contains(id) && (only.is_empty() || only.iter().any(|it| it == id));
            let apps = state.apps_below(id.as_str()).filter(|entry| is_wanted(entry.app.id.as_str()));
            Ok(apps.take(if query.is_page { query.tasks_max } else { usize::MAX }).collect())
        }
        Subject::Group { id, .. } => Err(ApiError::not_found(format!("The group {id} does not exist"))),
        Subject::Task(..) | Subject::Run(_) => Ok(Vec::new()),
    }
}

#[derive(Default)]
pub(super) struct Selection {
    pub sources: Vec<Source>,
    /// Tasks that are not sent later either.
    pub passed_over: BTreeSet<TaskId>,
    pub notes: Vec<String>,
    /// Whether no other task will follow.
    pub is_over: bool,
}

impl Selection {
    /// Returns the tasks with which a response begins. For `previous`, they are those whose predecessors are wanted.
    pub fn first(
        state: &State,
        latest: &[Arc<AppliedEntry>],
        query: &LogQuery,
        now: Timestamp,
    ) -> ApiResult<Self> {
        let mut found = Self::default();
        match &query.subject {
            Subject::Task(task, _) => found.sources.push(Source::find(state, query, task)),
            Subject::Run(id) => {
                found.add_run(state, query, &details(state, id)?, &BTreeSet::new());
                if found.sources.is_empty() && !query.follows {
                    return Err(ApiError::conflict(format!(
                        "{id} has not started yet: `clusterctl runs {id}` shows why"
                    )));
                }
                found.notes.retain(|_| !query.follows && !query.is_previous);
            }
            Subject::App(_) | Subject::Group { .. } => {
                let apps = apps(state, query)?;
                apps.iter().for_each(|entry| found.add_app(state, latest, query, entry, now));
                if found.sources.is_empty() && !query.is_previous {
                    found.notes.push(without_tasks(state, query, &apps)?);
                }
            }
        }
        let (count, most) = (found.sources.len(), query.tasks_max);
        if count > most && !query.is_previous {
            found.notes.push(format!(
                "these are the logs of {most} of {count} tasks; `clusterctl logs TASK` prints that of one"
            ));
        }
        // A client that continues lacks only new tasks, unless there was no room for all.
        found
            .sources
            .iter_mut()
            .for_each(|source| source.has_tail = query.cursors.is_empty() || count > most);
        Ok(found)
    }

    /// Returns the tasks that have started or failed, and are not `known`.
    pub fn next(state: &State, query: &LogQuery, known: &BTreeSet<TaskId>) -> Self {
        let apps = apps(state, query);
        let awaits_apps = matches!(query.subject, Subject::Group { .. }) && !query.is_page;
        let mut found = Self {
            is_over: !apps.as_ref().is_ok_and(|apps| awaits_apps || !apps.is_empty()),
            ..Self::default()
        };
        if let Subject::Run(id) = &query.subject
            && let Ok(run) = details(state, id)
        {
            found.add_run(state, query, &run, known);
            found.notes.retain(|_| found.is_over);
        }
        for entry in apps.unwrap_or_default() {
            let failed = state.ended_tasks(entry, &[]).into_iter().rev().map(|end| end.id);
            let new = failed
                .chain(state.tasks_of(&entry.app.id).map(|task| &task.id))
                .filter(|id| !known.contains(id));
            found.sources.extend(
                new.map(|id| Source::of(state, query, id, None)).filter(|it| it.has_started(state, query)),
            );
        }
        found
    }

    fn add_run(&mut self, state: &State, query: &LogQuery, run: &RunDetails, known: &BTreeSet<TaskId>) {
        let tasks = run.tasks.iter().filter_map(|task| Source::in_run(state, query, task));
        let is_first_previous = query.is_previous && known.is_empty();
        self.sources.extend(
            tasks.filter(|it| {
                !known.contains(&it.task) && (is_first_previous || it.has_started(state, query))
            }),
        );
        self.is_over = run.completed_at.is_some();
        let unseen = (run.attempts.unwrap_or(0) as usize).saturating_sub(known.len() + self.sources.len());
        if unseen > 0 && run.tasks.len() >= GANG_ATTEMPTS_KEPT_MAX {
            self.notes.push(format!(
                "the output of {unseen} tasks is missing: masters know the latest {GANG_ATTEMPTS_KEPT_MAX} ended tasks of a run"
            ));
        }
    }

    /// An app that is suspended, or between two starts, stands for its tasks that have ended last.
    fn add_app(
        &mut self,
        state: &State,
        latest: &[Arc<AppliedEntry>],
        query: &LogQuery,
        entry: &AppEntry,
        now: Timestamp,
    ) {
        let present = state.tasks_of(&entry.app.id).map(|task| Source::of(state, query, &task.id, None));
        let (mut started, starting): (Vec<_>, Vec<_>) = present.partition(|it| it.has_started(state, query));
        if started.is_empty() && !query.follows && !query.is_previous && query.container.is_none() {
            started.extend(starting.into_iter().filter(|it| it.container.is_some()));
        }
        let (ended, mut instances) = (state.ended_tasks(entry, latest), BTreeSet::new());
        self.passed_over.extend(ended.iter().map(|end| end.id.clone()));
        let has_none = started.iter().all(|it| query.is_previous && task_before(&it.task).is_none());
        let wanted = ended.iter().enumerate().filter(|(rank, end)| match query.ended_since {
            Some(since) => end.at >= since,
            None if query.is_page => {
                has_none
                    && ended[0].at.millis_since(end.at) < ENDED_TOGETHER_MILLIS
                    && instances.insert(&end.id.instance)
            }
            None => has_none && *rank == 0,
        });
        let room = ENDED_TASKS_MAX.min(query.tasks_max.saturating_sub(started.len()));
        for (_, end) in Vec::from_iter(wanted.take(room)).into_iter().rev() {
            let source = Source::of(state, query, end.id, Some(end.agent));
            let (app, task, ago) =
                (&entry.app.id, end.id, diagnosis::reasons::ClockGap(now.millis_since(end.at)));
            let why = source.failure.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
            self.notes.extend(
                query
                    .ended_since
                    .is_none()
                    .then(|| format!("{app}: this is the output of {task}, which ended {ago} ago{why}")),
            );
            self.sources.push(source);
        }
        self.sources.extend(started);
    }
}

/// Says why apps have no log: as a note for a client that follows them, and otherwise as an error.
fn without_tasks(state: &State, query: &LogQuery, apps: &[&Arc<AppEntry>]) -> ApiResult<String> {
    let id = if let [only] = apps { only.app.id.to_string() } else { query.subject.to_string() };
    let starting =
        apps.iter().flat_map(|entry| state.tasks_of(&entry.app.id)).max_by_key(|task| task.progress.len());
    let starting = starting.map(|task| {
        let separator = if task.progress.is_empty() { "" } else { ": " };
        format!("{}: its tasks have not started yet{separator}{}", task.app.id, &*task.progress)
    });
    Err(ApiError::conflict(match starting {
        _ if query.follows => {
            return Ok(starting.unwrap_or(format!("{id} has no task yet")) + "; waiting for one");
        }
        Some(starting) => format!("{starting}; `clusterctl logs --follow {id}` waits for their output"),
        None => {
            format!("{id} has no tasks, and none is known that has ended; `clusterctl status {id}` shows why")
        }
    }))
}
