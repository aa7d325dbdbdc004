//! Judges a change whose apps are all proven by whether visitors get at them.

use base::ids::AppId;
use state::AppEntry;

use super::{AppStage, Case, FailureKind, Verdict, failed};

/// Returns `None` if nothing speaks against the change.
pub(super) fn verdict(case: &Case<'_>, apps: &[(AppId, AppStage)]) -> Option<Verdict> {
    let running = Vec::from_iter(case.current_apps().filter(|entry| entry.app.instances > 0));
    let changed = running.iter().filter(|entry| entry.app.version == case.change.version);
    let changed = Vec::from_iter(changed.map(|entry| &***entry));

    for entry in &changed {
        if let Some(cause) = case.state.unswitched_route(entry) {
            return Some(failed(FailureKind::Unserved, &entry.app.id, cause));
        }
    }

    for entry in &running {
        match case.state.wrong_port(entry) {
            Some((_, deadline)) if case.now < deadline => return Some(Verdict::Watching),
            Some((cause, _)) => return Some(failed(FailureKind::Unserved, &entry.app.id, cause)),
            None => {}
        }
    }

    if case.is_project() {
        if let Some((app, _)) = apps.iter().find(|(_, stage)| *stage == AppStage::Unreachable) {
            return Some(failed(FailureKind::Unreachable, app, "its machine is not responding"));
        }
        for entry in &running {
            if let Some(cause) = (case.observed.unserved)(&entry.app.id) {
                return Some(failed(FailureKind::Unserved, &entry.app.id, cause));
            }
        }
    }

    let is_routed = running.iter().any(|entry| case.state.public_routes(&entry.app.id).next().is_some());
    let served_millis = shortest_service(case, &changed)?;
    (is_routed && served_millis < case.patience.visitors_millis).then_some(Verdict::WatchingVisitors)
}

/// Returns for how long the youngest of the tasks has served that the change has started.
fn shortest_service(case: &Case<'_>, changed: &[&AppEntry]) -> Option<u64> {
    let replaced = changed.iter().filter(|entry| entry.app.config_version() == case.change.version);
    let tasks =
        replaced.flat_map(|entry| case.state.tasks_of(&entry.app.id)).filter(|task| task.is_serving());
    tasks.filter_map(|task| task.served_millis(case.now)).min()
}
