//! Decides about releases ([`state::Release`]): ends the watch of new tasks that have served for long
//! enough, starts canaries and promotes them when their time has come, keeps the tasks of a paused
//! deployment, and reverts a stopped one if the app asks for that.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use spec::wire::TaskState;
use state::{
    AppEntry, AppPhase, Command, Condition, Deployment, Goal, KillReason, State, Task, canary_count,
    max_capacity, resources_by_agent,
};

use super::app_view::AppView;
use super::visitors;
use crate::control::actions::AppActions;
use crate::control::work_queue::WorkQueue;
use crate::control::{RECHECK_MILLIS, TASKS_EXAMINED_MAX, machines::migrate, tasks::kill_selection};

/// Time after which a revert that was refused is tried again. What prevents it may end without a change of the app.
const REVERT_RETRY_MILLIS: u64 = 10_000;

/// Ends the watch of tasks that have served for long enough, and sets the time of the next one. Canaries are
/// watched until they are promoted or stopped, and tasks whose agents do not answer until these do.
pub(in crate::control) fn end_watch(view: &AppView<'_>, actions: &mut AppActions) {
    let Some(entry) = view.entry else { return };
    if visitors::prolong_watch(view, actions) {
        return;
    }
    let has_canaries = view.state.deployment_of(view.id).is_some_and(|one| one.has_canaries(view.id));
    let is_canary =
        |task: &Task| has_canaries && !task.is_outdated(&entry.app) || is_superseded_canary(view, task);
    for task in view.unsettled.iter().filter(|task| !is_canary(task)) {
        match view.watched_until(task) {
            Some(until) if until <= view.now && view.is_silent(task) => {
                actions.set_due(view.now.plus_millis(RECHECK_MILLIS));
            }
            Some(until) if until <= view.now => actions.end_watch.push(task.id.clone()),
            Some(until) => actions.set_due(until),
            None => {}
        }
    }
}

/// Returns the command that stops a release whose new task has not opened the port of a route in time. Until then, it sets that time.
pub(in crate::control) fn closed_port(
    view: &AppView<'_>,
    app: &App,
    actions: &mut AppActions,
) -> Option<Command> {
    view.deployment?.release(view.id)?;
    for task in view.unsettled.iter().filter(|task| task.is_current(app)) {
        let Some(deadline) = view.state.port_deadline(task) else { continue };
        let deadline = view.on_current_clock(deadline);
        if deadline > view.now {
            actions.set_due(deadline);
            continue;
        }

        let message = task.awaited_port()?.to_owned();
        return Some(Command::FailRelease {
            app: app.id.clone(),
            version: app.version,
            agent: task.agent.clone(),
            message,
        });
    }
    None
}

fn is_superseded_canary(view: &AppView<'_>, task: &Task) -> bool {
    view.entry.is_some_and(|entry| view.state.is_superseded_canary(entry, task))
}

/// Stops the superseded canaries that `minimumHealthCapacity` can spare, and returns whether there were any. Nobody has promoted
/// them, so they fill no instance: a missing stable task starts beside them, and they stop once it is healthy.
fn end_superseded_canaries(view: &AppView<'_>, actions: &mut AppActions) -> bool {
    let is_superseded =
        |task: &&&Arc<Task>| task.goal != Goal::Decommissioned && is_superseded_canary(view, task);
    let (healthy, unhealthy): (Vec<_>, Vec<_>) = view
        .unsettled
        .iter()
        .filter(is_superseded)
        .partition(|task| task.goal == Goal::Running && task.is_healthy());
    let spared = if healthy.is_empty() { 0 } else { healthy_beyond_minimum(view) };

    let before = actions.decommission.len();
    let ended = unhealthy.into_iter().chain(healthy.into_iter().take(spared));
    actions.decommission.extend(ended.map(|task: &&Arc<Task>| (task.id.clone(), KillReason::Surplus)));
    actions.decommission.len() > before
}

