//! Finds the apps that a rolling restart would spread better, by placing their tasks again in a copy of the state.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::AgentId;
use spec::app::App;
use state::{AppPhase, State, healthy_tasks_left_by_strategy};

use crate::placement::{self, AgentIndex, PlanOptions, TASK_CPUS_MILLI, TaskDemand};

/// A move for load alone must leave its target below this share of the source's load, so that tasks don't move back and forth.
const LOAD_RATIO_MAX: f64 = 0.9;

/// Why the restart of an app might fail requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartRisk {
    /// A deployment runs, or a task does not serve.
    #[error("it is being deployed, or not all of its tasks are healthy")]
    Unsettled,
    /// Nothing would serve for a while.
    #[error("its upgrade strategy stops the last task before a new one is ready")]
    StopsFirst,
    /// A new task would count as ready at once.
    #[error("it has no health check, so a new task may get requests before it listens")]
    Unchecked,
}

/// Whether new tasks of an app would share fewer agents with each other, or go to clearly emptier ones.
pub fn would_spread(index: &mut AgentIndex, state: &State, app: &Arc<App>, options: PlanOptions<'_>) -> bool {
    if app.per_agent || app.start_on_attach || !state.tasks_of(&app.id).all(|task| task.can_move()) {
        return false;
    }
    let mut without = state.clone();
    let mut counts: BTreeMap<&AgentId, (u64, u64)> = BTreeMap::new();
    let mut count = 0;
    for task in state.tasks_of(&app.id) {
        without.remove_task(&task.id);
        counts.entry(&task.agent).or_default().0 += 1;
        count += 1;
    }
    let plan = placement::place(index, &without, &[TaskDemand { app: app.clone(), count }], options);
    if plan.placements.len() < count as usize {
        return false;
    }
    for placement in &plan.placements {
        counts.entry(&placement.agent).or_default().1 += 1;
    }
    let crowding_before: u64 = counts.values().map(|(before, _)| before * before).sum();
    let crowding_after: u64 = counts.values().map(|(_, after)| after * after).sum();
    if crowding_after != crowding_before {
        return crowding_after < crowding_before;
    }
    let mut source_load = 0.0_f64;
    let mut target_load = 0.0_f64;
    for (agent, (before, after)) in counts {
        if before > after {
            source_load = source_load.max(load(&without, agent, app, before));
        } else if after > before {
            target_load = target_load.max(load(&without, agent, app, after));
        }
    }
    target_load < source_load * LOAD_RATIO_MAX
}

/// Returns the taken share of an agent's scarcer resource, with `count` more tasks of an app.
fn load(state: &State, agent: &AgentId, app: &App, count: u64) -> f64 {
    let Some(agent) = state.agents.get(agent) else { return 0.0 };
    let each = app.resources();
    let overhead = (agent.tasks.len() as u64 + count) * TASK_CPUS_MILLI;
    let share = |used: u64, capacity: u64| used as f64 / capacity.max(1) as f64;
    let cpus = agent.reserved.cpus_milli + count * each.cpus_milli + overhead;
    let mem = agent.expected_mib() + count * (each.mem_mib + state.unreserved_mib(&app.id, each.mem_mib));
    share(cpus, agent.info.capacity.cpus_milli).max(share(mem, agent.info.capacity.mem_mib))
}

/// Returns why an app should not be restarted unasked.
pub fn restart_risk(state: &State, app: &App) -> Option<RestartRisk> {
    let settled = state.tasks_of(&app.id).filter(|task| task.is_settled()).count();
    let inputs = state.app(&app.id).and_then(|entry| entry.inputs_of(app.config_version()));
    let has_check = !app.health_checks.is_empty()
        || !app.readiness_checks.is_empty()
        || app.heeds_image_check() && inputs.is_some_and(|inputs| inputs.passes_image_check)
        || app
            .pod
            .iter()
            .flat_map(|pod| pod.all_containers())
            .any(|container| container.health_check.is_some());
    // A container can be called by name on a port that it doesn't declare.
    let may_listen =
        app.image().is_some() || !app.is_host_mode() || !app.ports().is_empty() && !app.has_unused_port();
    if !matches!(state.phase(&app.id), AppPhase::Maintained) || settled != app.instances as usize {
        Some(RestartRisk::Unsettled)
    } else if healthy_tasks_left_by_strategy(app) == 0 {
        Some(RestartRisk::StopsFirst)
    } else {
        (may_listen && !has_check).then_some(RestartRisk::Unchecked)
    }
}
