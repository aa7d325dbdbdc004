//! Counts the tasks on agents that do not answer. The state goes on showing them as the agent last reported, until it is
//! declared lost, although they may have ended. Where only the disk or Docker does not answer, the state is right, but no task
//! ends.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{AppEntry, Condition, State, Task, UnsettledTasks};

/// The tasks on silent agents.
#[derive(Clone, Debug, Default)]
pub struct SilentTasks {
    by_app: BTreeMap<AppId, SilentCounts>,
    /// Number of those that ran, runs of jobs included.
    pub running: usize,
    is_leader_cut_off: bool,
}

/// What the tasks of an app on silent agents did when these were last heard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SilentCounts {
    /// Number of tasks in any condition.
    pub total: usize,
    /// Number of tasks that are being ended, also where only the disk or Docker does not answer. New ones may have to wait for
    /// their end.
    pub ending: usize,
    /// Number of running tasks.
    pub running: usize,
    /// Number of healthy tasks.
    pub healthy: usize,
    /// Number of tasks that served.
    pub serving: usize,
    /// One of the agents; `None` without tasks.
    pub agent: Option<AgentId>,
    /// Whether there are other agents.
    pub has_others: bool,
}

impl SilentCounts {
    /// Counts the tasks of one app. The cost grows with the number of its tasks.
    pub fn of(state: &State, agents: &ObservedConditions, app: &AppId) -> Self {
        let mut counts = Self::default();
        let is_silent = |task: &&Arc<Task>| agents.silent_seconds(&task.agent).is_some();
        let tasks = || state.tasks_of(app).filter(|task| !task.is_unreachable());
        tasks().filter(is_silent).for_each(|task| counts.add(task));
        counts.ending += tasks().filter(|task| cannot_end(task, agents)).count();
        counts
    }

    fn add(&mut self, task: &Task) {
        self.ending += usize::from(task.condition == Condition::Killing);
        self.running += usize::from(task.condition == Condition::Running);
        self.healthy += usize::from(task.is_healthy());
        self.serving += usize::from(task.is_serving());
        self.add_any(&task.agent);
    }

    /// Counts a settled task, which runs and serves.
    fn add_settled(&mut self, agent: &AgentId) {
        self.running += 1;
        self.healthy += 1;
        self.serving += 1;
        self.add_any(agent);
    }

    fn add_any(&mut self, agent: &AgentId) {
        self.total += 1;
        let first = self.agent.get_or_insert_with(|| agent.clone());
        self.has_others |= *first != *agent;
    }
}

/// Whether the task is being ended, and the disk of its agent or Docker does not answer.
fn cannot_end(task: &Task, agents: &ObservedConditions) -> bool {
    task.condition == Condition::Killing && agents.cannot_end(task)
}

impl SilentTasks {
    /// Counts the tasks of a state. The cost grows with the number of tasks on silent agents. There may be very many while
    /// the leader is busy, so that only those that are not settled are looked up.
    pub fn of(state: &State, agents: &ObservedConditions) -> Self {
        let mut running = 0;
        let mut by_app: HashMap<&AppId, (Option<&UnsettledTasks>, SilentCounts)> = HashMap::new();
        for agent in agents.silent_agents().filter_map(|agent| state.agents.get(agent)) {
            for id in &agent.tasks {
                // Unreachable tasks are those of agents that were declared lost.
                let task = || state.tasks.get(id).filter(|task| !task.is_unreachable());
                let Some(app) = id.app() else {
                    running += usize::from(task().is_some_and(|task| task.condition == Condition::Running));
                    continue;
                };
                let (unsettled, counts) = by_app.entry(app).or_insert_with(|| {
                    (state.apps.get(app).map(|entry| &entry.unsettled), SilentCounts::default())
                });
                if unsettled.is_some_and(|unsettled| !unsettled.contains(id)) {
                    counts.add_settled(&agent.id);
                } else if let Some(task) = task() {
                    counts.add(task);
                }
            }
        }
        let conditions = agents.of_agents().iter();
        let holding = conditions.filter(|(_, it)| it.machine.is_disk_silent || it.machine.docker.is_some());
        for task in holding.flat_map(|(agent, _)| state.tasks_on(agent)) {
            if let Some(app) = task.id.app().filter(|_| cannot_end(task, agents)) {
                by_app.entry(app).or_default().1.ending += 1;
            }
        }
        running += by_app.values().map(|(_, counts)| counts.running).sum::<usize>();
        let by_app = by_app.into_iter().map(|(app, (_, counts))| (app.clone(), counts)).collect();
        Self { by_app, running, is_leader_cut_off: agents.is_leader_cut_off(state) }
    }