/// Returns how many healthy tasks an app has beyond its `minimumHealthCapacity`. New tasks count once their watch is over.
fn healthy_beyond_minimum(view: &AppView<'_>) -> usize {
    let Some(entry) = view.entry else { return 0 };
    if mutants::is_enabled(Mutant::StopNeededCanary) {
        return usize::MAX;
    }
    let counts = |task: &&&Arc<Task>| {
        let is_proven = task.watched_since.is_none() || task.is_outdated(&entry.app);
        task.goal == Goal::Running && task.is_healthy() && is_proven
    };
    let healthy = view.settled.count + view.unsettled.iter().filter(counts).count();
    let minimum = view.state.healthy_tasks_left_by_rollout(&view.state.effective_definition(entry));
    healthy.saturating_sub(minimum as usize)
}

/// Whether a task counts among the instances of an app whose release is under way.
fn counts_as_instance(view: &AppView<'_>, task: &Task) -> bool {
    migrate::stays_on_agent(task) && !is_superseded_canary(view, task)
}

/// Whether launches are delayed because tasks had failed before this deployment. `apply` ends the delay only if the definition
/// changes. The same one may be deployed again after a person has cancelled its release without going back. What was wrong may be
/// mended, such as the image, so the deployment begins without the delay, and does not stop for these failures.
pub(in crate::control) fn has_earlier_delay(view: &AppView<'_>, deployment: &Deployment) -> bool {
    let delay = view.entry.and_then(|entry| entry.delay);
    delay.is_some_and(|delay| delay.grown_at < deployment.version)
}

/// Returns the command that stops the release of an app if a new task has failed after its watch. `apply` itself stops a
/// release only for tasks that are still watched, so tasks that live a little longer would replace every good one. `None` for
/// commands that end with status 0 after their watch, since they are started again, for tasks that fail on one agent only, for a
/// deployment that goes back, and when the release is over.
pub(in crate::control) fn late_failure(
    view: &AppView<'_>,
    app: &App,
    deployment: &Deployment,
) -> Option<Command> {
    let is_watched = deployment.release(view.id).is_some()
        && deployment.reverts.is_none()
        && !app.run_to_completion
        // `apply` judges its crashes, also after the watch.
        && !app.restart_in_place
        && app.upgrade_strategy.release.watches_tasks();
    // A stop ends the launch delay. So a release that is tried again does not stop for the earlier failure.
    let entry = view.entry.filter(|entry| is_watched && entry.delay.is_some())?;
    let last = entry.failures.last().filter(|failure| entry.is_of_current_config(failure))?;
    let has_failed =
        last.is_own_fault() && last.state != TaskState::Finished && !view.state.tolerates_failures(entry);
    has_failed.then(|| Command::FailRelease {
        app: app.id.clone(),
        version: app.version,
        agent: last.agent.clone(),
        message: last.message.clone(),
    })
}

/// Reverts a stopped deployment if the app asks for that and can go back. Returns whether it does.
pub(in crate::control) fn revert(
    view: &AppView<'_>,
    app: &App,
    deployment: &Deployment,
    actions: &mut AppActions,
) -> bool {
    if deployment.wants_revert(app) {
        match view.state.revert_refusal(deployment, view.now) {
            None => actions.revert = Some(deployment.id),
            Some(_) => actions.set_due(view.now.plus_millis(REVERT_RETRY_MILLIS)),
        }
    }
    actions.revert.is_some()
}

