//! Names the agents on which an app that runs on every agent does not fit, and says why.

use base::time::Timestamp;
use planner::placement::{AgentLack, PlacementReason, QueueReport};
use spec::app::App;
use state::agent_condition::ClosedReason;
use state::feasibility::Reason;
use state::{Agent, AppEntry, State};

use super::wait::{Wait, WaitCause};
use crate::reasons::{Advice, AgentMisfit, WaitReason};

/// Maximum number of agents that a reason names.
const AGENTS_NAMED_MAX: usize = 10;

/// Returns the wait for the agents that have no task, and no place for one of this definition.
pub(super) fn missing_on_agents(state: &State, app: &App, report: Option<&QueueReport>) -> Option<Wait> {
    let since = report.map_or(app.version, |report| report.since);
    misfit_wait(state, app, state.vacant_agents(app).map(|agent| &**agent), report, since)
}

/// Returns the wait for the agents on which this definition does not fit, whatever task of its app they have. `None` unless it
/// runs on every agent.
pub fn unfit_agents(state: &State, app: &App) -> Option<Wait> {
    let agents = state.per_agent.get(&app.id)?.iter().filter_map(|id| state.agents.get(id));
    misfit_wait(state, app, agents.map(|agent| &**agent), None, app.version)
}

/// Returns the wait for the agents that keep an old task, because they have no place for a new one instead.
pub(super) fn outdated_on_agents(state: &State, entry: &AppEntry) -> Option<Wait> {
    let (app, wanted) = (&entry.app, state.per_agent.get(&entry.app.id)?);
    let old = state
        .tasks_of(&app.id)
        .filter(|task| task.is_wanted_but_outdated(app) && wanted.contains(&task.agent));
    let agents = old.filter_map(|task| state.agents.get(&task.agent)).map(|agent| &**agent);
    let wait = misfit_wait(state, app, agents, None, app.version)?;
    Some(Wait { reason: WaitReason::OldTaskStays(wait.reason.into()), ..wait })
}

fn misfit_wait<'s>(
    state: &State,
    app: &App,
    agents: impl Iterator<Item = &'s Agent>,
    report: Option<&QueueReport>,
    since: Timestamp,
) -> Option<Wait> {
    let misfit_on = state.misfits(app);
    let describe = |agent: &Agent| {
        // Only the leader knows the conditions of agents. Other entries of its sample may be from when the agent had a task.
        let mut sample = report.into_iter().flat_map(|report| &report.sample);
        let seen =
            sample.find(|it| it.agent == agent.id && it.reasons.first() >= Some(&Reason::AgentMaintenance));
        let reason = misfit_on(agent).or_else(|| seen?.reasons.first().copied())?;
        let cordoned = || PlacementReason::Lacks([AgentLack::Closed(ClosedReason::Cordoned)].into());
        let detail = seen.filter(|it| it.reasons.first() == Some(&reason)).map(|it| it.detail.clone());
        let detail = detail.or_else(|| (reason == Reason::AgentMaintenance).then(cordoned));
        Some(AgentMisfit { host: agent.info.hostname.clone(), reason, detail })
    };
    let mut misfits = agents.filter_map(describe);
    let named: Vec<AgentMisfit> = misfits.by_ref().take(AGENTS_NAMED_MAX).collect();
    let advice = match named.first()?.reason {
        Reason::AgentMaintenance => Advice::OpenAgents,
        Reason::InsufficientPorts => Advice::FreePort,
        Reason::UnfulfilledConstraint => Advice::ChangeRequirements,
        _ => Advice::MakeRoomThere,
    };
    let others = misfits.count();
    let (count, reason) = (named.len() + others, WaitReason::DoesNotFit { named, others });
    Some(Wait { count, advice: Some(advice), ..Wait::new(&app.id, WaitCause::Placement, reason, since) })
}
