//! Keeps the majority of an app's members through updates and drains.

use base::ids::TaskId;
use state::{ActionKind, AppPhase, KillReason, Task};

use super::app_view::AppView;
use crate::control::actions::AppActions;
use crate::control::{RECHECK_MILLIS, tasks::kill_selection};

/// Takes back the stops that the majority cannot spare now.
pub(in crate::control) fn keep_majority(view: &AppView<'_>, actions: &mut AppActions) {
    let Some(app) = view.app.filter(|app| app.members) else { return };
    let (mut stopped, mut must_wait) = (Vec::new(), false);
    let mut may_stop = |(id, reason): &(TaskId, KillReason)| {
        let is_gone = |task: &Task| view.is_silent(task) || stopped.contains(&task.id);
        let is_needed = matches!(reason, KillReason::Drained | KillReason::Outdated)
            && view.state.tasks.get(id).is_some_and(|task| {
                // One that is silent may serve all the same.
                view.state.majority_needing(task, |other| other.id != *id && is_gone(other)).is_some()
            });
        stopped.extend((!is_needed).then(|| id.clone()));
        must_wait |= is_needed;
        !is_needed
    };
    actions.restart.retain(&mut may_stop);
    actions.decommission.retain(&mut may_stop);
    if must_wait {
        actions.set_due(view.now.plus_millis(RECHECK_MILLIS));
    }
    // A member may be healthy only within a quorum, so a correction has to reach all that fail.
    if let AppPhase::Changing(ActionKind::RestartApplication, deployment) = view.phase
        && view.state.was_down_before(deployment, view.id)
        && view.state.majority_of(view.id, |_| false).is_some_and(|majority| majority.serving == 0)
    {
        let failing = view.unsettled.iter().filter(|task| {
            task.is_outdated(app) && !task.is_healthy() && kill_selection::remains(task) && view.can_end(task)
        });
        let ids = failing.map(|task| task.id.clone()).filter(|id| !stopped.contains(id));
        actions.decommission.extend(ids.map(|id| (id, KillReason::Outdated)));
    }
}
