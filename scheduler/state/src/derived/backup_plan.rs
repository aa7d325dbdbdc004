//! Decides what is backed up and when, and where the volumes of a lost cluster go.
//!
//! The state has the waiting steps and their last results, and this module orders them. Agents take one at a time, so the
//! repository needs no locks. An agent first uploads the resting files in place, then captures the volume, and saves a snapshot
//! that reuses their blobs.
//!
//! A lost cluster returns with all agents marked lost. Each claim stays on its old agent until an ordinary restore switches it,
//! which makes its tasks wait. `State::whole_backup` picks the instant for connected volumes, and `derived/rehearsal.rs` turns a
//! saved state into one that acts on nothing.

use std::sync::Arc;

use base::ids::{AgentId, GroupId};
use base::time::Timestamp;
use mutants::Mutant;
use spec::backups::{BackupSnapshot, BackupSubject};
use spec::job::cron::{Cron, time_zone};
use spec::primitives::resources::Resources;

use crate::model::{
    BackupCommand, BackupRecord, BackupRecovery, Backups, Command, CommandEntry, Presence, State, VolumeClaim,
};
use crate::past::OldRule;

/// The pauses before a failed step is repeated. They are few, because each attempt may freeze a database.
const RETRY_SECONDS: [u64; 3] = [60, 900, 7200];

impl Backups {
    /// Returns how a subject has fared.
    pub fn record(&self, subject: &BackupSubject) -> BackupRecord {
        self.records.get(subject).cloned().unwrap_or_default()
    }

    /// Returns the time of the last backup of any volume with this name, also of one that is gone.
    pub fn last_backup_named(&self, name: &str) -> Option<Timestamp> {
        let named =
            self.records.iter().filter(|(subject, _)| subject.kind() == "volume" && subject.name() == name);
        named.filter_map(|(_, record)| record.succeeded_at).chain(self.of_removed.get(name).copied()).max()
    }

    /// Returns the time of the first scheduled round after `time`.
    pub fn round_after(&self, time: Timestamp) -> Option<Timestamp> {
        if self.settings.is_off && !mutants::is_enabled(Mutant::BackUpWhileOff) {
            return None;
        }
        self.settings
            .schedule
            .parse::<Cron>()
            .ok()
            .filter(|_| !self.is_rehearsal)?
            .next_run(time, &time_zone("UTC")?)
    }

    fn is_due(&self, subject: &BackupSubject, record: &BackupRecord, now: Timestamp) -> bool {
        let pause =
            record.failure.as_ref().and_then(|_| RETRY_SECONDS.get(record.failures.checked_sub(1)? as usize));
        let is_repeated = pause.is_some_and(|pause| record.attempted_at.plus_seconds(*pause) <= now);
        match subject {
            // The older backups may be the only good ones.
            BackupSubject::Prune if self.record(&BackupSubject::Check).failure.is_some() => false,
            BackupSubject::Check if self.reads_all => record.requests > 0,
            _ => record.requests > 0 || is_repeated,
        }
    }
}

/// Leaves the snapshots that the cluster of this origin has made, the ones to prefer last. Others may use the same repository.
pub fn keep_own_backups(snapshots: &mut Vec<BackupSnapshot>, origin: &str) {
    if !mutants::is_enabled(Mutant::TakeOthersBackups) {
        snapshots.retain(|snapshot| snapshot.is_of_cluster(origin));
        // The cluster from which this one was restored may still make backups.
        snapshots.sort_by_key(|snapshot| snapshot.origin == origin);
    }
}

impl State {
    /// Returns the backups while they are on. Otherwise [`Self::backups`] may still name a repository to restore from.
    pub fn active_backups(&self) -> Option<&Arc<Backups>> {
        self.backups.as_ref().filter(|backups| !backups.settings.is_off)
    }

    /// Returns the volumes that may have data, also those that have opted out.
    pub fn volumes_with_data(&self) -> impl Iterator<Item = &Arc<VolumeClaim>> {
        let has_started =
            |claim: &VolumeClaim| self.tasks.get(&claim.task).is_some_and(|task| task.started_at.is_some());
        self.volumes
            .values()
            .filter(move |claim| !claim.is_released && (claim.has_data || has_started(claim)))
    }

    /// Whether an app has the volume in its `backupExclude`, or had it there when it last mounted it. An anchor that cannot carry
    /// its directory is left out too.
    pub fn is_excluded_from_backups(&self, claim: &VolumeClaim) -> bool {
        if claim.host_path_obstacle().is_some() {
            return true;
        }
        let Some(id) = claim.shared_id() else {
            return self.app_of(&claim.task).is_some_and(|entry| !entry.app.backup_exclude.is_empty());
        };
        let group = id.rsplit_once('/').map(|(group, _)| group);
        let apps = self.apps_sharing(claim).into_iter().map(|entry| &entry.app);
        let mut apps =
            apps.filter(|app| app.id.as_str().rsplit_once('/').map(|(group, _)| group) == group).peekable();
        match apps.peek() {
            Some(_) => apps.any(|app| app.backup_exclude.iter().any(|name| app.shared_volume_id(name) == id)),
            None => claim.copies.was_excluded,
        }
    }