/// Keeps the tasks of an app whose deployment is stopped, waits for another deployment, or changes other apps first. Missing
/// tasks are started, and only tasks that have to move to other agents are replaced. Surplus tasks end if the app waits for a
/// deployment that lacks resources. An app without a stable definition has no tasks to keep.
pub(in crate::control) fn keep_tasks(
    view: &AppView<'_>,
    app: &App,
    deployment: &Deployment,
    actions: &mut AppActions,
) {
    if revert(view, app, deployment, actions) {
        return;
    }
    let Some(entry) = view.entry else { return };
    let Some(stable) = entry.stable_definition() else { return };
    if end_superseded_canaries(view, actions) {
        return;
    }
    let most = stable.instances.max(app.instances);
    if deployment.awaited().is_some() && !deployment.has_canaries(view.id) {
        // The other deployment will probably need their resources.
        free_resources(view, app, most, None, actions);
    } else {
        end_surplus_old(view, app, most.min(most_beside_new(view, app)), actions);
    }
    if view.resources_wanted_on.is_some()
        && actions.decommission.is_empty()
        && let Some(wanted) = wanted_by_both(entry)
    {
        free_resources(view, app, wanted, view.resources_wanted_on, actions);
    }
    actions.to_place = view.max_placements();
    migrate::end_migrating(view, &view.state.effective_definition(entry), actions);
}

/// Starts canaries beside the old tasks, and moves tasks to other agents if they have to. Canaries are promoted when all
/// of them have served for `canarySeconds`, if the app has that.
pub(in crate::control) fn run_canaries(view: &AppView<'_>, app: &App, actions: &mut AppActions) {
    if end_superseded_canaries(view, actions) || end_surplus_canaries(view, app, actions) {
        return;
    }
    let promotion = promotion_time(view, app);
    match promotion {
        Some(at) if at > view.now => actions.set_due(at),
        Some(_) if !visitors::prolong_watch(view, actions) => {
            actions.promote = Some(app.id.clone());
            return;
        }
        _ => {}
    }
    let kept =
        view.entry.filter(|_| !view.lacks_resources(app)).map(|entry| view.state.kept_instances(entry));
    end_surplus_old(view, app, kept.unwrap_or(app.instances), actions);
    actions.to_place = view.max_placements();
    if let Some(entry) = view.entry {
        // A release that replaced a half-done one has more new tasks than its canaries, and they take room too.
        let most = max_capacity(app).max(entry.stable_definition().map_or(0, |stable| max_capacity(stable)));
        let summary = entry.task_summary;
        if !view.state.effective_definition(entry).per_agent {
            actions.to_place = actions.to_place.min(most.saturating_sub(summary.total - summary.surplus));
        }
        // A surplus canary takes room until it has ended.
        let is_surplus = |task: &Task| task.goal == Goal::Decommissioned && !task.is_outdated(app);
        if view.unsettled.iter().any(|task| is_surplus(task) && task.condition == Condition::Killing) {
            let room = max_capacity(app).saturating_sub(entry.task_summary.total);
            actions.to_place = actions.to_place.min(room);
        }
        migrate::end_migrating(view, &view.state.effective_definition(entry), actions);
    }
}

/// Stops canaries beyond the wanted number, and returns whether there were any: some may have come back with their agent after
/// they were replaced.
fn end_surplus_canaries(view: &AppView<'_>, app: &App, actions: &mut AppActions) -> bool {
    let is_canary =
        |task: &Task| !task.is_outdated(app) && task.watched_since.is_some() && migrate::stays_on_agent(task);
    let count = view.unsettled.iter().filter(|task| is_canary(task)).count();
    let surplus = count.saturating_sub(canary_count(app) as usize);
    kill_selection::end_surplus(view, app, is_canary, &[], surplus, actions);
    surplus > 0
}

/// Returns the time at which the canaries are promoted if all go on serving; `None` if one does not serve, or
/// if a person has to promote them.
fn promotion_time(view: &AppView<'_>, app: &App) -> Option<Timestamp> {
    let seconds = app.upgrade_strategy.release.canary_seconds?;
    let (mut count, mut at) = (view.settled_current(), Timestamp::default());
    for task in view.unsettled.iter().filter(|task| !task.is_outdated(app) && task.fills_instance()) {
        if let Some(since) = task.watched_since {
            let promoted = view.on_current_clock(since).plus_seconds(seconds.into());
            at = at.max(view.watched_until(task)?).max(promoted);
            if view.is_silent(task) {
                at = at.max(view.now.plus_millis(RECHECK_MILLIS));
            }
        } else if !task.is_serving() {
            return None;
        }
        count += 1;
    }
    (count >= canary_count(app) as usize).then_some(at)
}

