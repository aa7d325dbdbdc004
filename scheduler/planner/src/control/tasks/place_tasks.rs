//! Decides whether missing tasks may be placed now, and queues them (marathon.md sections 5.5 and 1.7).

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{AppId, GroupId, Owner, TaskId};
use base::time::Timestamp;
use spec::app::App;
use spec::primitives::resources::Resources;
use state::agent_condition::AgentConditions;
use state::{Agent, AppEntry, Command, Presence, State, task_id_range};

use crate::control::actions::AppActions;
use crate::control::apps::app_view::AppView;
use crate::control::leader_memory::LeaderMemory;
use crate::control::{RECHECK_MILLIS, apps::releases};
use crate::placement::{Priority, TaskDemand};
use crate::queue::{LineShape, QueueArrival, TurnResult};

/// Time for which the first agents that are back get no more than their share of an app. The other agents may look for the
/// leader for this long.
const RETURN_MILLIS: u64 = 10_000;
/// When more agents than this are back, apps no longer wait for the others: their tasks are spread widely enough.
const RETURNED_MAX: usize = 16;
/// Time from the beginning of a term in which the leader examines all apps. Tasks that are missing then may have been missing
/// before it led.
const EXAMINATION_MILLIS: u64 = 10_000;

/// The agents that are back while others are not, after an election or after a time in which no agent has answered. An app has
/// no more than its share on them. Otherwise, after a restart of all machines, the first agent that is back would get all
/// missing tasks.
#[derive(Debug)]
pub struct ReturnedAgents<'a> {
    returned: Vec<&'a Arc<Agent>>,
    /// Number of agents that take tasks, those included that are not back yet.
    known_count: usize,
}

impl<'a> ReturnedAgents<'a> {
    /// Returns the agents that are back, if an app may have no more than its share on them for now; `None` if apps need not
    /// wait for the others. The first agent was back at `began`.
    pub(in crate::control) fn of(
        state: &'a State,
        conditions: &AgentConditions,
        began: Timestamp,
        now: Timestamp,
    ) -> Option<Self> {
        let is_over = now < began || now.millis_since(began) >= RETURN_MILLIS;
        if is_over || !conditions.values().any(|condition| condition.is_disconnected) {
            return None;
        }
        let (mut returned, mut known_count) = (Vec::new(), 0);
        let takes_tasks = |agent: &&Arc<Agent>| agent.presence == Presence::NotLost && !agent.is_cordoned();
        for agent in state.agents.values().filter(takes_tasks) {
            known_count += 1;
            if conditions.get(&agent.id).is_none_or(|condition| !condition.is_silent_or_disconnected()) {
                returned.push(agent);
            }
            if returned.len() > RETURNED_MAX {
                return None;
            }
        }
        (!returned.is_empty()).then_some(Self { returned, known_count })
    }

    /// Returns how many of the missing tasks of an app may be placed now: with those that are there already, these agents
    /// get their share of the instances, rounded up.
    fn share_of(&self, state: &State, app: &App, missing: u32) -> u32 {
        // Tasks with volumes go where their data is.
        if app.has_local_data() {
            return missing;
        }
        let is_current = |task: &TaskId| state.tasks.get(task).is_some_and(|task| task.is_current(app));
        let tasks = self.returned.iter().flat_map(|agent| agent.tasks.range(task_id_range(app.id.clone())));
        let placed_count = tasks.filter(|task| is_current(task)).count();
        let share = (app.instances as usize * self.returned.len()).div_ceil(self.known_count);
        missing.min(u32::try_from(share.saturating_sub(placed_count)).unwrap_or(u32::MAX))
    }
}

/// Whether an app's missing tasks are placed now.
#[derive(Debug, Default)]
pub(in crate::control) struct PlacementDecision {
    /// The tasks to place now.
    pub(in crate::control) demand: Option<TaskDemand>,
    /// End of the launch delay, if there is one.
    pub(in crate::control) due: Option<Timestamp>,
}

/// Decides whether missing tasks may be placed now: not during the launch delay, not if this version has just found no agent, and
/// not the first ones of an app while another one has to run before. While agents come back, some of the tasks wait for these.
pub(in crate::control) fn decide_placement(
    memory: &mut LeaderMemory,
    view: &AppView<'_>,
    actions: &AppActions,
) -> PlacementDecision {
    let missing = actions.to_place;
    let Some(entry) = view.entry.filter(|_| missing > 0) else {
        memory.end_wait(view.id);
        memory.lost_places.forget_if(view.id, || view.max_placements() == 0);
        return PlacementDecision::default();
    };
    memory.begin_wait(view.id, view.now, || missing_since(view, entry, missing));
    if view.state.awaited_dependency(entry).is_some() {
        // No event of the other app causes this one to be examined again, so a timer does. The more apps have a timer, the
        // longer it is, so that at most one of them is examined in each millisecond.
        let pause = RECHECK_MILLIS.max(memory.queue.timer_count() as u64);
        memory.waiting.leave(&view.id.clone().into());
        return PlacementDecision { demand: None, due: Some(view.now.plus_millis(pause)) };
    }
    if view.state.stopping_peer(&entry.app).is_some() {
        memory.waiting.leave(&view.id.clone().into());
        return PlacementDecision { demand: None, due: Some(view.now.plus_millis(RECHECK_MILLIS)) };
    }
    let until = entry.delay.map(|delay| view.delayed_until(delay)).filter(|until| *until > view.now);
    if until.is_some() {
        memory.waiting.leave(&view.id.clone().into());
        return PlacementDecision { demand: None, due: until };
    }
    let app = view.state.allowed_placements(entry).definition;
    if memory.queue.is_blocked(&app) {
        if releases::needs_freed_resources(view, &app, actions) {
            memory.queue.lacking_resources.push(app);
        }
        return PlacementDecision::default();
    }
    let count = view.returned.map_or(missing, |returned| returned.share_of(view.state, &app, missing));
    let due = (count < missing).then(|| view.now.plus_millis(RECHECK_MILLIS));
    PlacementDecision { demand: (count > 0).then_some(TaskDemand { app, count }), due }
}

