//! The feature level of the cluster: the newest format of log entries and snapshots that every master reads. Each release has one.
//! Each master announces its level as a part of its version (`0.3.0+level.15`), since masters of releases
//! before feature levels keep the version too. During an upgrade the leader writes what the oldest master
//! reads, and refuses commands that this master does not know.
//!
//! All masters must reach the same state, so `apply` follows the oldest one too. Other files ask whether the cluster has the
//! behavior of a release ([`FeatureLevel::since_0_3`]), and do not compare levels with a constant.

use std::fmt;

use mutants::Mutant;

use super::{
    AccessCommand, BackupCommand, Command, Deploy, GroupCommand, JobCommand, KillReason, MachineCommand,
    MasterInfo, RefusalReason, State, StoreCommand, VolumeCommand, VolumeStep,
};

/// A format of log entries and snapshots. A master that reads one reads those of all earlier releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(u8);

/// One of the levels 4 to 14, which no release had. An upgrade to 0.3.0 alone is not enough, since the log keeps its old entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "feature level {0} is that of a development build before 0.3.0, which this version does not support: upgrade all masters to \
     0.3.0 first. If their data is still refused, run `clusterctl backup FILE` with 0.3.0, and restore that with this version"
)]
pub struct UnreleasedLevel(FeatureLevel);

impl FeatureLevel {
    /// The first format, for clusters of a single master.
    pub const ONE_MASTER: Self = Self(1);
    /// Adds the commands for several masters: version 0.1.
    pub const SEVERAL_MASTERS: Self = Self(2);
    /// Writes definitions as tagged fields ([`spec::app::StoredApp`]): version 0.2.
    pub const STORED_APPS: Self = Self(3);
    /// Version 0.3.
    pub const LEVEL_15: Self = Self(15);
    /// Version 0.4.
    pub const LEVEL_16: Self = Self(16);
    /// Version 0.5.
    pub const LEVEL_17: Self = Self(17);
    /// Version 0.6.
    pub const LEVEL_18: Self = Self(18);
    /// Version 0.7.
    pub const LEVEL_19: Self = Self(19);
    /// Version 0.8.
    pub const LEVEL_20: Self = Self(20);
    /// The newest level that this version reads.
    pub const NEWEST: Self = Self::LEVEL_20;

    /// Returns the level with this number, unless it is newer than this version.
    pub(crate) fn from_number(number: u16) -> Option<Self> {
        let level = u8::try_from(number).ok().map(Self)?;
        (Self::ONE_MASTER..=Self::NEWEST).contains(&level).then_some(level)
    }

    /// Returns the level, unless it lies between those of two releases.
    pub fn released(self) -> Result<Self, UnreleasedLevel> {
        if self > Self::STORED_APPS && self < Self::LEVEL_15 { Err(UnreleasedLevel(self)) } else { Ok(self) }
    }

    /// Returns the number that log entries and snapshots begin with.
    pub fn number(self) -> u8 {
        self.0
    }

    /// Whether definitions of apps are written as tagged fields, and not as JSON.
    pub(crate) fn since_0_2(self) -> bool {
        self >= Self::STORED_APPS
    }

    /// Whether masters have what 0.3 added: tagged records, watched releases and stable versions, jobs, groups of their own,
    /// drains, claims of volumes, devices, the CA, tokens, policies and secrets. Below that level the state has none of these, so
    /// code that deals with them need not ask.
    pub fn since_0_3(self) -> bool {
        self >= Self::LEVEL_15
    }

    /// Whether masters have what 0.4 added: pinned images and their health checks, resizing of apps with persistent volumes,
    /// skipped starts of jobs, attached runs, pods, sidecars, apps on every agent, priorities, quotas and routes.
    pub fn since_0_4(self) -> bool {
        self >= Self::LEVEL_16
    }

    /// Whether masters have what 0.5 added.
    pub fn since_0_5(self) -> bool {
        self >= Self::LEVEL_17
    }

    /// Whether masters have what 0.6 added.
    pub fn since_0_6(self) -> bool {
        self >= Self::LEVEL_18
    }

    /// Whether masters have what 0.7 added.
    pub fn since_0_7(self) -> bool {
        self >= Self::LEVEL_19
    }

