//! Finds the versions whose tasks pass their watch, and then crash again and again.

use std::sync::Arc;

use base::time::Timestamp;
use spec::wire::TaskState;
use state::{AppEntry, REPEATED_FAILURES_MIN, State, TaskFailure};

use super::outages::{is_disturbed, services_around};
use super::{Evidence, TRIAL_MILLIS};

/// Time for which a service may crash after another one has started. Without a health check on its database, it crashes until that
/// is up.
pub const STARTING_MILLIS: u64 = 60_000;
/// Time after a crash in which it still describes the present.
const FRESH_MILLIS: u64 = 60_000;

/// Returns the last crash of an app whose current configuration is stable, and has failed again and again during its trial.
pub(super) fn late_crash<'s>(
    state: &'s State,
    entry: &'s AppEntry,
    evidence: Evidence<'_>,
) -> Option<&'s Arc<TaskFailure>> {
    let (app, change) = (&entry.app, entry.app.config_version());
    let is_meant_to_last =
        app.upgrade_strategy.release.watches_tasks() && app.schedule.is_none() && !app.run_to_completion;
    if !is_meant_to_last || !entry.has_stable_config() || !entry.has_failed() {
        return None;
    }

    let counted_from = end_of_starts(state, entry, evidence.now)?;
    let crashes = Vec::from_iter(entry.failures_of_tasks().filter(|failure| {
        failure.is_own_fault()
            && failure.state != TaskState::Finished
            && entry.is_of_current_config(failure)
            && (counted_from..change.plus_millis(TRIAL_MILLIS)).contains(&failure.at)
    }));
    let last = *crashes.first()?;

    // An app keeps only its last failures, so of many instances there may be just one round.
    let mut rounds = AppEntry::failure_rounds(&crashes);
    if crashes.len() == entry.failures.len() {
        rounds = rounds.max(entry.failure_counts.total() / app.instances.max(1));
    }
    let is_bad = rounds as usize >= REPEATED_FAILURES_MIN
        && evidence.now.millis_since(last.at) < FRESH_MILLIS
        && !state.tolerates_failures(entry)
        && !is_disturbed(state, evidence.agents, entry, change, evidence.now);
    is_bad.then_some(last)
}

/// Returns the time from which the crashes of an app are its own: once the services that its change has started from nothing have had
/// time to come up. `None` while one of them has yet to serve.
fn end_of_starts(state: &State, entry: &AppEntry, now: Timestamp) -> Option<Timestamp> {
    let change = entry.app.config_version();
    let mut end = Timestamp::default();

    for service in services_around(state, entry) {
        let app = &service.app;
        let was_away = app.has_local_data() || service.earlier_stable.is_empty();
        if app.id == entry.app.id || app.config_version() != change || app.instances == 0 || !was_away {
            continue;
        }
        let serving = state.tasks_of(&app.id).filter(|task| task.is_serving());
        let started_at = match serving.filter_map(|task| task.served_millis(now)).max() {
            // Two services that both crash must not excuse each other.
            _ if service.has_failed() => change,
            Some(millis) => Timestamp::from_millis(now.millis().saturating_sub(millis)),
            None => return None,
        };
        end = end.max(started_at.plus_millis(STARTING_MILLIS));
    }
    Some(end)
}
