//! Applies the settings, requests and results of scheduled backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::time::Timestamp;
use mutants::Mutant;
use spec::backups::{BackupSubject, RECENT_SECONDS, has_shrunk};
use spec::task::volumes::VolumeKey;

use crate::apply::ApplyContext;
use crate::apply::tasks::reports::truncated;
use crate::limits::REMOVED_BACKUP_NAMES_MAX;
use crate::model::{BackupCommand, BackupRecord, BackupResult, Backups, Outcome};
use crate::past::OldRule;

/// Least time between scheduled checks, whose downloads cost money. Below a day, so that each daily round has one.
const UPKEEP_SECONDS: u64 = 20 * 3600;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_backup_command(&mut self, command: BackupCommand) -> Outcome {
        if self.state.backups.is_none() && !matches!(command, BackupCommand::Enable(_)) {
            return Outcome::Done;
        }
        if self.state.is_rehearsal() && !matches!(command, BackupCommand::SetRecovery(_)) {
            return Outcome::Done;
        }
        let mut backups = self.state.backups.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        let now = self.state.now;
        match command {
            BackupCommand::Disable => return Outcome::Done,
            BackupCommand::Enable(settings) => {
                if settings.repository != backups.settings.repository {
                    backups = Backups { recovery: backups.recovery, ..Backups::default() };
                    backups.request(self.state.scheduled_backup_subjects());
                } else if backups.settings.is_off {
                    backups.request(self.state.scheduled_backup_subjects());
                }
                backups.settings = *settings;
                backups.scheduled_at = now;
            }
            BackupCommand::BeginRound => {
                let existing: BTreeSet<_> = self.state.backup_subjects().collect();
                if !self.state.follows(OldRule::BackupsIgnoreClock) {
                    backups.remember_removed(|key| !self.state.volumes.contains_key(key));
                    if backups.is_round_late(now) {
                        backups.late_round_at = Some(now);
                    }
                }

                let mut subjects: BTreeSet<_> = self.state.scheduled_backup_subjects().collect();
                backups.records = backups
                    .records
                    .into_iter()
                    .filter(|(subject, record)| {
                        subjects.contains(subject) || record.requests > 0 && existing.contains(subject)
                    })
                    .collect();
                let pruned_at = backups.record(&BackupSubject::Prune).attempted_at;
                subjects.retain(|subject| {
                    *subject <= BackupSubject::Cluster || pruned_at.plus_seconds(UPKEEP_SECONDS) <= now
                });
                backups.request(subjects);
                backups.scheduled_at = now;
            }
            BackupCommand::Run { name } => {
                backups.request(self.state.named_backup_subjects(&name, &self.token_group()))
            }
            BackupCommand::Check { reads_all } => {
                backups.reads_all |= reads_all;
                backups.request([BackupSubject::Check]);
            }
            BackupCommand::Finish { repository, subject, served, result } => {
                if repository == backups.settings.repository {
                    if let BackupResult::Succeeded { began_at, bytes } = result
                        && subject < BackupSubject::Cluster
                        && !self.state.follows(OldRule::UncomparedBackups)
                    {
                        backups
                            .records
                            .entry(subject.clone())
                            .or_default()
                            .compare_size(began_at.min(now), bytes);
                    }
                    backups.finish(subject, served, result, now);
                }
            }
            BackupCommand::SetRecovery(recovery) => backups.recovery = *recovery,
            BackupCommand::NoteMisdated { ahead_millis } => backups.misdated = Some((now, ahead_millis)),
            BackupCommand::Inherit { volume, at, bytes } => {
                let record = backups.records.entry(BackupSubject::Volume(volume)).or_default();
                if record.succeeded_at.is_none() {
                    record.succeeded_at = Some(at.min(now));
                    record.attempted_at = now;
                    record.bytes = bytes;
                }
            }
        }
        if backups.settings.is_off {
            backups.drop_work();
        }
        self.state.backups = Some(Arc::new(backups));
        Outcome::Done
    }
}