/// Returns how many old tasks may stay beside the new ones that are available, if a release with fewer instances was stopped:
/// then there may be one task more than `upgradeStrategy` allows.
fn most_beside_new(view: &AppView<'_>, app: &App) -> u32 {
    let kept = view.entry.map_or(0, |entry| view.state.kept_instances(entry));
    if kept <= app.instances || !view.state.is_restarting(view.id) {
        return u32::MAX;
    }
    let is_new_available = |task: &&&Arc<Task>| !task.is_outdated(app) && task.is_available();
    let new = view.settled_current() + view.unsettled.iter().filter(is_new_available).count();
    max_capacity(app).saturating_sub(u32::try_from(new).unwrap_or(u32::MAX))
}

/// Returns how many tasks a paused app keeps in any case: as many as both its current definition and the stable one want.
/// Further tasks are surplus. `None` for apps with persistent volumes: the resources of their tasks stay reserved, so the end
/// of a task frees none.
fn wanted_by_both(entry: &AppEntry) -> Option<u32> {
    let stable = entry.stable_definition().filter(|stable| !stable.has_persistent_volumes())?;
    Some(stable.instances.min(entry.app.instances))
}

/// Whether the deployment of an app goes on only when other apps free resources for tasks of this definition. False while tasks
/// of the app itself end, since it gets the resources of these first. False also while new tasks do not serve yet, since
/// clients may still use the tasks that would end.
pub(in crate::control) fn needs_freed_resources(view: &AppView<'_>, app: &App, actions: &AppActions) -> bool {
    let is_ending = |task: &Task| task.condition == Condition::Killing;
    let is_starting = |task: &Task| task.is_current(app) && !task.is_unreachable() && !task.is_serving();
    view.deployment.is_some_and(|deployment| !deployment.is_stopped())
        && view.lacks_resources(app)
        && actions.decommission.is_empty()
        && actions.delay_kill.is_empty()
        && !view.unsettled.iter().any(|task| is_ending(task) || is_starting(task))
}

/// Has surplus tasks end to free resources for the definitions that lack them: for each definition on one agent at a time, and
/// only where that helps.
pub(in crate::control) fn request_resources(state: &State, queue: &mut WorkQueue) {
    let waiting = std::mem::take(&mut queue.lacking_resources);
    let deployments = waiting.iter().filter_map(|app| Some(state.deployment_of(&app.id)?.id));
    let apps = apps_with_surplus(state, deployments.collect());
    let tasks = apps.iter().flat_map(|app| state.tasks_of(app)).take(TASKS_EXAMINED_MAX);
    let staying = tasks.map(|task| &**task).filter(|task| migrate::stays_on_agent(task));
    let mut held = resources_by_agent(staying);
    let mut agents = BTreeSet::new();
    for app in &waiting {
        if let Some(agent) = state.agent_without_room(&held, app) {
            held.remove(agent);
            agents.insert(agent.clone());
        }
    }
    if !agents.is_empty() {
        queue.request_resources(apps, agents);
    }
}