    /// Whether masters read the commands and fields that 0.8 added. Code that writes a command asks this, and `apply` never does.
    pub fn reads_0_8(self) -> bool {
        self >= Self::LEVEL_20
    }

    /// Returns the level that a master announces with its version. Releases before 0.3 announce none; their
    /// level follows from the version number.
    fn announced(version: &str) -> Self {
        if let Some(level) = version.split_once(ANNOUNCED).and_then(|(_, level)| level.parse().ok()) {
            return Self(level);
        }
        let mut numbers = version.split('.').map(str::parse);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (0, 2) => Self::STORED_APPS,
            _ => Self::SEVERAL_MASTERS,
        }
    }
}

/// Separates the version of the program from its level.
const ANNOUNCED: &str = "+level.";

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl MasterInfo {
    /// Returns the version that masters of this program announce, with the level that they read.
    pub fn own_version() -> String {
        Self::held_version(u8::MAX)
    }

    /// Returns the version of a master that announces at most this level, so that its upgrade can be undone.
    pub fn held_version(level: u8) -> String {
        format!("{}{ANNOUNCED}{}", env!("CARGO_PKG_VERSION"), level.min(FeatureLevel::NEWEST.0))
    }

    /// Returns the level that this master reads.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::announced(&self.version)
    }
}

impl State {
    /// Returns the newest level that all masters read, those that are down included.
    pub fn feature_level(&self) -> FeatureLevel {
        if mutants::is_enabled(Mutant::IgnoreOldMasters) {
            return FeatureLevel::NEWEST;
        }
        self.masters.feature_level()
    }

    /// Checks that no master is of a development build. It would apply the same entries by rules that this version lacks.
    pub fn check_released_levels(&self) -> Result<(), UnreleasedLevel> {
        self.masters.values().try_for_each(|master| master.info.feature_level().released().map(drop))
    }

    /// Checks that a master which wants to join reads what all others read. Otherwise it would take the cluster back to
    /// a lower level.
    pub fn check_level_of(&self, info: &MasterInfo) -> Result<(), RefusalReason> {
        let (cluster, reads) = (self.feature_level(), info.feature_level());
        if reads >= cluster {
            return Ok(());
        }
        Err(RefusalReason::OldMaster { cluster, version: info.version.clone(), reads })
    }
}

