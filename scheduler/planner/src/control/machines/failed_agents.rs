//! Remembers on which agents the tasks of an app have failed recently, so that placement prefers others. This
//! is kept in the leader's memory only; a new leader knows the latest failure of each app from the state.

use std::collections::BTreeMap;

use base::backoff::Backoff;
use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use spec::wire::TaskState;
use state::{AppEntry, Event, Goal, KillReason, State, Task, task_id_range};

use crate::placement::FailedAgent;

const MINUTE_MILLIS: u64 = 60 * 1000;
/// Time after a failure in which the next one on the same agent continues the row. If no task has served there meanwhile, this
/// time begins when the agent is no longer avoided.
const ROW_MILLIS: u64 = 10 * MINUTE_MILLIS;
/// For how long failures in a row keep tasks away from an agent.
const AVOIDED: Backoff = Backoff::from_millis(MINUTE_MILLIS, 32 * MINUTE_MILLIS);
/// Maximum number of agents that are remembered for an app: those of the latest failures. Placement always ranks
/// more agents than this.
pub(in crate::control) const AGENTS_MAX: usize = 8;

/// The agents on which tasks have failed, by app. The agent of the oldest failure comes first.
#[derive(Clone, Debug, Default)]
pub(in crate::control) struct FailedAgents(BTreeMap<AppId, Vec<Failures>>);

/// The failures in a row of an app on an agent. A failure counts if its task was placed after the last one that counts: tasks
/// that fail together, for example because the machine has lost its power, are one failure.
#[derive(Clone, Debug)]
struct Failures {
    agent: AgentId,
    count: u32,
    /// Time of the last one.
    at: Timestamp,
}

impl Failures {
    /// Returns for how long after the last failure the agent is avoided: for a minute, and for twice as long with each after the
    /// third in a row. If it was longer at first, a restart would put the whole app on the other agents.
    fn avoided_millis(&self) -> u64 {
        AVOIDED.after(self.count.saturating_sub(3)).as_millis() as u64
    }

    /// Whether tasks of the app still prefer other agents. The launch delay is added, since the next task starts only after it. A
    /// task that was placed later and serves shows that the agent is good again.
    fn keep_tasks_away(&self, state: &State, entry: &AppEntry, now: Timestamp) -> bool {
        let delay_millis = entry.delay.map_or(0, |delay| delay.millis);
        if now.millis_since(self.at) >= delay_millis.saturating_add(self.avoided_millis()) {
            return false;
        }
        let Some(agent) = state.agents.get(&self.agent) else { return false };
        let mut tasks = agent.tasks.range(task_id_range(entry.app.id.clone()));
        !tasks.any(|id| {
            state.tasks.get(id).is_some_and(|task| task.staged_at > self.at && task.has_served(now))
        })
    }
}

impl FailedAgents {
    /// Records the failures of an applied entry.
    pub(in crate::control) fn on_event(&mut self, event: &Event, now: Timestamp) {
        match event {
            Event::AppGone { id } => drop(self.0.remove(id)),
            Event::TaskKill { task, reason: KillReason::Unhealthy | KillReason::Overdue } => {
                self.record(task, now);
            }
            Event::TaskEnded { task, state, .. } if task.goal == Goal::Running && is_failure(*state) => {
                self.record(task, now);
            }
            _ => {}
        }
    }

    fn record(&mut self, task: &Task, now: Timestamp) {
        let Some(app) = task.id.app() else { return };
        let agents = self.0.entry(app.clone()).or_default();
        agents.retain(|failures| now.millis_since(failures.at) < failures.avoided_millis() + ROW_MILLIS);
        let known = agents.iter().position(|failures| failures.agent == task.agent);
        if known.is_some_and(|known| task.staged_at <= agents[known].at) {
            return;
        }
        let before = known.map(|known| agents.remove(known));
        // The tasks of a slow crash loop serve for a while, too.
        let is_continued =
            |before: &Failures| now.millis_since(before.at) < ROW_MILLIS || !task.had_served(now);
        let count = before.filter(is_continued).map_or(0, |before| before.count).saturating_add(1);
        if agents.len() == AGENTS_MAX {
            agents.remove(0);
        }
        agents.push(Failures { agent: task.agent.clone(), count, at: now });
    }

    /// Returns the agents on which tasks of an app have failed recently.
    pub(in crate::control) fn of(&self, state: &State, entry: &AppEntry, now: Timestamp) -> Vec<FailedAgent> {
        let recorded = || self.0.get(&entry.app.id).into_iter().flatten();
        let latest = entry.last_failure().filter(|latest| recorded().all(|it| it.agent != latest.agent));
        let latest = latest.map(|latest| Failures { agent: latest.agent.clone(), count: 1, at: latest.at });
        let avoided =
            recorded().chain(&latest).filter(|failures| failures.keep_tasks_away(state, entry, now));
        avoided.map(|failures| (failures.agent.clone(), failures.count)).collect()
    }
}

fn is_failure(state: TaskState) -> bool {
    matches!(state, TaskState::Failed | TaskState::Error | TaskState::Dropped | TaskState::Gone)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::fixture::{add_app, add_task, app, cluster};

    use super::*;

    #[test]
    fn an_agent_is_avoided_for_longer_while_tasks_keep_failing_there_until_one_has_served() {
        let mut state = cluster(&[("a", "")]);
        let app = add_app(&mut state, app("/x", json!({})));
        let id = add_task(&mut state, &app, &AgentId::new("a"), &[]);
        let mut task = Task::clone(&state.remove_task(&id).expect("the task"));
        let (mut failed, mut now) = (FailedAgents::default(), Timestamp::from_millis(1_000_000));
        // Each task is placed when the agent is not avoided any more. The last one serves for some minutes.
        let mut fail = |served_minutes: Option<u64>| {
            (task.staged_at, task.started_at) = (now, served_minutes.map(|_| now));
            now = now.plus_millis(served_minutes.map_or(1, |minutes| minutes * MINUTE_MILLIS));
            failed.record(&task, now);
            let is_avoided = |at| !failed.of(&state, &state.apps[&app.id], at).is_empty();
            let minutes = (1..).find(|minutes| !is_avoided(now.plus_millis(minutes * MINUTE_MILLIS)));
            now = now.plus_millis(minutes.unwrap() * MINUTE_MILLIS);
            minutes.unwrap()
        };
        let minutes: Vec<u64> = (0..10).map(|_| fail(None)).collect();
        assert_eq!(minutes, [1, 1, 1, 2, 4, 8, 16, 32, 32, 32]);
        assert_eq!(fail(Some(5)), 1);
    }
}