impl BackupRecord {
    /// Notes a sharp drop in size. Further small backups leave the note, which leads to the last good one.
    fn compare_size(&mut self, at: Timestamp, bytes: u64) {
        let earlier = self.shrunk.filter(|(since, _)| {
            since.plus_seconds(RECENT_SECONDS) > at && !mutants::is_enabled(Mutant::ForgetShrinking)
        });
        self.shrunk =
            earlier.into_iter().chain([(at, self.bytes)]).find(|(_, before)| has_shrunk(*before, bytes));
    }
}

impl Backups {
    /// Forgets what waits or has failed, and keeps the last success of each subject.
    fn drop_work(&mut self) {
        self.recovery = Default::default();
        let settled = |record| BackupRecord { requests: 0, failure: None, failures: 0, ..record };
        self.records = self.records.clone().into_iter().map(|(it, record)| (it, settled(record))).collect();
    }

    /// Keeps the names of removed volumes that have backups, whose records are about to go.
    fn remember_removed(&mut self, is_removed: impl Fn(&VolumeKey) -> bool) {
        for (subject, record) in &self.records {
            if let BackupSubject::Volume(key) = subject
                && let Some(at) = record.succeeded_at
                && is_removed(key)
            {
                let latest = self.of_removed.entry(subject.name().to_owned()).or_insert(at);
                *latest = at.max(*latest);
            }
        }

        while self.of_removed.len() > REMOVED_BACKUP_NAMES_MAX {
            let oldest = self.of_removed.iter().min_by_key(|(_, at)| **at).map(|(name, _)| name.clone());
            self.of_removed.remove(&oldest.unwrap_or_default());
        }
    }

    /// Follows a repair that sets the cluster's time back from `from` to `to`.
    pub(in crate::apply) fn set_time_back(&mut self, from: Timestamp, to: Timestamp) {
        let gap = from.millis_since(to);
        let mut has_misdated = false;
        for (subject, mut record) in self.records.clone() {
            if let Some(at) = record.succeeded_at.filter(|at| *at > to) {
                // It keeps its age.
                record.succeeded_at = Some(Timestamp::from_millis(at.millis().saturating_sub(gap)));
                self.records.insert(subject, record);
                has_misdated = true;
            }
        }

        self.late_round_at.take_if(|at| *at > to);
        if has_misdated && !self.is_rehearsal {
            self.time_repaired_at = Some(to);
            // The leader corrects the dates in the repository before this step.
            self.request([BackupSubject::Cluster]);
        }
    }

    fn request(&mut self, subjects: impl IntoIterator<Item = BackupSubject>) {
        for subject in subjects {
            let record = self.records.entry(subject).or_default();
            record.requests = record.requests.saturating_add(1);
            record.failures = 0;
        }
    }

    fn finish(&mut self, subject: BackupSubject, served: u32, result: BackupResult, now: Timestamp) {
        let record = self.records.entry(subject.clone()).or_default();
        record.requests = record.requests.saturating_sub(served);
        record.attempted_at = now;
        match result {
            BackupResult::Succeeded { began_at, bytes } => {
                record.succeeded_at = Some(began_at.min(now));
                record.bytes = bytes;
                record.failure = None;
                match subject {
                    BackupSubject::Check => self.reads_all &= record.requests > 0,
                    // A lost cluster gets back only the volumes that its saved state names.
                    BackupSubject::Volume(_) => self.request([BackupSubject::Cluster]),
                    _ => {}
                }
            }
            BackupResult::Failed { reason, is_damage } => {
                record.failure = Some(truncated(&reason));
                record.failures = record.failures.saturating_add(1);
                if subject == BackupSubject::Check {
                    self.reads_all |= is_damage;
                    let prune = self.records.entry(BackupSubject::Prune).or_default();
                    prune.requests = 0;
                    prune.attempted_at = now;
                }
            }
        }
    }
}
