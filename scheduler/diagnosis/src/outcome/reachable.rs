//! Judges a change whose apps are all proven by whether visitors get at them.

use base::ids::AppId;
use state::AppEntry;

use super::{AppStage, Case, FailureKind, Verdict, failed};
use crate::measured::load_history::LoadHistory;
use crate::problems::{SUSPECT_MILLIS, WORSE_PERCENT};

/// Time for the leader to roll a release back by itself, once its errors count.
const ROLLBACK_MILLIS: u64 = 45_000;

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

    let routed = running.iter().map(|entry| &entry.app.id);
    let routed = Vec::from_iter(routed.filter(|app| case.state.public_routes(app).next().is_some()));
    if routed.is_empty() {
        return None;
    }
    by_visitors(case, &changed, &routed)
}

/// Errors count as they do for an automatic rollback: from the change on, and once all new tasks have served for two measurements.
fn by_visitors(case: &Case<'_>, changed: &[&AppEntry], routed: &[&AppId]) -> Option<Verdict> {
    let Case { state, now, .. } = *case;
    let version = case.change.version;
    let replaced = Vec::from_iter(changed.iter().filter(|entry| entry.app.config_version() == version));
    let tasks =
        replaced.iter().flat_map(|entry| state.tasks_of(&entry.app.id)).filter(|task| task.is_serving());
    let served_millis = tasks.filter_map(|task| task.served_millis(now)).min()?;
    let settled_millis = 2 * LoadHistory::step_millis(state);

    for app in routed {
        let Some(errors) = case.observed.failing_routes.get(*app) else { continue };
        let is_suspect = errors.since >= version && errors.since.millis_since(version) <= SUSPECT_MILLIS;
        if !is_suspect || errors.percent < WORSE_PERCENT || state.maintenance_of(app).is_some() {
            continue;
        }

        // Otherwise they may be those of the restart.
        let have_lasted = served_millis >= settled_millis + now.millis_since(errors.until);
        let may_roll_back =
            replaced.iter().any(|entry| entry.app.upgrade_strategy.release.auto_revert == Some(true))
                && served_millis.min(now.millis_since(errors.since)) < settled_millis + ROLLBACK_MILLIS;
        if have_lasted && may_roll_back {
            return Some(Verdict::WatchingVisitors);
        }
        if have_lasted {
            let cause = format!("{}% of the requests to {app} got an error", errors.percent);
            return Some(failed(FailureKind::Errors, app, cause));
        }
    }
    (served_millis < case.patience.visitors_millis).then_some(Verdict::WatchingVisitors)
}
