//! Puts what keeps an app from serving now before what has happened to it earlier. A release that stopped ten minutes ago does
//! not explain why the old task is gone.

use std::sync::Arc;

use base::time::Timestamp;
use state::agent_condition::ObservedConditions;
use state::{AppEntry, State, Task};

use super::wait::{Wait, WaitCause};
use crate::reasons::WaitReason;

/// Returns the waits of an app with the present causes first: agents that are lost or not responding, then missing capacity.
pub fn present_cause_first(
    state: &State,
    entry: &AppEntry,
    agents: &ObservedConditions,
    mut waits: Vec<Wait>,
    now: Timestamp,
) -> Vec<Wait> {
    waits.sort_by_cached_key(|wait| (!wait.is_for_absent_agents(state, agents), !wait.is_for_capacity()));
    let is_named = waits.first().is_some_and(|wait| wait.is_for_silent_agents(state, agents));
    silent_wait(state, entry, agents, now).filter(|_| !is_named).into_iter().chain(waits).collect()
}

impl Wait {
    /// Whether tasks are missing or do not start because their agents are lost or not responding.
    pub(crate) fn is_for_absent_agents(&self, state: &State, agents: &ObservedConditions) -> bool {
        let is_lost =
            || self.tasks.iter().filter_map(|task| state.tasks.get(task)).any(|task| task.is_unreachable());
        self.cause == WaitCause::Data
            || self.cause == WaitCause::Start && (is_lost() || self.is_for_silent_agents(state, agents))
    }

    /// Whether no agent can take missing tasks.
    pub(crate) fn is_for_capacity(&self) -> bool {
        matches!(
            self.cause,
            WaitCause::Drain | WaitCause::Placement | WaitCause::Infeasible | WaitCause::Ports
        )
    }
}

/// Returns the wait for tasks that served when their agents were last heard. The state shows them as serving until the agents
/// are marked lost.
fn silent_wait(state: &State, entry: &AppEntry, agents: &ObservedConditions, now: Timestamp) -> Option<Wait> {
    agents.silent_agents().next()?;
    let is_silent = |task: &&Arc<Task>| task.is_serving() && agents.silent_seconds(&task.agent).is_some();
    let tasks: Vec<&Arc<Task>> = state.tasks_of(&entry.app.id).filter(is_silent).collect();
    let agent = state.agents.get(&tasks.first()?.agent)?;
    let has_others = tasks.iter().any(|task| task.agent != agent.id);
    let reason = WaitReason::OnSilentAgent { host: agent.info.hostname.clone(), has_others };
    let wait = Wait::new(&entry.app.id, WaitCause::Start, reason, agents.silent_since(&agent.id, now)?);
    Some(wait.for_tasks(tasks.into_iter()))
}
