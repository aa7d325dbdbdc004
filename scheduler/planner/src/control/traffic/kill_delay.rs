//! Delays the end of ready tasks that an upgrade, a scale-down or a drain ends (`taskKillDelaySeconds`): first
//! they leave the routing table and the DNS names that they share with others, and their agents are told when the answers that
//! clients have cached are too old to be used, and no ingress has traffic for them any more.
//!
//! That is a second after the last answer has expired. The leader asks all masters when they gave theirs ([`CachedNames`]). One that
//! does not say it may be cut off, and then names the task until it knows that it is [behind](base::freshness).
//!
//! A task ends at once if it is not ready, if a user has named it, or if its app is removed. If no ready task would be left,
//! all end at once: with the delay, clients would find none for longer.

use std::collections::HashSet;

use base::freshness::BEHIND_AFTER;
use base::ids::TaskId;
use base::time::Timestamp;
use mutants::Mutant;
use spec::app::App;
use state::{KillReason, Task};

use crate::control::actions::AppActions;
use crate::control::apps::app_view::AppView;
use crate::control::{ControlSettings, machines::migrate};

/// Time between two looks at a task that only waits for the traffic of ingresses.
const DRAIN_CHECK_MILLIS: u64 = 100;

/// Time after the last answer has expired, for requests that have just begun and for tables that are a little behind.
const MARGIN_MILLIS: u64 = 1_000;

/// What all who answer for the names of an app have said, once some of its tasks had left these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedNames {
    /// It concerns the tasks that had left by this time.
    pub left_by: Timestamp,
    /// For how long after that a client may use an answer with one of them.
    pub cached_millis: u64,
}

/// Returns the delay for the tasks of an app that all name servers stop naming at once.
fn delay_millis(app: &App, settings: &ControlSettings) -> u64 {
    match app.task_kill_delay_seconds {
        Some(seconds) => u64::from(seconds) * 1000,
        None => u64::from(settings.dns_ttl_seconds) * 1000 + MARGIN_MILLIS,
    }
}

/// Returns when the delay of a task is over. One that the app has set is never shortened: it may have other clients in mind.
fn end_of_delay(view: &AppView<'_>, app: &App, task: &Task) -> Timestamp {
    let since = view.on_current_clock(task.condition_since);
    let usual = since.plus_millis(delay_millis(app, view.settings));
    match view.cached_names {
        _ if app.task_kill_delay_seconds.is_some() => usual,
        Some(names) if task.condition_since <= names.left_by => {
            usual.min(view.on_current_clock(names.left_by).plus_millis(names.cached_millis + MARGIN_MILLIS))
        }
        _ if view.state.masters.len() > 1 && !mutants::is_enabled(Mutant::OutliveTask) => {
            usual.plus_millis(BEHIND_AFTER.as_millis() as u64)
        }
        _ => usual,
    }
}

fn has_traffic(view: &AppView<'_>, task: &Task) -> bool {
    view.ingress.is_some_and(|backends| backends.uses(view.state, task))
}

/// Ends the tasks whose delay is over, and delays the end of others.
pub(in crate::control) fn delay_kills(view: &AppView<'_>, actions: &mut AppActions) {
    end_due(view, actions);
    let Some(entry) = view.entry else {
        return;
    };
    let is_serving = |id: &TaskId| view.state.tasks.get(id).is_some_and(|task| task.is_serving());
    let serving = view.settled.count + view.unsettled.iter().filter(|task| task.is_serving()).count();
    let ending = actions.decommission.iter().chain(&actions.restart).filter(|(id, _)| is_serving(id)).count();
    if ending == 0 || serving <= ending {
        return;
    }
    let has_delay = delay_millis(&entry.app, view.settings) > 0;
    // A standby has none, and a primary gets no successor before it stops.
    let has_clients = |id: &TaskId| {
        let task = view.state.tasks.get(id).filter(|task| task.app.primary_check.is_none());
        task.is_some_and(|task| has_delay || has_traffic(view, task))
    };
    // A request may name thousands.
    let named: HashSet<&TaskId> = view.deployment.iter().flat_map(|deployment| &*deployment.kill).collect();
    let is_delayed = |ending: &mut (TaskId, KillReason)| {
        let (id, reason) = &*ending;
        let is_replaced = matches!(reason, KillReason::Surplus | KillReason::Outdated | KillReason::Drained);
        is_replaced && is_serving(id) && !named.contains(id) && has_clients(id)
    };
    actions.delay_kill.extend(actions.decommission.extract_if(.., is_delayed).map(|(id, _)| id));
}

/// Ends the tasks whose delay is over, and sets the time at which the next one is. A drained agent has to be empty at
/// its deadline, whatever the delay.
fn end_due(view: &AppView<'_>, actions: &mut AppActions) {
    let staying = if view.is_ending() { None } else { view.entry };
    for task in view.unsettled.iter().filter(|task| task.kill_delayed) {
        let since = view.on_current_clock(task.condition_since);
        let mut due = staying.map_or(since, |entry| end_of_delay(view, &entry.app, task));
        if let Some(entry) = staying
            && due <= view.now
            && has_traffic(view, task)
        {
            due = since
                .plus_millis(u64::from(entry.app.drain_seconds()) * 1000)
                .min(view.now.plus_millis(DRAIN_CHECK_MILLIS));
        }
        let due = migrate::deadline(view, task).map_or(due, |deadline| due.min(deadline));
        if due > view.now {
            actions.set_due(due);
        } else {
            let reason = view.state.ending_cause(task).unwrap_or(KillReason::Surplus);
            actions.decommission.push((task.id.clone(), reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::fixture;

    use super::*;

    #[test]
    fn tasks_end_when_answers_of_dns_have_expired() {
        let settings = ControlSettings { dns_ttl_seconds: 60, ..ControlSettings::default() };
        let delay = |changes| delay_millis(&fixture::app("/web", changes), &settings);
        assert_eq!((delay(json!({})), delay(json!({"taskKillDelaySeconds": 7}))), (61_000, 7_000));
    }
}
