//! The one rule that says whether a release is bad. The deployment, the waiting client, `status`, the history, alerts and the
//! automatic rollback all follow it. Pure.
//!
//! A change is on trial for ten minutes, and for as long as its deployment runs. It is bad if one of these shows:
//!
//! | Symptom | Judged by | While old tasks are being replaced | Afterwards |
//! |---|---|---|---|
//! | A new task fails during its watch | `apply` | The deployment stops | |
//! | New tasks fail requests that the old ones serve | `trials`, `tally` | It stops, and the new tasks end | It is recorded |
//! | Tasks pass their watch, and then crash again and again | `crashes` | It stops | It is recorded |
//!
//! A stopped deployment is reverted if its app has `autoRevert` (`control::apps::releases`). For a failure that shows afterwards,
//! [`next_step`] has the leader record it, and then roll the change back if one of its apps has that setting. The client's verdict
//! stays open until there is no such step left, so it tells the end of the story.
//!
//! Nothing is put down to a change if an outage explains it as well (`outages`).

mod crashes;
mod outages;
mod rollback;
mod tally;
mod trials;

use std::collections::BTreeSet;

use base::ids::{AppId, DeploymentId};
use base::time::Timestamp;
use state::agent_condition::AgentConditions;
use state::{AppEntry, Command, ReleaseFailure, State, Symptom, VersionVerdict};

pub use crashes::STARTING_MILLIS;
pub use rollback::rollback;
pub use tally::{ERRORS_MIN, MARGIN};
pub use trials::{IngressReports, Ruling, TrialReport, TrialReports, VisitorTrials};

/// Faults that begin this soon after a change are put down to it. Its tasks have to start, and a visitor has to come.
pub const TRIAL_MILLIS: u64 = 600_000;

/// What the leader knows besides the state.
#[derive(Clone, Copy)]
pub struct Evidence<'a> {
    /// Which agents are silent.
    pub agents: &'a AgentConditions,
    /// What visitors have got.
    pub trials: &'a TrialReports,
    /// The time.
    pub now: Timestamp,
}

/// Returns the version of the change that an app's visitors put to the test. While the app still has old tasks, that is its own.
/// Otherwise it is the last one in its group that has replaced tasks, since the app may call those.
pub fn suspect_change(state: &State, entry: &AppEntry) -> Timestamp {
    let own = entry.app.config_version();
    if entry.task_summary.outdated > 0 {
        return own;
    }
    let later = state.releases_around(&entry.app.id).iter().rev().take_while(|release| release.version > own);
    later.filter(|release| release.replaces_tasks()).map(|release| release.version).next().unwrap_or(own)
}

/// Returns the failure that an app shows of the change with this version, unless that only has to stop the deployment.
pub fn failure_of(
    state: &State,
    entry: &AppEntry,
    version: Timestamp,
    evidence: Evidence<'_>,
) -> Option<ReleaseFailure> {
    if let Some(recorded) = state.recorded_failure(entry, version) {
        return Some(recorded.clone());
    }
    let app = entry.app.id.clone();
    let found = |symptom, cause: &str| ReleaseFailure {
        version,
        app: app.clone(),
        symptom,
        cause: cause.to_owned(),
        at: evidence.now,
    };

    if let Some(trial) = evidence.trials.get(&app).filter(|trial| trial.change == version)
        && let Some(cause) = &trial.failure
        && trials::replacing_apps(state, entry, version).is_empty()
    {
        return Some(found(Symptom::VisitorErrors, cause));
    }
    if entry.app.config_version() != version {
        return None;
    }
    crashes::late_crash(state, entry, evidence).map(|crash| found(Symptom::Crashes, crash.reason()))
}

/// Returns the failures of recent changes in the whole cluster.
pub fn failures(state: &State, evidence: Evidence<'_>) -> Vec<ReleaseFailure> {
    let mut changes = BTreeSet::<(&AppId, Timestamp)>::new();
    changes.extend(evidence.trials.iter().map(|(app, trial)| (app, trial.change)));
    let mut found = Vec::new();

    for entry in state.apps.values().filter(|entry| !entry.failures.is_empty() || !entry.rejected.is_empty())
    {
        if evidence.now.millis_since(entry.app.version) < 2 * TRIAL_MILLIS && !entry.is_removed {
            changes.insert((&entry.app.id, entry.app.config_version()));
            found.extend(replaced_failures(state, entry, evidence.now));
        }
    }
    let of_change = |(app, version)| failure_of(state, state.app(app)?, version, evidence);
    found.extend(changes.into_iter().filter_map(of_change));
    found
}

/// Returns the earlier configurations of an app that have failed, while only the failures of their tasks say so.
fn replaced_failures(state: &State, entry: &AppEntry, now: Timestamp) -> Vec<ReleaseFailure> {
    let mut found = Vec::<ReleaseFailure>::new();
    let mut verdicts = None;
    for failure in entry.failures_of_tasks().filter(|failure| !entry.is_of_current_config(failure)) {
        let Some(version) = entry.definition_at(failure.version).map(|app| app.config_version()) else {
            continue;
        };
        let is_known = entry.rejection_of(version).is_some_and(|rejected| rejected.failure.is_some());
        if is_known || found.iter().any(|other| other.version == version) {
            continue;
        }
        let verdicts = verdicts.get_or_insert_with(|| state.version_verdicts(entry, now));
        if verdicts.get(&failure.version) == Some(&VersionVerdict::Failed) {
            let (app, cause) = (entry.app.id.clone(), failure.reason().to_owned());
            found.push(ReleaseFailure { version, app, symptom: Symptom::Crashes, cause, at: now });
        }
    }
    found
}

/// Returns what the leader has yet to do about a failure. A rollback gets the deployment `id`.
pub fn next_step(
    state: &State,
    failure: &ReleaseFailure,
    now: Timestamp,
    id: DeploymentId,
) -> Option<Command> {
    let entry = state.app(&failure.app)?;
    let record = Command::RecordFailure(Box::new(failure.clone()));
    if needs_record(state, entry, failure.version) && record.feature_level() <= state.feature_level() {
        return Some(record);
    }
    rollback(state, failure, now, id)
}

/// A change that is in force is recorded only if it has replaced something else. Nothing says that the first version of an app, or
/// a restart, is worse than anything, and it may yet work once its surroundings do.
fn needs_record(state: &State, entry: &AppEntry, version: Timestamp) -> bool {
    let current = entry.app.config_version();
    if entry.versions.iter().any(|app| app.config_version() == version) {
        let is_recorded = entry.rejection_of(version).is_some_and(|rejected| rejected.failure.is_some());
        return !is_recorded && (version != current || rollback::is_changed_by(state, entry, version));
    }
    state.releases_around(&entry.app.id).iter().any(|it| it.version == version && it.failure.is_none())
}
