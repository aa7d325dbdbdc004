//! Judges the apps of a change that a later one has changed again, rolled back or removed.

use std::sync::Arc;

use base::ids::{AppId, GroupId};
use state::{AppEntry, GroupRelease, TaskFailure, VersionVerdict};

use super::{Case, FailureKind, Verdict, failed, failed_by};

/// Returns the worst verdict on these apps; `None` if there is none.
pub(super) fn verdict(case: &Case<'_>) -> Option<Verdict> {
    let Case { state, change, .. } = case;
    let is_changed = |app: &&AppId| state.app(app).is_none_or(|entry| entry.app.version > change.version);
    let is_back = |app: &&AppId| state.app(app).is_some();
    let apps =
        Vec::from_iter(change.apps.iter().filter(is_changed).chain(change.removed.iter().filter(is_back)));

    if let Some(verdict) = apps.iter().find_map(|app| rollback(case, app)) {
        return Some(verdict);
    }
    apps.iter().map(|app| until_replaced(case, app)).min_by_key(|verdict| match verdict {
        Verdict::Failed(_) => 0,
        Verdict::Followed => 2,
        _ => 1,
    })
}

/// Returns the verdict if the next change of an app takes this one back.
fn rollback(case: &Case<'_>, app: &AppId) -> Option<Verdict> {
    let reverted = case.state.deployment_of(app).and_then(|deployment| deployment.reverts.as_ref());
    let is_of_change = |id| case.observed.ending.is_none_or(|ending| ending.id == id);
    if let Some(reverted) = reverted.filter(|reverted| is_of_change(reverted.id)) {
        let failure = reverted.failure.as_ref().and_then(|failure| Some((failure.task.app()?, failure)));
        return Some(match failure {
            Some((culprit, failure)) => failed_by(FailureKind::Reverted, culprit, failure),
            None => Verdict::Cancelled,
        });
    }

    let release = automatic_rollback(case, app)?;
    let culprit = release.note.failed_app.as_ref().unwrap_or(app);
    Some(failed(FailureKind::Reverted, culprit, release.cause()))
}

/// Returns the release with which the masters have rolled an app back from the definition of the change.
fn automatic_rollback<'s>(case: &Case<'s>, app: &AppId) -> Option<&'s Arc<GroupRelease>> {
    let version = case.change.version;
    let releases = case.state.releases_of_group(&GroupId::of_app(app));
    let mut automatic = releases.iter().filter(|release| release.is_automatic());

    match case.state.app(app) {
        Some(entry) => {
            let next = entry.versions.timestamps().find(|later| *later > version)?;
            automatic.find(|release| release.version == next)
        }
        // The rollback has removed an app that the change had added.
        None => releases.iter().find(|release| release.version > version).filter(|next| next.is_automatic()),
    }
}

/// Returns what had become of an app when the next change came.
fn until_replaced(case: &Case<'_>, app: &AppId) -> Verdict {
    let version = case.change.version;
    let ended_well = case.observed.ending.map(|ending| ending.is_complete);
    let entry = if case.change.removed.contains(app) { None } else { case.state.app(app) };
    let Some((entry, judged)) =
        entry.and_then(|entry| Some((entry, entry.definition_in_force(version)?.version)))
    else {
        return match ended_well {
            Some(true) => Verdict::Followed,
            Some(false) => Verdict::Replaced,
            None => Verdict::Unknown,
        };
    };

    let was_stable = entry.was_stable(judged);
    let has_failed =
        case.state.version_verdicts(entry, case.now).get(&judged) == Some(&VersionVerdict::Failed);
    let failure = if has_failed { last_failure(entry, judged) } else { None };

    // The change's own deployment says nothing about an app that it has left as it was.
    let is_complete = if judged == version { ended_well.unwrap_or(was_stable) } else { was_stable };
    match failure {
        // Masters that are still upgraded record no rollback. It has restored a configuration from before the change.
        Some(failure) if !is_complete && entry.app.config_version() < judged => {
            failed_by(FailureKind::Reverted, app, failure)
        }
        Some(failure) if is_complete => failed_by(FailureKind::Unstable, app, failure),
        _ if is_complete => Verdict::Followed,
        _ => Verdict::Replaced,
    }
}

fn last_failure(entry: &AppEntry, version: base::time::Timestamp) -> Option<&Arc<TaskFailure>> {
    entry.failures_of_tasks().find(|failure| failure.version == version)
}