impl Command {
    /// Returns the lowest level at which masters know this command. A new kind of command gets [`FeatureLevel::NEWEST`] here; the
    /// leader refuses the command until all masters read it.
    pub fn feature_level(&self) -> FeatureLevel {
        let added_in_0_3 =
            |is_added| if is_added { FeatureLevel::LEVEL_15 } else { FeatureLevel::ONE_MASTER };
        match self {
            Command::Bootstrap { .. }
            | Command::CancelDeployment { .. }
            | Command::RevertDeployment { .. }
            | Command::ResetDelay { .. }
            | Command::CompleteStep { .. }
            | Command::MarkInactive { .. }
            | Command::Expunge { .. }
            | Command::MarkAgentLost { .. }
            | Command::ForgetAgent { .. }
            | Command::Report { .. } => FeatureLevel::ONE_MASTER,
            Command::Group(GroupCommand::Deploy(change))
                if !change.parts.repeats.is_empty()
                    || change.release.as_ref().is_some_and(|release| !release.note.repository.is_empty()) =>
            {
                FeatureLevel::LEVEL_20
            }
            Command::RegisterAgent { info, .. } if info.outside.is_name_unknown => FeatureLevel::LEVEL_19,
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. })
            | Command::ChangeJob { change: JobCommand::Update { job, .. }, .. }
                if job.has_fields_after_0_6() =>
            {
                FeatureLevel::LEVEL_19
            }
            Command::Group(GroupCommand::Deploy(change))
                if change.parts.jobs.iter().any(|job| job.has_fields_after_0_6()) =>
            {
                FeatureLevel::LEVEL_19
            }
            Command::Job(JobCommand::StartWith(run)) if run.prefers_own_runs => FeatureLevel::LEVEL_20,
            Command::Job(JobCommand::StartWith(run)) if run.definition.is_some() => FeatureLevel::LEVEL_19,
            Command::Job(
                JobCommand::SizeGang(_) | JobCommand::GrowGang(_) | JobCommand::PlaceBackupTask { .. },
            ) => FeatureLevel::LEVEL_19,
            Command::Access(AccessCommand::SetPolicy { policy: Some(set), .. })
                if set.policy.run_seconds(None).is_some() =>
            {
                FeatureLevel::LEVEL_19
            }
            Command::Backup(BackupCommand::Enable(settings)) if settings.is_off => FeatureLevel::LEVEL_20,
            Command::Backup(BackupCommand::NoteMisdated { .. } | BackupCommand::Inherit { .. })
            | Command::Machine(MachineCommand::MarkOff(_) | MachineCommand::Forget { .. }) => {
                FeatureLevel::LEVEL_19
            }
            Command::Group(GroupCommand::CountDown { .. } | GroupCommand::SetLifetime { .. }) => {
                FeatureLevel::LEVEL_17
            }
            Command::Group(GroupCommand::Deploy(change))
                if change.request == super::GroupRequest::ReturnApps
                    || change.parts != super::ReleaseParts::default() =>
            {
                FeatureLevel::LEVEL_18
            }
            _ if self.put_apps().iter().any(|put| put.app.0.has_fields_after_0_5()) => FeatureLevel::LEVEL_18,
            Command::RegisterAgent { info, .. } if info.outside != Default::default() => {
                FeatureLevel::LEVEL_18
            }
            Command::Certificates(super::CertificateCommand::SetIngress(settings))
                if settings.hook_job.is_some() =>
            {
                FeatureLevel::LEVEL_18
            }
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. })
            | Command::ChangeJob { change: JobCommand::Update { job, .. }, .. }
                if job.has_fields_after_0_5() =>
            {
                FeatureLevel::LEVEL_18
            }
            Command::Job(JobCommand::StartWith(run))
                if run.resumes.is_some() || !run.awaits.runs.is_empty() =>
            {
                FeatureLevel::LEVEL_18
            }
            Command::Store(StoreCommand::Save(save)) if save.is_doubtful => FeatureLevel::LEVEL_18,
            Command::Access(AccessCommand::SetPolicy { policy: Some(set), .. })
                if set.policy.partitions.is_some() || set.policy.qos.is_some() =>
            {
                FeatureLevel::LEVEL_18
            }
            Command::Job(JobCommand::ReviewAwaited { .. })
            | Command::Machine(_)
            | Command::StartScheduled { .. }
            | Command::Access(AccessCommand::SetProtection { .. }) => FeatureLevel::LEVEL_18,
            Command::Volume(VolumeCommand { step: VolumeStep::NoteHostPath(_), .. }) => {
                FeatureLevel::LEVEL_20
            }
            Command::Volume(VolumeCommand {
                step: VolumeStep::Mirror(super::MirrorStep::SetDefault(..)),
                ..
            }) => FeatureLevel::LEVEL_18,
            Command::Group(GroupCommand::Deploy(change))
                if change.release.is_some() || change.request == super::GroupRequest::KeepImages =>
            {
                FeatureLevel::LEVEL_17
            }
            Command::Access(command) if command.needs_0_5() => FeatureLevel::LEVEL_17,
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. })
            | Command::ChangeJob { change: JobCommand::Update { job, .. }, .. }
                if job.saves_files() =>
            {
                FeatureLevel::LEVEL_17
            }
            Command::AddMaster { .. } | Command::SetMaster { .. } | Command::RemoveMaster { .. } => {
                FeatureLevel::SEVERAL_MASTERS
            }
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. })
            | Command::ChangeJob { change: JobCommand::Update { job, .. }, .. }
                if job.array.as_ref().is_some_and(|array| array.batch.is_some()) =>
            {
                FeatureLevel::LEVEL_17
            }
            Command::Deploy(deploy) if sets_field_of_0_5(deploy) => FeatureLevel::LEVEL_17,
            Command::Group(GroupCommand::Deploy(change)) if sets_field_of_0_5(&change.deploy) => {
                FeatureLevel::LEVEL_17
            }
            Command::Job(JobCommand::Interrupt { .. }) => FeatureLevel::LEVEL_17,
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. })
            | Command::ChangeJob { change: JobCommand::Update { job, .. }, .. }
                if job.run.restart.has_requeue_rules() =>
            {
                FeatureLevel::LEVEL_17
            }
            Command::Deploy(deploy) if sets_new_field(deploy) => FeatureLevel::LEVEL_16,
            Command::Deploy(deploy) => added_in_0_3(deploy.put.iter().any(|put| put.app.0.has_extensions())),
            Command::Place(placements) => added_in_0_3(placements.iter().any(|one| !one.devices.is_empty())),
            Command::RegisterAgent { info, .. } if !info.architectures.is_empty() => FeatureLevel::LEVEL_17,
            Command::Store(
                StoreCommand::TagContent { .. }
                | StoreCommand::Save(_)
                | StoreCommand::SaveFailed(_)
                | StoreCommand::DeleteSaved { .. },
            ) => FeatureLevel::LEVEL_17,
            Command::Certificates(command) if command.is_since_0_5() => FeatureLevel::LEVEL_17,
            Command::RegisterAgent { info, .. } => added_in_0_3(
                !info.role.is_empty()
                    || info.key.is_some()
                    || !info.devices.is_empty()
                    || !info.fixed_ports.is_empty(),
            ),
            Command::KillTasks { reason, .. } => {
                added_in_0_3(matches!(reason, KillReason::Drained | KillReason::Unconfirmed))
            }
            Command::Decommission { reason, .. } => added_in_0_3(*reason == KillReason::Drained),
            Command::Group(GroupCommand::Deploy(change)) if sets_new_field(&change.deploy) => {
                FeatureLevel::LEVEL_16
            }
            Command::Job(JobCommand::StartWith(_) | JobCommand::Miss { .. } | JobCommand::TimeOut { .. }) => {
                FeatureLevel::LEVEL_16
            }
            Command::Job(JobCommand::Create { job } | JobCommand::Update { job, .. })
            | Command::ChangeJob { change: JobCommand::Update { job, .. }, .. }
                if job.has_fields_after_0_3() =>
            {
                FeatureLevel::LEVEL_16
            }
            Command::SetTimeBack { .. } => FeatureLevel::LEVEL_17,
            Command::Alert(_) => FeatureLevel::LEVEL_17,
            Command::SetIngressPage { .. } => FeatureLevel::LEVEL_17,
            Command::Backup(_) => FeatureLevel::LEVEL_17,
            Command::Autoscale { .. } => FeatureLevel::LEVEL_16,
            Command::Certificates(_) | Command::Store(_) | Command::Network(_) => FeatureLevel::LEVEL_16,
            Command::Access(AccessCommand::SetPolicy { policy: Some(set), .. })
                if set.policy.volumes.is_some() || set.policy.max_results.is_some() =>
            {
                FeatureLevel::LEVEL_17
            }
            Command::Volume(VolumeCommand {
                step: VolumeStep::DismissFailure | VolumeStep::Create { .. } | VolumeStep::Mirror(_),
                ..
            }) => FeatureLevel::LEVEL_17,
            Command::Volume(_) | Command::ExpireLeases { .. } => FeatureLevel::LEVEL_16,
            Command::Evict { .. } | Command::Access(AccessCommand::SetQuota { .. }) => FeatureLevel::LEVEL_16,
            Command::Access(AccessCommand::SetPolicy { policy: Some(set), .. })
                if set.policy.max_priority.is_some()
                    || set.policy.route_ports.is_some()
                    || set.policy.reachable_from.is_some() =>
            {
                FeatureLevel::LEVEL_16
            }
            Command::FromClient(request) => request.command.feature_level().max(FeatureLevel::LEVEL_15),
            Command::EndWatch { .. }
            | Command::RetryDeployment { .. }
            | Command::PromoteCanaries { .. }
            | Command::FailRelease { .. }
            | Command::DelayKill { .. }
            | Command::WithdrawNames { .. }
            | Command::SetScheduling { .. }
            | Command::ForgetVolumes { .. }
            | Command::Job(_)
            | Command::ChangeJob { .. }
            | Command::Group(_)
            | Command::Trust(_)
            | Command::Access(_) => FeatureLevel::LEVEL_15,
        }
    }
}

