//! Finds backups that have failed, are overdue or have shrunk, and data that waits to be restored.

use base::time::Timestamp;
use spec::backups::{BackupSubject, RECENT_SECONDS};
use state::{Backups, short_task};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::{ClockGap, ProblemReason};

/// How long after its scheduled time a backup is overdue.
const OVERDUE_SECONDS: u64 = 12 * 3600;

/// Returns the problems of backups, one for each name and cause.
pub(super) fn problems(view: ClusterView<'_>) -> Vec<Problem> {
    let state = view.state;
    let Some(backups) = &state.backups else { return Vec::new() };
    let volumes = state.volumes_with_data().filter(|claim| state.awaits_backup(claim));
    let uploads = backups.recovery.uploads.iter().map(|_| BackupSubject::Cluster);
    let awaited = volumes.map(|claim| BackupSubject::Volume(claim.key())).chain(uploads).map(|subject| {
        let reason = ProblemReason::AwaitsBackup(backups.recovery.failures.get(&subject).cloned());
        Problem::new(
            Severity::Critical,
            ProblemKind::Backup,
            subject.name().to_owned(),
            ProblemCause::Restore,
            reason,
        )
    });
    let failed = state.backup_subjects().filter_map(|subject| {
        let reason = reason(view, backups, &subject)?;
        Some(Problem::new(
            Severity::Warning,
            ProblemKind::Backup,
            subject.name().to_owned(),
            ProblemCause::Backup,
            reason,
        ))
    });
    let rehearsal = backups.is_rehearsal.then(|| {
        let name = "cluster".to_owned();
        Problem::new(
            Severity::Notice,
            ProblemKind::Backup,
            name,
            ProblemCause::Restore,
            ProblemReason::Rehearsal,
        )
    });
    let recent = backups.misdated.filter(|(found_at, _)| view.now < found_at.plus_seconds(RECENT_SECONDS));
    let misdated = recent.map(|(found_at, ahead_millis)| {
        let reason = ProblemReason::BackupsMisdated(ClockGap(ahead_millis));
        let name = "cluster".to_owned();
        let problem = Problem::new(Severity::Notice, ProblemKind::Backup, name, ProblemCause::Backup, reason);
        Problem { since: Some(found_at), ..problem }
    });
    let mut seen = std::collections::BTreeSet::new();
    awaited
        .chain(failed)
        .chain(rehearsal)
        .chain(misdated)
        .filter(|problem| seen.insert((problem.name.clone(), problem.cause)))
        .collect()
}

fn reason(view: ClusterView<'_>, backups: &Backups, subject: &BackupSubject) -> Option<ProblemReason> {
    let record = backups.records.get(subject)?;
    if let Some(failure) = record.failure.clone() {
        return Some(match subject {
            BackupSubject::Check => ProblemReason::BackupCheckFailed(failure),
            _ => {
                ProblemReason::BackupFailed { step: subject.kind(), failure, name: subject.name().to_owned() }
            }
        });
    }
    let since = record.succeeded_at.filter(|_| *subject <= BackupSubject::Cluster)?;
    if backups.round_after(since.max(record.attempted_at))?.plus_seconds(OVERDUE_SECONDS) <= view.now {
        return Some(ProblemReason::BackupOverdue(since));
    }
    let (at, bytes_before) = record.shrunk?;
    let name = match subject {
        BackupSubject::Volume(key) => {
            let claim = view.state.volumes.get(key)?;
            // It has been restored since its last backup. A second restore would undo new writes.
            if claim.copies.former.iter().any(|former| !former.is_replaced && former.left_at > since) {
                return None;
            }
            claim.shared_id().map_or_else(|| short_task(&claim.task), str::to_owned)
        }
        _ => subject.name().to_owned(),
    };
    Some(ProblemReason::BackupShrunk {
        name,
        is_dump: matches!(subject, BackupSubject::Dump(_)),
        before: Timestamp::from_millis(at.millis().saturating_sub(1)),
        bytes: [bytes_before, record.bytes],
    })
}
