//! The control loop: compares what is wanted with what exists, and yields commands. Pure.
//!
//! [`reconcile`] examines the apps that have changed or are due, decides about each from the state and from what this leader
//! remembers ([`LeaderMemory`]), and proposes commands; `apply` checks them again. The state says how far a deployment is, so a
//! new leader continues it. Only the leader remembers the agents on which tasks have failed, the ports and the resources that
//! apps have lost for the moment, the old tasks that wait for their successors, and the queue with its holds. Of
//! these a new leader knows only the little that follows from the state. [`ControlLoop`] calls [`reconcile`] again only when
//! all outcomes of the last commands are known and applied.
//!
//! `app_view` is one app as one pass sees it, and `actions` is what the pass has decided. `work_queue` has the apps to examine,
//! and tracks the steps of deployments. `scale`, `rolling_update` and `kill_selection` bring the number of tasks to what is
//! wanted, `releases` watches new tasks and decides about canaries and stopped deployments (`apps` has a worked case), `successors` keeps old tasks until
//! the next ones can start, `per_agent` decides about apps that run on every agent, `kill_delay` has tasks that clients use leave
//! DNS before they end, `failing_tasks` replaces unhealthy, overdue and unreachable tasks, `migrate` moves tasks away from
//! drained agents, and `place_tasks` has missing tasks placed, if possible not on the agents in `failed_agents`. `runs` does all
//! this for jobs, `gangs` for those with roles, and `arrays` for arrays. `turns` places apps and runs in the order of the queue.
//! `lost_places` keeps the ports and the resources of apps that are restarted. What people are told about all this is in
//! `diagnosis::waits`.

#[doc(hidden)]
pub mod actions;
mod apps;
mod control_loop;
mod jobs;
mod leader_memory;
mod machines;
mod tasks;
mod traffic;
#[doc(hidden)]
pub mod work_queue;

use std::collections::BTreeSet;
use std::sync::Arc;

use base::time::Timestamp;
use state::{ActionKind, AppPhase, Command, Deployment, Placement, Run, State};

use crate::placement::{PlacementPolicy, PlanOptions};

pub use actions::split_command;
use actions::{AppActions, CommandBuilder};
#[doc(hidden)]
pub use apps::app_view;
use apps::app_view::{AppView, ClockJump};
#[doc(hidden)]
pub use apps::successors;
pub use apps::successors::PrePullRequest;
pub use control_loop::{ControlLoop, NextAction};
#[doc(hidden)]
pub use jobs::runs;
use jobs::runs::RunExaminer;
pub use leader_memory::LeaderMemory;
#[doc(hidden)]
pub use tasks::kill_selection;
use tasks::place_tasks::ReturnedAgents;
pub use traffic::ingress_backends::IngressBackends;
pub use traffic::kill_delay::CachedNames;

/// Maximum number of tasks that one pass examines: the unsettled tasks of each app, and all tasks of an app of which some are
/// chosen to end. It bounds the cost of a pass, also after an election, when every app is examined.
const TASKS_EXAMINED_MAX: usize = 100_000;

/// Time after which an app is examined again if commands were proposed for it. If the commands were applied, their events cause
/// that earlier. If they were refused, only this timer does.
const RECHECK_MILLIS: u64 = 1_000;

/// Time without a session after which an agent is declared lost, unless `--agent-timeout` says otherwise.
pub const AGENT_TIMEOUT_MILLIS: u64 = 75_000;

/// Time from placement in which a task must run, unless `--task-launch-timeout` says otherwise. It is that of Marathon.
pub const LAUNCH_TIMEOUT_MILLIS: u64 = 300_000;

/// Settings of the control loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlSettings {
    /// Time from placement in which a task must be running; after it the task is replaced.
    pub launch_timeout_millis: u64,
    /// How placement ranks agents.
    pub placement: PlacementPolicy,
    /// Maximum number of tasks on one agent; simulated agents have no limit.
    pub tasks_per_agent: u32,
    /// Seconds for which clients may use an answer of DNS.
    pub dns_ttl_seconds: u32,
    /// Time without a session after which this master declares an agent lost.
    pub agent_timeout_millis: u64,
}

impl ControlSettings {
    /// Returns the options of a plan that is only looked at.
    pub fn plan_options<'a>(
        &self,
        conditions: &'a state::agent_condition::AgentConditions,
        now: Timestamp,
    ) -> crate::placement::PlanOptions<'a> {
        crate::placement::PlanOptions {
            policy: self.placement,
            tasks_per_agent: self.tasks_per_agent,
            conditions,
            failed: &[],
            pre_pulled: &[],
            now,
            seed: 0,
        }
    }
}