fn sets_field_of_0_5(deploy: &Deploy) -> bool {
    deploy.put.iter().any(|put| put.app.0.has_fields_after_0_4())
        || deploy.put.iter().flat_map(|put| &put.app.0.routes).any(|route| route.has_fields_after_0_4())
}

/// Whether one of the apps has `imageHealthCheck` or a newer field, which masters of 0.3 would lose.
fn sets_new_field(deploy: &Deploy) -> bool {
    let mut apps = deploy.put.iter().map(|put| &put.app.0);
    apps.any(|app| app.upgrade_strategy.release.image_health_check.is_some() || app.has_fields_after_0_3())
}

#[cfg(test)]
mod tests {
    use base::ids::MasterId;
    use base::time::Timestamp;
    use uuid::Uuid;

    use super::*;
    use crate::model::{CommandEntry, Outcome};
    use crate::testing::master_fixture;

    #[test]
    fn the_feature_level_is_read_from_the_version() {
        for (version, level) in [
            ("0.1.0", 2),
            ("0.1.99", 2),
            ("0.2.0", 3),
            ("0.2.0-rc1", 3),
            ("0.10.3", 3),
            ("1.0.0", 3),
            ("", 2),
            ("7", 2),
            ("new", 2),
            ("0.3.0+level.15", 15),
            ("0.4.0-rc1+level.17", 17),
            ("0.3.0+level.x", 3),
        ] {
            assert_eq!(FeatureLevel::announced(version), FeatureLevel(level), "{version}");
        }
        assert_eq!(FeatureLevel::announced(&MasterInfo::own_version()), FeatureLevel::NEWEST);
    }