    /// Returns the steps of a whole round, in order.
    pub fn backup_subjects(&self) -> impl Iterator<Item = BackupSubject> {
        let volumes = self.volumes_with_data().filter(|claim| !self.is_excluded_from_backups(claim));
        let apps = self.apps.values().filter(|entry| !entry.is_removed).map(|entry| &entry.app);
        let dumped = apps.filter(|app| app.backup_dump.is_some() && app.instances > 0);
        volumes
            .map(|claim| BackupSubject::Volume(claim.key()))
            .chain(dumped.map(|app| BackupSubject::Dump(app.id.clone())))
            .chain([BackupSubject::Cluster, BackupSubject::Check, BackupSubject::Prune])
    }

    /// Returns the steps that a round asks for. Previews are backed up only on request.
    pub(crate) fn scheduled_backup_subjects(&self) -> impl Iterator<Item = BackupSubject> {
        let is_preview = |subject: &BackupSubject| {
            *subject < BackupSubject::Cluster && self.expiries.keys().any(|group| subject.is_in(group))
        };
        self.backup_subjects()
            .filter(move |subject| self.follows(OldRule::UncomparedBackups) || !is_preview(subject))
    }

    /// Returns the subjects of an app, a job, a shared volume or a group that are `within` a token's group.
    pub fn named_backup_subjects(&self, name: &str, within: &GroupId) -> Vec<BackupSubject> {
        let path = format!("/{}", name.trim_matches('/'));
        let group = GroupId::parse(&path).ok();
        let app = self.apps.get(path.as_str());
        let is_named = |subject: &BackupSubject| {
            [name, path.as_str()].contains(&subject.name())
                || group.as_ref().is_some_and(|group| subject.is_in(group))
                || app.is_some_and(|entry| entry.app.mounts_volume(subject.name()))
        };
        self.backup_subjects().filter(|subject| subject.is_in(within) && is_named(subject)).collect()
    }

    /// Returns the steps to take now, in order. Volumes that apps mount together form one step, so that they are of one instant.
    pub fn due_backups(&self, now: Timestamp) -> Vec<Vec<BackupSubject>> {
        let Some(backups) = self.active_backups() else { return Vec::new() };
        let is_due = |subject: &BackupSubject| {
            backups.records.get(subject).is_some_and(|record| backups.is_due(subject, record, now))
        };
        // The state would be saved without its uploads.
        if backups.recovery.uploads.is_some() || !backups.records.keys().any(is_due) {
            return Vec::new();
        }
        let mut steps: Vec<Vec<BackupSubject>> = Vec::new();
        for subject in self.backup_subjects().filter(is_due) {
            let BackupSubject::Volume(key) = &subject else {
                steps.push(vec![subject]);
                continue;
            };
            let claim = &self.volumes[key];
            if !self.awaits_backup(claim) && !steps.iter().any(|step| step.contains(&subject)) {
                let beside = self.connected_volumes(claim).into_iter().filter(|other| {
                    other.task == claim.task
                        || other.agent == claim.agent
                            && other.has_data
                            && !self.is_excluded_from_backups(other)
                });
                steps.push(beside.map(|other| BackupSubject::Volume(other.key())).collect());
            }
        }
        steps
    }

