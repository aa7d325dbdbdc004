//! Finds the logs of tasks that have ended. Masters forget such tasks, and agents keep their logs for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use base::ids::AgentId;
use futures_util::future::{join_all, ready};
use futures_util::{StreamExt, stream};
use master::context::StreamSource;
use spec::wire::{LogFile, OpenLog};
use state::{Presence, State};
use tokio::time::timeout;
use views::lookup::container_id;

use super::LogResponse;
use super::query::Subject;
use super::selection::{Selection, Source, task_before};
use crate::handlers::logs;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};

/// Agents that are asked for one log, in all and at once, and the time that each has for its answer.
const AGENTS_ASKED_MAX: usize = 2_000;
const AGENTS_AT_ONCE: usize = 200;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Questions to agents for the tasks before a restart. Beyond, only the present agent of each instance is asked.
const QUESTIONS_MAX: usize = 5 * AGENTS_ASKED_MAX;
/// Earlier tasks of an instance of a run that are searched. Some have only held a place, and never ran.
const EARLIER_TASKS_MAX: usize = 3;

/// Replaces the tasks by their predecessors if those are wanted, and finds the agent of a single task.
pub(super) async fn complete(
    response: &LogResponse,
    request: &ApiRequest,
    state: &State,
    found: &mut Selection,
) -> ApiResult<()> {
    let (query, search) = (&response.query, Search { response, state });
    let admit = || response.api.client_limits.admit_log_search(request, state);
    let id = &query.subject;
    if let (Subject::Task(task, named), [source]) = (id, &mut found.sources[..]) {
        if query.is_previous {
            let first = || {
                format!(
                    "{id} is the first run of its instance: there is none before it. Its own output: clusterctl logs {id}"
                )
            };
            let before = task_before(task).ok_or_else(|| ApiError::conflict(first()))?;
            *source = Source { has_tail: source.has_tail, ..Source::find(state, query, &before) };
        }
        if source.agent.is_none() && named.is_none() {
            let _permit = admit()?;
            let unknown = format!(
                "Task '{}' does not exist, and no agent has a log of it: those of ended tasks are deleted after a while, and no lost \
                 agent is asked. `clusterctl tasks` lists the present ones",
                source.task
            );
            source.agent = Some(search.among_all(source).await.ok_or(ApiError::not_found(unknown))?);
        } else if source.agent.is_none() || task.run().is_none() && query.cursors.is_empty() {
            // The results of a run may have the log of a lost agent, and a client that continues waits for it.
            source.agent = Some(logs::agent_of(state, &source.task, named.as_deref())?);
        }
    } else if query.is_previous {
        let _permit = admit()?;
        search.go_back(found).await;
        if found.sources.is_empty() && (!query.follows || matches!(id, Subject::Run(_))) {
            return Err(ApiError::conflict(format!(
                "there is no output from before a restart of {id}. Its present output: clusterctl logs {id}"
            )));
        }
    }
    Ok(())
}

struct Search<'a> {
    response: &'a LogResponse,
    state: &'a State,
}

impl Search<'_> {
    async fn go_back(&self, found: &mut Selection) {
        found.passed_over.extend(found.sources.iter().map(|source| source.task.clone()));
        // An ended task of an app was chosen because no present one has a predecessor.
        let mut later =
            Vec::from_iter(found.sources.extract_if(.., |it| !it.has_ended || it.task.run().is_some()));
        later.sort_by_key(|source| source.task.incarnation);
        let latest = later.iter().map(|source| (&source.task.instance, source)).collect::<BTreeMap<_, _>>();
        let mut restarted = Vec::from_iter(latest.into_values().filter(|source| source.task.incarnation > 1));
        let (count, most) = (restarted.len(), self.response.query.tasks_max);
        found.notes.extend((count > most).then(|| format!("these are the logs of {most} of {count} tasks")));
        restarted.truncate(most);
        let asks_all = restarted.len() * self.state.agents.len().min(AGENTS_ASKED_MAX) <= QUESTIONS_MAX;
        let earlier = join_all(restarted.iter().map(|latest| self.before(latest, asks_all))).await;
        for (latest, earlier) in restarted.into_iter().zip(earlier) {
            let (name, task) = (latest.name(), &latest.task);
            found.notes.extend(match earlier.as_ref().map(|earlier| earlier.task.incarnation) {
                Some(number) if number + 1 == task.incarnation => None,
                Some(number) => Some(format!("{name}: this is the output of task {number}; there is none of later ones before task {}", task.incarnation)),
                None if asks_all => Some(format!("no agent has the output of {name} before it was started again")),
                None => Some(format!("the agent of {name} has no earlier output; `clusterctl logs --previous {task}` asks all agents")),
            });
            found.sources.extend(earlier);
        }
    }

    /// Instances usually start again on the same agent, so that one is asked first.
    async fn before(&self, latest: &Source, asks_all: bool) -> Option<Source> {
        let depth = if latest.task.run().is_some() { EARLIER_TASKS_MAX } else { 1 };
        let mut without_log = None;
        for task in std::iter::successors(task_before(&latest.task), task_before).take(depth) {
            let known = Source::find(self.state, &self.response.query, &task);
            let mut source = Source { instance: latest.instance.clone(), has_tail: latest.has_tail, ..known };
            if let Some(agent) = source.agent.clone().filter(|_| depth > 1)
                && logs::agent_of(self.state, &task, Some(agent.as_str())).is_ok()
                && self.ask(agent, &source).await.is_none()
            {
                without_log.get_or_insert(source);
                continue;
            }
            if let (None, Some(agent)) = (&source.agent, &latest.agent) {
                source.agent = self.ask(agent.clone(), &source).await;
            }
            if source.agent.is_none() && asks_all {
                source.agent = self.among_all(&source).await;
            }
            if source.agent.is_some() {
                return Some(source);
            }
        }
        // Reading it says why it has no log.
        without_log
    }

    async fn among_all(&self, source: &Source) -> Option<AgentId> {
        let all = self.response.api.cluster.unrestricted().state();
        let connected = all.agents.values().filter(|agent| agent.presence == Presence::NotLost);
        let asking =
            Vec::from_iter(connected.take(AGENTS_ASKED_MAX).map(|agent| self.ask(agent.id.clone(), source)));
        stream::iter(asking).buffer_unordered(AGENTS_AT_ONCE).filter_map(ready).next().await
    }

    /// Returns the agent if it has the log.
    async fn ask(&self, agent: AgentId, source: &Source) -> Option<AgentId> {
        let container = container_id(self.state, &source.task, source.container.as_deref()).ok()?;
        let log =
            StreamSource::Log(OpenLog { tail_lines: Some(0), ..OpenLog::new(container, LogFile::Stdout) });
        let LogResponse { api, unread, .. } = self.response;
        let answer = async {
            let mut parts =
                api.cluster.open_task_stream(agent.clone(), log, Some(unread.clone())).await.ok()?;
            // An empty log may have no part.
            parts.recv().await.transpose().ok()
        };
        let answered = timeout(SEARCH_TIMEOUT, answer).await;
        answered.ok().flatten().map(|_| agent)
    }
}
