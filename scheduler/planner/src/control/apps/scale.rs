//! Brings the number of an app's tasks to what the app or its deployment wants.

use std::sync::Arc;

use base::ids::TaskId;
use mutants::Mutant;
use spec::app::App;
use state::{Condition, Deployment, Goal, KillReason, Task};

use super::app_view::AppView;
use crate::control::actions::AppActions;
use crate::control::{machines::migrate, tasks::kill_selection};

/// Starts missing tasks and ends surplus ones of an app without a deployment.
pub(in crate::control) fn maintain(view: &AppView<'_>, app: &Arc<App>, actions: &mut AppActions) {
    if view.entry.is_some_and(|entry| entry.task_summary.migrating > 0) {
        return migrate::migrate_tasks(view, app, actions);
    }
    let filled = filled_instances(view);
    end_surplus(view, app, filled, &[], actions);
    actions.to_place = missing_instances(view, app, filled);
}

/// Carries out `ScaleApplication` (marathon.md section 5.2):
///
/// - It ends surplus tasks, those named by the deployment first, and starts missing ones.
/// - It is complete when the surplus tasks are gone, and all tasks that had to be started are running, healthy and ready.
/// - Missing tasks start also while a surplus task takes long to end, for example because Docker hangs on its machine. If
///   `upgradeStrategy` allows no more than `instances`, the surplus task counts as one of them until then.
/// - Tasks that have to move to other agents move meanwhile, since another app may hold the deployment up for long.
pub(in crate::control) fn scale(
    view: &AppView<'_>,
    app: &Arc<App>,
    deployment: &Deployment,
    actions: &mut AppActions,
) {
    let filled = filled_instances(view);
    let is_migrating = view.entry.is_some_and(|entry| entry.task_summary.migrating > 0);
    let is_migrating = is_migrating && deployment.kill.is_empty();
    if is_migrating {
        migrate::migrate_tasks(view, app, actions);
    } else {
        end_surplus(view, app, filled, &deployment.kill, actions);
    }
    // Tasks of drained agents may stay for long. The deployment does not wait for them.
    if actions.decommission.iter().any(|(_, reason)| *reason != KillReason::Drained) {
        return;
    }
    if !is_migrating {
        actions.to_place = missing_instances(view, app, filled);
    }
    if view.unsettled.iter().any(|task| task.goal == Goal::Decommissioned && task.is_active()) {
        return;
    }
    let mut unsettled = view.unsettled.iter().filter(|task| task.fills_instance());
    actions.is_done = (view.unfinished_instances(app) as usize..=app.instances as usize).contains(&filled)
        && !view.awaits_exits(deployment)
        && unsettled.all(|task| started_before(task, deployment) || task.is_serving());
}

/// Ends every task of an app that is removed or has a `StopApplication`. Complete when no active task is
/// left.
pub(in crate::control) fn remove_tasks(view: &AppView<'_>, actions: &mut AppActions) {
    if mutants::is_enabled(Mutant::KeepRemoved) {
        return;
    }
    let ended = view.all_tasks().into_iter().filter(|task| task.goal != Goal::Decommissioned);
    actions.decommission.extend(ended.map(|task| (task.id.clone(), KillReason::Removed)));
    actions.is_done = actions.decommission.is_empty() && !view.unsettled.iter().any(|task| task.is_active());
}

/// Whether the task has run since before the deployment; such tasks are not checked again.
fn started_before(task: &Task, deployment: &Deployment) -> bool {
    task.goal == Goal::Running
        && task.condition != Condition::Killing
        && task.started_at.is_some_and(|at| at < deployment.version)
}

/// Returns the number of tasks that fill an instance. All settled ones do.
fn filled_instances(view: &AppView<'_>) -> usize {
    view.settled.count + view.unsettled.iter().filter(|task| task.fills_instance()).count()
}

/// Ends surplus tasks. In an indexed app these include all tasks whose index is not below `instances`, even while a task
/// with a lower index is missing.
fn end_surplus(view: &AppView<'_>, app: &App, filled: usize, named: &[TaskId], actions: &mut AppActions) {
    let excess_indexes = view.entry.map_or(0, |entry| entry.task_summary.excess_indexes as usize);
    let surplus = filled.saturating_sub(app.instances as usize).max(excess_indexes);
    kill_selection::end_surplus(view, app, Task::fills_instance, named, surplus, actions);
}

/// Returns the number of tasks to start.
fn missing_instances(view: &AppView<'_>, app: &App, filled: usize) -> u32 {
    match (app.instances as usize).saturating_sub(filled) {
        // Most apps miss none, and `max_placements` takes longer than all else here.
        0 => 0,
        missing => u32::try_from(missing).unwrap_or(u32::MAX).min(view.max_placements()),
    }
}