    /// Returns the last backup of a volume that is whole: each of `others` that belongs with it has one of the same instant. A round
    /// may have ended between two volumes, and a database does not start on today's tables with yesterday's log.
    ///
    /// Volumes belong together if apps connect them, or, since those may be down, if the last backup of one was made with the other.
    pub fn whole_backup<'a>(
        &self,
        claim: &VolumeClaim,
        others: &[&VolumeClaim],
        snapshots: &'a [BackupSnapshot],
    ) -> Option<&'a BackupSnapshot> {
        let backups_of = |claim: &VolumeClaim| {
            let key = claim.key();
            snapshots.iter().filter(move |snapshot| snapshot.subject.name() == key.owner_id())
        };
        let is_in = |claim: &VolumeClaim, instant: &BackupSnapshot| {
            backups_of(claim).any(|own| own.at == instant.at && own.origin == instant.origin)
        };
        let connected = self.connected_volumes(claim);
        let partners = Vec::from_iter(others.iter().filter(|other| {
            connected.iter().any(|own| own.task == other.task)
                || backups_of(other).next_back().is_some_and(|last| is_in(claim, last))
        }));
        backups_of(claim).rfind(|snapshot| {
            partners.iter().all(|partner| is_in(partner, snapshot))
                || mutants::is_enabled(Mutant::MixInstants)
        })
    }

    /// Returns the backup that a volume of a lost cluster gets, from `until_millis` or earlier. Connected volumes that were never
    /// saved together get their own last ones.
    pub fn backup_after_loss(
        &self,
        claim: &VolumeClaim,
        snapshots: &[BackupSnapshot],
        until_millis: u64,
    ) -> Option<BackupSnapshot> {
        let mut set = self.connected_volumes(claim);
        let is_of = |claim: &VolumeClaim, snapshot: &BackupSnapshot| {
            let subject = BackupSubject::Volume(claim.key());
            // One that was restored after its removal has the backup of its predecessor until the next round.
            let last_at = self.backups.as_ref().and_then(|backups| backups.record(&subject).succeeded_at);
            let is_inherited =
                claim.shared_id() == Some(snapshot.subject.name()) && last_at == Some(snapshot.at);
            (snapshot.subject == subject || is_inherited) && snapshot.at.millis() <= until_millis
        };
        let is_of_set = |snapshot: &&BackupSnapshot| set.iter().any(|claim| is_of(claim, snapshot));
        let snapshots = Vec::from_iter(snapshots.iter().filter(is_of_set).cloned());
        set.retain(|other| {
            !self.is_excluded_from_backups(other) && snapshots.iter().any(|it| is_of(other, it))
        });
        self.whole_backup(claim, &set, &snapshots)
            .or_else(|| self.whole_backup(claim, &[], &snapshots))
            .cloned()
    }

    /// Turns a saved state into that of a cluster whose machines are all gone. `snapshot` has its uploads.
    pub fn begin_recovery(&mut self, snapshot: String, until: Option<Timestamp>) {
        let agents = self.agents.keys().cloned().collect();
        let uploads = (!self.store.trees.is_empty()).then_some(snapshot);
        let recovery = BackupRecovery {
            agents,
            uploads,
            until_millis: until.map(Timestamp::millis),
            ..BackupRecovery::default()
        };
        let mut commands: Vec<_> =
            self.agents.keys().map(|id| Command::MarkAgentLost { id: id.clone() }).collect();
        commands.push(Command::Expunge { tasks: self.tasks.keys().cloned().collect() });
        commands.push(Command::Backup(BackupCommand::SetRecovery(Box::new(recovery))));
        self.apply(self.index + 1, CommandEntry { at: self.now, seed: self.index, commands });
        // Members without a backup, such as those of a lock service, begin anew.
        let unsaved = self
            .volumes
            .values()
            .filter(|claim| self.is_of_member(claim) && self.is_excluded_from_backups(claim));
        for key in Vec::from_iter(unsaved.map(|claim| claim.key())) {
            self.remove_claim(&key);
        }
        self.end_saved_round();
    }

    /// Forgets the steps that waited when the state was saved, which was in the middle of a round.
    pub fn end_saved_round(&mut self) {
        if let Some(backups) = self.backups.as_mut().map(Arc::make_mut) {
            let settled =
                |(subject, record)| (subject, BackupRecord { requests: 0, failure: None, ..record });
            backups.records = backups.records.clone().into_iter().map(settled).collect();
            backups.records.entry(BackupSubject::Cluster).or_default().succeeded_at = Some(self.now);
        }
    }

    /// Whether the agent was lost with its whole cluster, and has not come back.
    pub fn is_of_lost_cluster(&self, agent: &AgentId) -> bool {
        self.backups.as_ref().is_some_and(|backups| backups.recovery.agents.contains(agent))
            && self.agents.get(agent).is_some_and(|agent| agent.presence == Presence::Lost)
    }

    /// Whether the volume waits to be restored.
    pub fn awaits_backup(&self, claim: &VolumeClaim) -> bool {
        !claim.is_released && self.is_of_lost_cluster(&claim.agent)
    }

    /// Returns the agents of a lost cluster that can be forgotten. With a volume left, its app would then start empty.
    pub fn recovered_agents(&self) -> Vec<AgentId> {
        let is_needed = |agent: &AgentId| {
            self.volumes_with_data().any(|claim| claim.agent == *agent)
                && !mutants::is_enabled(Mutant::ForgetUnrestored)
        };
        self.agents
            .keys()
            .filter(|agent| self.is_of_lost_cluster(agent) && !is_needed(agent))
            .cloned()
            .collect()
    }

    /// Returns the agent that gets a volume whose own is lost: that of a connected volume, or else one with room for all their apps.
    pub fn agent_for_restore(&self, claim: &VolumeClaim) -> Option<AgentId> {
        let connected = self.connected_volumes(claim);
        if let Some(agent) = connected
            .iter()
            .filter_map(|other| self.agents.get(&other.agent))
            .find(|agent| agent.can_hold_trees())
        {
            return Some(agent.id.clone());
        }
        let mut apps: Vec<_> =
            connected.iter().flat_map(|other| self.apps_sharing(other)).map(|entry| &entry.app).collect();
        apps.sort_by_key(|app| &app.id);
        apps.dedup_by_key(|app| app.id.clone());
        let tasks = apps
            .iter()
            .filter(|app| !app.run_to_completion)
            .flat_map(|app| (0..app.instances).map(|_| app.resources()));
        let needed = tasks.fold(Resources::default(), |sum, task| sum.plus(&task));
        self.target_for_claim(claim, |agent| agent.can_hold_trees() && needed.fits(&agent.free()))
            .map(|agent| agent.id.clone())
    }
}