/// Returns the paused apps with surplus tasks that wait for one of these deployments, directly or through others. The
/// deployment may need the resources of the surplus tasks: then the app and the deployment would wait for each other. Apps of
/// which a task is ending free resources already, and apps whose step is complete keep their tasks.
fn apps_with_surplus(state: &State, mut deployments: Vec<DeploymentId>) -> BTreeSet<AppId> {
    let has_surplus = |app: &&AppId| {
        let entry = state.app(app).filter(|_| matches!(state.phase(app), AppPhase::Paused(_)));
        let wanted = entry.and_then(|entry| Some((entry.task_summary.total, wanted_by_both(entry)?)));
        let is_ending = |task: &&Arc<Task>| task.condition == Condition::Killing;
        wanted.is_some_and(|(total, wanted)| total > wanted)
            && !state.unsettled_tasks(app).iter().any(is_ending)
    };
    let (mut seen, mut found) = (BTreeSet::new(), BTreeSet::new());
    while let Some(id) = deployments.pop() {
        let Some(deployment) = state.deployments.get(&id).filter(|_| seen.insert(id)) else { continue };
        deployments.extend(state.deployments_after(&id).iter().map(|waiting| waiting.id));
        let next = deployment.current_step + usize::from(!deployment.is_paused());
        let actions = deployment.steps.iter().skip(next).flat_map(|step| &step.actions);
        found.extend(actions.map(|action| &action.app).filter(has_surplus).cloned());
    }
    found
}

/// Ends tasks beyond `most`, old or new: all of them, or one on each of `agents`, so that as many as possible are left if a
/// release fails. Canaries end first, since an old task that ended in their place would be started again at once. Then come
/// tasks that do not serve, and then new tasks. Up-to-date tasks with indexes end from the highest index down, so that the
/// others keep theirs.
fn free_resources(
    view: &AppView<'_>,
    app: &App,
    most: u32,
    agents: Option<&BTreeSet<AgentId>>,
    actions: &mut AppActions,
) {
    let staying = view.unsettled.iter().filter(|task| counts_as_instance(view, task)).count();
    let surplus = (view.settled.count + staying).saturating_sub(most as usize);
    if surplus == 0 {
        return;
    }
    let has_canaries = view.state.deployment_of(view.id).is_some_and(|one| one.has_canaries(view.id));
    let mut tasks = view.all_tasks();
    tasks.retain(|task| counts_as_instance(view, task));
    tasks.sort_by_cached_key(|task| {
        let is_outdated = task.is_outdated(app);
        let identity = task.identity.as_ref().filter(|_| !is_outdated);
        let index = identity.map(|identity| identity.index);
        let is_elsewhere = agents.is_some_and(|agents| !agents.contains(&task.agent));
        let order = kill_selection::replacement_order(view, app, task);
        (has_canaries && is_outdated, Reverse(index), task.is_available(), is_elsewhere, order)
    });
    let mut left = agents.cloned();
    let ends = |task: &&Arc<Task>| left.as_mut().is_none_or(|left| left.remove(&task.agent));
    let ended = tasks.into_iter().take(surplus).filter(ends);
    actions.decommission.extend(ended.map(|task| (task.id.clone(), KillReason::Surplus)));
}

/// Ends old tasks beyond `most`: some may have come back with their agent after they were replaced. Tasks that have to move do
/// not count, since their replacements run beside them.
fn end_surplus_old(view: &AppView<'_>, app: &App, most: u32, actions: &mut AppActions) {
    let stable = view.entry.and_then(|entry| entry.stable_definition());
    let Some(stable) = stable else { return };
    let is_current = stable.config_version() == app.config_version();
    let is_old = |task: &Task| task.is_outdated(app) != is_current && counts_as_instance(view, task);
    let settled = if is_current { view.settled_current() } else { view.settled.outdated };
    let count = settled + view.unsettled.iter().filter(|task| is_old(task)).count();
    let surplus = count.saturating_sub(most as usize);
    // Tasks without clients go first, then those of a release that was never completed.
    let idle = view.unsettled.iter().filter(|task| is_old(task) && !task.is_serving());
    let mut first: Vec<_> = idle.map(|task| task.id.clone()).collect();
    if surplus > first.len() {
        let unproven = view.all_tasks().into_iter().filter(|task| is_old(task) && task.is_outdated(stable));
        first.extend(unproven.map(|task| task.id.clone()));
    }
    kill_selection::end_surplus(view, app, is_old, &first, surplus, actions);
}