/// Returns since when an app misses tasks. A new leader takes that from the state: from the failures of the instances, from the
/// claims of their volumes and, for instances that have had no task yet, from the change that is being deployed. The state does
/// not say when other tasks were killed or lost, so the wait for the next ones counts from the beginning of the term.
fn missing_since(view: &AppView<'_>, entry: &AppEntry, missing: u32) -> Timestamp {
    if view.now.millis_since(view.term_began) >= EXAMINATION_MILLIS {
        return view.now;
    }
    let (missing, changed_at) = (missing as usize, entry.app.version);
    let failed = entry.unreplaced_failures().map(|failure| failure.at);
    let claims = view.state.idle_claims(view.id);
    // Volumes may be left from before the app was scaled down.
    let left = claims.iter().take(missing).map(|claim| claim.used_at.max(changed_at));
    let had_task = entry.pending_restarts.len() + claims.len();
    // Without a deployment no instance waits for its first task. A new one then takes the place of an instance whose task was
    // lost.
    let is_deploying = view.state.deployment_of(view.id).is_some();
    let requested = (is_deploying && missing > had_task).then_some(changed_at);
    failed.chain(left).chain(requested).fold(view.now, Timestamp::min)
}

/// Whether an app grows: it has as many tasks as when it was last fully deployed, or was never fully deployed, and misses more.
/// The tasks of other apps are placed first. A release needs more resources only until its old tasks end, and an app that has
/// lost a task needs its place again. Both would wait for ever if an app that grows took the last resources.
fn is_growing(state: &State, app: &AppId) -> bool {
    let Some(entry) = state.app(app).filter(|_| !state.is_restarting(app)) else { return false };
    let (stable, summary) = (entry.stable_definition(), entry.task_summary);
    // An app on every agent has no choice of place, so it goes before those that grow.
    !entry.app.per_agent && stable.is_none_or(|stable| summary.total - summary.surplus >= stable.instances)
}

/// Adds an app to the queue for a turn in this pass.
pub(in crate::control) fn join_queue(
    state: &State,
    memory: &mut LeaderMemory,
    tasks: &TaskDemand,
    now: Timestamp,
) {
    let (id, owner) = (&tasks.app.id, Owner::from(tasks.app.id.clone()));
    let arrival = QueueArrival {
        shape: LineShape::Own(owner.clone()),
        owner,
        rank: if is_growing(state, id) { Priority::GROWING_SERVICE } else { Priority::SERVICE },
        is_best_effort: false,
        since: memory.waits_since(id).unwrap_or(now),
        count: tasks.count,
        needs: Resources::default(),
    };
    memory.waiting.join(state, arrival);
}

/// Records why some tasks of an app could not be placed in its turn.
pub(in crate::control) fn record_result(
    state: &State,
    memory: &mut LeaderMemory,
    app: &App,
    result: TurnResult,
) {
    memory.queue.leaves_resources |= result.failures.iter().any(|failure| failure.leaves_resources);
    // No event says that a port is not kept any more, so these apps are tried again whenever their timer expires.
    let failures = result.failures.iter().filter(|failure| !failure.leaves_port);
    // Freed resources may bring a group below its maximum. If no agent was tried, that is also why there are victims.
    let is_over_maximum = result.obstacle.is_some() && result.failures.is_empty();
    let may_fit = failures.map(|failure| failure.has_eligible_agent).chain(is_over_maximum.then_some(true));
    if let Some(may_fit) = may_fit.max() {
        memory.queue.block(app, may_fit);
        // Surplus and unhealthy tasks can end to free resources: tasks of this app, and of apps that wait for its deployment.
        if state.deployment_of(&app.id).is_some() {
            memory.queue.mark_dirty(&app.id);
        }
    }
    memory.add_result(&app.id, result);
}

/// Leaves to the next pass the placements that may have to follow an earlier one to its agent, because that one creates a shared
/// volume of their group.
pub(in crate::control) fn postpone_sharers(
    state: &State,
    memory: &mut LeaderMemory,
    commands: &mut [Command],
) {
    let Some(Command::Place(placements)) = commands.last_mut() else { return };
    let mut chosen = BTreeMap::new();
    placements.retain(|placement| {
        let app = state.app(&placement.app).and_then(|entry| entry.definition_at(placement.version));
        let creates =
            app.is_some_and(|app| app.shared_volume_ids().iter().any(|id| state.shared_claim(id).is_none()));
        let stays = !creates
            || *chosen.entry(GroupId::of_app(&placement.app)).or_insert_with(|| placement.agent.clone())
                == placement.agent;
        if !stays {
            memory.queue.mark_dirty(&placement.app);
            memory.queue.leaves_resources = true;
        }
        stays
    });
}

/// Returns the time before which nothing is evicted, because agents that are not back yet may have room. The first agent was
/// back at `began`.
pub(in crate::control) fn evicts_from(
    conditions: &AgentConditions,
    began: Timestamp,
    now: Timestamp,
) -> Timestamp {
    let is_any_away = began <= now && conditions.values().any(|condition| condition.is_disconnected);
    if is_any_away { began.plus_millis(RETURN_MILLIS) } else { now }
}
