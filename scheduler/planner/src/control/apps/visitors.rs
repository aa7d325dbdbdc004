//! Carries out what the visitors of an app have decided about its new tasks ([`crate::bad_releases`]).

use state::{ActionKind, AppPhase, Command, Goal, KillReason};

use super::app_view::AppView;
use crate::bad_releases::Ruling;
use crate::control::actions::AppActions;

/// Time between two looks at a case that is in doubt.
const DOUBT_CHECK_MILLIS: u64 = 250;

/// Whether the watch of the new tasks has to go on, because their errors are still being judged.
pub(in crate::control) fn prolong_watch(view: &AppView<'_>, actions: &mut AppActions) -> bool {
    let is_in_doubt = matches!(view.ruling, Some(Ruling::Doubt(until)) if *until > view.now);
    if is_in_doubt {
        actions.set_due(view.now.plus_millis(DOUBT_CHECK_MILLIS));
    }
    is_in_doubt
}

/// Stops the release of an app whose new tasks have failed their visitors, and in the next pass ends these tasks. Returns whether it
/// does either.
pub(in crate::control) fn reject_new_tasks(view: &AppView<'_>, actions: &mut AppActions) -> bool {
    let (Some(Ruling::Reject(cause)), Some(app)) = (view.ruling, view.app) else { return false };
    let mut new = view.all_tasks();
    new.retain(|task| task.goal == Goal::Running && !task.is_outdated(app));
    let Some(first) = new.first() else { return false };

    match view.phase {
        AppPhase::Changing(ActionKind::RestartApplication, deployment)
            if deployment.release(view.id).is_some() =>
        {
            let (agent, message) = (first.agent.clone(), cause.clone());
            actions.command =
                Some(Command::FailRelease { app: app.id.clone(), version: app.version, agent, message });
        }
        AppPhase::Paused(deployment) if deployment.is_stopped() => {
            actions.restart.extend(new.iter().map(|task| (task.id.clone(), KillReason::Crashed)));
        }
        _ => return false,
    }
    true
}