    #[test]
    fn the_lowest_feature_level_of_all_masters_applies() {
        let of = |versions: &[&str]| {
            let mut state = State::default();
            for (id, version) in (1..).zip(versions) {
                let mut entry = master_fixture::entry(id, "m");
                entry.info.version = (*version).to_owned();
                state.masters.insert(entry.id, entry.into());
            }
            state.feature_level()
        };
        assert_eq!(of(&[]), FeatureLevel::NEWEST);
        assert_eq!(of(&["0.3.0+level.15", "0.2.0", "0.3.0+level.15"]), FeatureLevel::STORED_APPS);
        assert_eq!(of(&["0.2.0", "0.1.0"]), FeatureLevel::SEVERAL_MASTERS);
        assert_eq!(of(&["0.9.0+level.99"]), FeatureLevel::NEWEST, "this version writes no other");
    }

    #[test]
    fn the_feature_level_rises_when_the_oldest_master_is_removed() {
        let mut state = State::default();
        for (id, version) in [(1, MasterInfo::own_version()), (2, "0.3.0+level.15".to_owned())] {
            let mut entry = master_fixture::entry(id, "m");
            entry.info.version = version;
            state.masters.insert(entry.id, entry.into());
        }
        assert_eq!(state.feature_level(), FeatureLevel::LEVEL_15);
        state.masters.remove(&MasterId(2));
        assert_eq!(state.feature_level(), FeatureLevel::NEWEST);
    }

    /// The leader checks this too, but the last old master may be upgraded before the command is applied.
    #[test]
    fn a_master_that_would_lower_the_feature_level_is_not_added() {
        for (known, joining, is_added) in [
            (Some("0.3.0+level.15"), "0.2.0", false),
            (Some("0.4.0+level.16"), "0.3.0+level.15", false),
            (Some("0.3.0+level.15"), "0.3.0+level.15", true),
            // Masters of 0.2 add it, and all must agree.
            (Some("0.2.0"), "0.1.0", true),
            (None, "0.2.0", true),
        ] {
            let mut state = State::default();
            if let Some(version) = known {
                let mut entry = master_fixture::entry(1, "m1");
                entry.info.version = version.to_owned();
                state.masters.insert(entry.id, entry.into());
            }
            let before = state.masters.clone();
            let info = MasterInfo { version: joining.to_owned(), ..master_fixture::info("m2") };
            let commands = vec![Command::AddMaster { info, ticket: Uuid::from_u128(9) }];
            let (outcomes, _) = state.apply(1, CommandEntry { at: Timestamp::default(), seed: 1, commands });
            assert_eq!(matches!(outcomes[0], Outcome::MasterAdded { .. }), is_added, "{known:?} {joining}");
            assert_eq!(state.masters != before, is_added);
        }
    }
}