    /// Whether the only trouble of an app is that its agents are not heard, while the leader assumes that it is cut off. Then the
    /// tasks are left where they are, and probably serve.
    pub fn may_serve(&self, state: &State, entry: &AppEntry, now: Timestamp) -> bool {
        self.is_leader_cut_off
            && self.by_app.get(&entry.app.id).is_some_and(|silent| silent.serving > 0)
            && state.unreachable_count(&entry.app.id) == 0
            && state.down_since(entry, now).is_none()
    }

    /// Returns the counts of one app.
    pub fn of_app(&self, app: &AppId) -> SilentCounts {
        self.by_app.get(app).cloned().unwrap_or_default()
    }

    /// Returns the number of instances of an app that wait for a lost agent, or for the end of tasks on a silent one.
    pub fn unreachable_count(&self, state: &State, entry: &AppEntry) -> usize {
        state.unreachable_count(&entry.app.id) + self.held_instances(state, entry)
    }

    /// Returns the number of instances of an app that can start only when tasks on silent agents have ended.
    fn held_instances(&self, state: &State, entry: &AppEntry) -> usize {
        let Some(silent) = self.by_app.get(&entry.app.id).filter(|silent| silent.ending > 0) else {
            return 0;
        };
        let unsettled = state.unsettled_tasks(&entry.app.id).into_iter();
        let ending = unsettled.filter(|task| task.condition == Condition::Killing).count();
        let staying = (entry.task_summary.total as usize).saturating_sub(ending);
        let startable = state.allowed_placements(entry).count as usize;
        (entry.app.instances as usize).saturating_sub(staying + startable).min(silent.ending)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;
    use state::agent_condition::AgentCondition;
    use state::testing::fixture;

    use super::*;

    #[test]
    fn the_counts_of_all_apps_are_those_of_each_app() {
        let mut state = fixture::cluster(&[("a", ""), ("b", ""), ("c", "")]);
        let apps = ["/db", "/web"].map(|id| fixture::add_app(&mut state, fixture::app(id, json!({}))));
        let conditions = [Condition::Running, Condition::Killing, Condition::Staging, Condition::Unreachable];
        for agent in ["a", "b", "c"].map(AgentId::new) {
            for app in &apps {
                for condition in conditions {
                    let task = fixture::add_task(&mut state, app, &agent, &[]);
                    fixture::update_task(&mut state, &task, |task| task.condition = condition);
                }
            }
        }
        let silent = || AgentCondition { silent_since: Some(Duration::ZERO), ..AgentCondition::default() };
        let silent = ["a", "c"].map(|agent| (AgentId::new(agent), Arc::new(silent())));
        let agents = ObservedConditions::new(Arc::new(silent.into()), Duration::from_secs(5));
        let all = SilentTasks::of(&state, &agents);
        assert_eq!(all.running, 4);
        for app in &apps {
            let counts = all.of_app(&app.id);
            assert_eq!(counts, SilentCounts::of(&state, &agents, &app.id));
            let numbers = (counts.total, counts.ending, counts.running, counts.serving, counts.has_others);
            assert_eq!(numbers, (6, 2, 2, 2, true));
        }
    }
}