impl Default for ControlSettings {
    fn default() -> Self {
        Self {
            launch_timeout_millis: LAUNCH_TIMEOUT_MILLIS,
            placement: PlacementPolicy::default(),
            tasks_per_agent: crate::limits::AGENT_TASKS_MAX,
            dns_ttl_seconds: spec::dns::TTL_SECONDS,
            agent_timeout_millis: AGENT_TIMEOUT_MILLIS,
        }
    }
}

/// The result of one pass of the control loop.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReconcileResult {
    /// Commands to propose, in this order.
    pub commands: Vec<Command>,
    /// Time at which to call [`reconcile`] again if nothing is applied before.
    pub next_due: Option<Timestamp>,
}

/// Runs one pass of the control loop: examines the apps that are due and returns the commands for them.
pub fn reconcile(
    state: &State,
    memory: &mut LeaderMemory,
    now: Timestamp,
    seed: u64,
    settings: &ControlSettings,
) -> ReconcileResult {
    let term_began = memory.term_began(now);
    memory.queue.note_released_volumes(state);
    memory.mark_due(state, now);
    memory.queue.mark_unconfirmed(state);
    memory.queue.mark_per_agent(state);
    let (conditions, clock_jumps) = (memory.conditions.clone(), memory.clock_jumps);
    let ingress = memory.ingress.clone();
    let answered_since = memory.answered_since(state, now);
    let returned = ReturnedAgents::of(state, &conditions, answered_since, now);
    let is_any_silent_or_disconnected =
        conditions.values().any(|condition| condition.is_silent_or_disconnected());
    let successors = memory.successors.by_app();
    let mut builder = CommandBuilder::default();
    let mut examined = 0;
    while examined < TASKS_EXAMINED_MAX && !builder.is_full() && !memory.is_full() {
        let Some(app) = memory.queue.next_app(!builder.has_costly_app()) else {
            break;
        };
        let resources_wanted_on =
            memory.queue.take_resource_request(&app).filter(|_| !is_any_silent_or_disconnected);
        let ruling = state.app(&app).and_then(|entry| memory.visitors.ruling(entry)).cloned();
        let view = AppView {
            ruling: ruling.as_ref(),
            clock_jumps,
            term_began,
            conditions: &conditions,
            ingress: Some(&ingress),
            cached_names: memory.cached_names.get(&app).copied(),
            returned: returned.as_ref(),
            successors: successors.get(&app).map(AsRef::as_ref),
            found_no_resources: !is_any_silent_or_disconnected
                && state.app(&app).is_some_and(|entry| memory.queue.found_no_resources(&entry.app)),
            resources_wanted_on: resources_wanted_on.as_deref(),
            ..AppView::of(state, &app, now, settings)
        };
        let actions = decide(&view);
        examined += tasks_examined(&view, &actions);
        record_actions(memory, &mut builder, &view, actions);
    }
    builder.complete_steps(work_queue::completed_steps(state, &mut memory.queue));
    let examiner = RunExaminer { state, term_began, clock_jumps, now, settings };
    jobs::runs::examine_due(&examiner, &mut memory.runs, &mut memory.waiting, &mut builder);
    let (policy, tasks_per_agent) = (settings.placement, settings.tasks_per_agent);
    let failed = memory.failed_agents(state, builder.demands(), now);
    let pre_pulled = memory.successors.pre_pulled(state, builder.demands());
    let options = PlanOptions {
        policy,
        tasks_per_agent,
        conditions: &conditions,
        failed: &failed,
        pre_pulled: &pre_pulled,
        now,
        seed,
    };
    let evicts_from = tasks::place_tasks::evicts_from(&conditions, answered_since, now);
    let is_waiting = |run: &Run| examiner.examine(run).is_waiting;
    let placements = tasks::turns::take_turns(state, memory, &mut builder, options, evicts_from, is_waiting);
    apps::releases::request_resources(state, &mut memory.queue);
    let mut commands = builder.into_commands(placements, seed);
    postpone_refused(state, memory, &mut commands);
    tasks::place_tasks::postpone_sharers(state, memory, &mut commands);
    apps::successors::plan(state, memory, &commands, options);
    ReconcileResult { commands, next_due: memory.next_due(now) }
}

