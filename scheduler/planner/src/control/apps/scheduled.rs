//! Starts the runs of an app with a `schedule`. A deployment ends only tasks from before it had one.

use base::time::Timestamp;
use spec::app::App;
use state::{AppEntry, AppPhase, Command, Goal, KillReason};

use super::app_view::AppView;
use super::releases;
use crate::control::actions::AppActions;

/// `app` is the definition from which tasks start now. Times that have passed without a leader lead to one run.
pub(in crate::control) fn decide(view: &AppView<'_>, entry: &AppEntry, app: &App, actions: &mut AppActions) {
    if let AppPhase::Paused(deployment) = view.phase
        && releases::revert(view, &entry.app, deployment, actions)
    {
        return;
    }
    let tasks = view.all_tasks();
    let unwanted =
        Vec::from_iter(tasks.iter().filter(|task| task.app.schedule.is_none() || app.instances == 0));
    let ending = unwanted.iter().filter(|task| task.goal != Goal::Decommissioned);
    actions.decommission.extend(ending.map(|task| (task.id.clone(), KillReason::Outdated)));
    actions.is_done = !unwanted.iter().any(|task| task.is_active());
    if tasks.is_empty() {
        actions.to_place = view.max_placements();
    }
    match entry.next_run_of(app).filter(|_| entry.app.schedule.is_some() && !view.state.is_rehearsal()) {
        Some(next) if next <= view.now => {
            // Whole minutes, so that a second leader's command for the same time is known as a repetition.
            let planned_until = Timestamp::from_millis(view.now.millis() / 60_000 * 60_000);
            actions.command = Some(Command::StartScheduled { app: app.id.clone(), planned_until });
        }
        next => next.into_iter().for_each(|next| actions.set_due(next)),
    }
}
