//! The JSON of `/v1/backups`, and the summary of backups in the cluster's status.

use api::{BackupInfo, BackupSettingsInfo, BackupStatus, BackupSubjectInfo, BackupSummary, UnsavedPlaceInfo};
use base::ids::RunId;
use spec::app::App;
use spec::backups::{BackupSnapshot, BackupSubject};
use state::{ProtectionGap, State, VolumeClaim};

/// Number of volumes without a backup that the summary names.
const NAMES_MAX: usize = 5;

/// Describes the settings and all subjects, also the volumes that have opted out.
pub fn backup_status(state: &State) -> BackupStatus {
    // The path of such an anchor is among the places without a backup.
    let is_listed_as_place =
        |claim: &VolumeClaim| claim.host_path_obstacle().is_some() && !state.apps_sharing(claim).is_empty();
    let volumes = state
        .volumes_with_data()
        .filter(|claim| !is_listed_as_place(claim))
        .map(|claim| BackupSubject::Volume(claim.key()));
    let others = state
        .active_backups()
        .into_iter()
        .flat_map(|_| state.backup_subjects())
        .filter(|subject| claim_of(state, subject).is_none());
    let settings = state.active_backups().map(|backups| {
        let settings = &backups.settings;
        BackupSettingsInfo {
            target: settings.location.clone(),
            same_disk: settings.is_same_disk,
            schedule: settings.schedule.clone(),
            next_at: backups.round_after(backups.scheduled_at),
            keep_last: settings.retention.last,
            keep_daily: settings.retention.daily,
            keep_weekly: settings.retention.weekly,
            keep_monthly: settings.retention.monthly,
            max_pause_millis: settings.pause_millis_max,
        }
    });
    let subjects = volumes.chain(others).map(|subject| subject_info(state, &subject)).collect();
    BackupStatus { settings, subjects, unsaved: unsaved_places(state), read_bytes: 0 }
}

/// Lists the places of all apps and jobs that no volume has.
fn unsaved_places(state: &State) -> Vec<UnsavedPlaceInfo> {
    let mut unsaved = Vec::new();
    let mut add = |name: &str, definition: &App| {
        for place in state.data_places(definition) {
            // An anchor that waits for its first backup is a subject.
            let Some(gap) = place.gap.filter(|gap| *gap != ProtectionGap::NotLinked) else { continue };
            unsaved.push(UnsavedPlaceInfo {
                name: name.to_owned(),
                kind: place.kind.keyword().into(),
                place: place.name,
                keeps_data: gap != ProtectionGap::NoData,
                reason: gap.to_string(),
            });
        }
    };

    for entry in state.apps.values().filter(|entry| !entry.is_removed) {
        add(entry.app.id.as_str(), &entry.app);
    }
    for job in state.jobs.values().map(|entry| &entry.job) {
        // There may be thousands, and most have nothing to mount.
        if job.run.volumes.is_empty() && job.run.docker.is_none() && job.roles.is_empty() {
            continue;
        }
        let run = RunId::lowest(job.id.clone());
        if job.roles.is_empty() {
            add(job.id.as_str(), &job.definition(&run));
        }
        for role in 0..job.roles.len() {
            add(job.id.as_str(), &job.role_definition(&run, role));
        }
    }
    unsaved.dedup_by(|one, other| one.name == other.name && one.place == other.place);
    unsaved
}

fn claim_of<'a>(state: &'a State, subject: &BackupSubject) -> Option<&'a VolumeClaim> {
    let BackupSubject::Volume(key) = subject else { return None };
    state.volumes.get(key).map(|claim| &**claim)
}

/// Describes how a subject has fared.
pub fn subject_info(state: &State, subject: &BackupSubject) -> BackupSubjectInfo {
    let backups = state.active_backups().cloned().unwrap_or_default();
    let mut record = backups.record(subject);
    let claim = claim_of(state, subject);
    if claim.is_some_and(|claim| state.has_only_empty_backup(claim)) {
        record.succeeded_at = None;
    }
    let is_restoring = claim.is_some_and(|claim| state.awaits_backup(claim))
        || *subject == BackupSubject::Cluster && backups.recovery.uploads.is_some();
    let (word, failure) = match record.failure {
        _ if is_restoring => ("restoring", backups.recovery.failures.get(subject).cloned()),
        _ if state.active_backups().is_some()
            && claim.is_some_and(|claim| state.is_excluded_from_backups(claim)) =>
        {
            ("excluded", None)
        }
        failure if record.requests > 0 => ("pending", failure),
        Some(failure) => ("failed", Some(failure)),
        None if record.succeeded_at.is_some() => ("ok", None),
        None => ("none", None),
    };
    BackupSubjectInfo {
        kind: subject.kind().into(),
        name: subject.name().to_owned(),
        task_id: claim.map(|claim| claim.task.to_string()),
        host_path: claim.and_then(|claim| state.host_path_of(claim)),
        state: word.into(),
        succeeded_at: record.succeeded_at.filter(|_| word != "excluded"),
        bytes: record.bytes,
        failure,
    }
}

/// Describes a backup.
pub fn backup_info(state: &State, snapshot: &BackupSnapshot) -> BackupInfo {
    BackupInfo {
        id: snapshot.id.clone(),
        kind: snapshot.subject.kind().into(),
        name: snapshot.subject.name().to_owned(),
        task_id: claim_of(state, &snapshot.subject).map(|claim| claim.task.to_string()),
        other_cluster: None,
        at: snapshot.at,
        misdated: snapshot.misdated,
        bytes: snapshot.bytes,
    }
}

/// Sums up the backups; `None` if they are off and no task keeps data.
pub fn backup_summary(status: &BackupStatus) -> Option<BackupSummary> {
    let saved = status.subjects.iter().filter(|subject| !matches!(&*subject.kind, "check" | "prune"));
    let unprotected =
        saved.clone().filter(|subject| subject.task_id.is_some() && subject.succeeded_at.is_none());
    let mut names = Vec::from_iter(unprotected.map(|subject| subject.name.clone()));
    let places = status.unsaved.iter().filter(|place| place.keeps_data);
    names.extend(places.map(|place| format!("{} of {}", place.place, place.name)));
    let count = names.len();
    names.dedup();
    (!status.subjects.is_empty() || count > 0).then(|| BackupSummary {
        enabled: status.settings.is_some(),
        succeeded_at: saved.filter_map(|subject| subject.succeeded_at).min(),
        unprotected: count,
        unprotected_names: names.into_iter().take(NAMES_MAX).collect(),
    })
}