/// Returns all actions that one app needs now.
#[doc(hidden)]
pub fn decide(view: &AppView<'_>) -> AppActions {
    let mut actions = AppActions::default();
    if apps::visitors::reject_new_tasks(view, &mut actions) {
        return actions;
    }
    tasks::failing_tasks::handle_unreachable(view, &mut actions);
    tasks::failing_tasks::replace_overdue(view, &mut actions);
    tasks::failing_tasks::replace_stranded(view, &mut actions);
    tasks::failing_tasks::replace_unconfirmed(view, &mut actions);
    tasks::failing_tasks::replace_unhealthy(view, &mut actions);
    apps::releases::end_watch(view, &mut actions);
    let paused = view.entry.filter(|_| matches!(view.phase, AppPhase::Paused(_)));
    if paused.is_some_and(|entry| view.state.unmet_dependency(entry).is_some()) {
        // No event of the other app has this one examined.
        actions.set_due(view.now.plus_millis(RECHECK_MILLIS / 2));
    }
    if let Some((entry, app)) = view.entry.zip(view.per_agent_definition()) {
        apps::per_agent::decide(view, entry, app, &mut actions);
        traffic::kill_delay::delay_kills(view, &mut actions);
        return actions;
    }
    machines::migrate::end_overdue(view, &mut actions);
    if let Some(entry) = view.entry.filter(|entry| !view.is_ending() && entry.app.schedule.is_some())
        && let app = view.state.effective_definition(entry)
        && app.schedule.is_some()
    {
        apps::scheduled::decide(view, entry, &app, &mut actions);
        return actions;
    }
    machines::migrate::follow_peers(view, &mut actions);
    match (view.app, view.phase) {
        (None, _) => apps::scale::remove_tasks(view, &mut actions),
        (Some(app), AppPhase::Maintained) => apps::scale::maintain(view, app, &mut actions),
        (Some(app), AppPhase::Paused(deployment)) => {
            apps::releases::keep_tasks(view, app, deployment, &mut actions)
        }
        (Some(app), AppPhase::Changing(kind, deployment)) => match kind {
            ActionKind::StopApplication => apps::scale::remove_tasks(view, &mut actions),
            // `apply` completes `StartApplication` at once, so the control loop never sees it.
            ActionKind::StartApplication | ActionKind::ScaleApplication => {
                apps::scale::scale(view, app, deployment, &mut actions);
            }
            ActionKind::RestartApplication => {
                apps::rolling_update::replace_tasks(view, app, deployment, &mut actions)
            }
        },
    }
    apps::members::keep_majority(view, &mut actions);
    apps::successors::hold_kills(view, &mut actions);
    traffic::kill_delay::delay_kills(view, &mut actions);
    actions
}

/// Returns the number of tasks that were examined for these actions, plus one for the app itself. If tasks
/// are ended, they were chosen among all tasks of the app.
fn tasks_examined(view: &AppView<'_>, actions: &AppActions) -> usize {
    let has_chosen = !actions.decommission.is_empty() || !actions.delay_kill.is_empty();
    let settled = if has_chosen || view.per_agent_definition().is_some() { view.settled.count } else { 0 };
    1 + view.unsettled.len() + settled
}

/// Adds the actions for one app to the commands of the pass, and sets the time at which the app is examined
/// again.
fn record_actions(
    memory: &mut LeaderMemory,
    builder: &mut CommandBuilder,
    view: &AppView<'_>,
    actions: AppActions,
) {
    memory.queue.record_progress(view.id, view.deployment, actions.is_done);
    let placement = tasks::place_tasks::decide_placement(memory, view, &actions);
    memory.successors.record(view, &actions, placement.demand.is_some());
    let due = [actions.due, placement.due].into_iter().flatten().min();
    let taken = builder.add_app(actions, placement.demand);
    let confirm = taken.has_any.then(|| view.now.plus_millis(RECHECK_MILLIS));
    memory.queue.set_timer(view.id, due.into_iter().chain(confirm).min());
    if taken.is_partial {
        memory.queue.mark_dirty(view.id);
    }
    if taken.is_deferred {
        memory.queue.defer_costly(view.id);
    }
}

/// Leaves to the next pass what `apply` would ignore because of the commands before it: a second change of the same deployment,
/// and placements of its apps. The tasks of these apps may start from another definition once a step is complete, or the
/// deployment is stopped or reverted.
fn postpone_refused(state: &State, memory: &mut LeaderMemory, commands: &mut Vec<Command>) {
    let changed_by = |command: &Command| match command {
        Command::CompleteStep { id, .. } | Command::RevertDeployment { id, .. } => Some(*id),
        Command::FailRelease { app, .. } => Some(state.deployment_of(app)?.id),
        _ => None,
    };
    let mut changed = BTreeSet::new();
    commands.retain(|command| changed_by(command).is_none_or(|id| changed.insert(id)));
    // A deployment that waits for a changed one may go on.
    let is_changed = |deployment: &Arc<Deployment>| {
        changed.contains(&deployment.id) || deployment.after.iter().any(|id| changed.contains(id))
    };
    let is_refused = |placement: &mut Placement| state.deployment_of(&placement.app).is_some_and(is_changed);
    // Placements come last.
    if let Some(Command::Place(placements)) = commands.last_mut().filter(|_| !changed.is_empty()) {
        for placement in placements.extract_if(.., is_refused) {
            memory.queue.mark_dirty(&placement.app);
            // Other apps have not got these resources in this pass, and this one may not need them any more.
            memory.queue.leaves_resources = true;
        }
        if placements.is_empty() {
            commands.pop();
        }
    }
}
