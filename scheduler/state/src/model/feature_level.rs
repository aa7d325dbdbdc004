//! The feature level of the cluster: the newest format of log entries and snapshots that every master reads. Each release has one.
//!
//! Masters work with those of the last release, so they write at two levels. During an upgrade the leader writes what the older
//! masters read, and refuses commands that they don't know. The level never falls. Lower levels are only read: see `past`.

use std::fmt;

use base::ids::DeploymentId;
use base::releases::{LEVEL_MARK, OLDEST_LEVEL, level_in};
use mutants::Mutant;

use super::{
    AccessCommand, BackupCommand, Command, GroupCommand, JobCommand, MasterInfo, RefusalReason, State,
    VolumeCommand, VolumeStep,
};

/// A format of log entries and snapshots. A master that reads one reads those of all earlier releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub(crate) u8);

impl FeatureLevel {
    /// That of the last release: the lowest that this one writes.
    pub const OLDEST: Self = Self(OLDEST_LEVEL);
    /// That of this release.
    pub const NEWEST: Self = Self(20);

    /// Returns the level with this number, unless it is newer than this version.
    pub(crate) fn from_number(number: u16) -> Option<Self> {
        let level = u8::try_from(number).ok().map(Self)?;
        (Self(1)..=Self::NEWEST).contains(&level).then_some(level)
    }

    /// Returns the number that log entries and snapshots begin with.
    pub fn number(self) -> u8 {
        self.0
    }

    /// Whether a master of this level works with those of this release.
    pub fn is_supported(self) -> bool {
        self >= Self::OLDEST
    }

    /// Whether masters read the commands and fields that this release has added. Code that writes a command asks this, and `apply`
    /// never does.
    pub fn reads_newest(self) -> bool {
        self >= Self::NEWEST
    }

    /// Returns the level at which this release writes for masters of this one.
    pub fn written(self) -> Self {
        self.max(Self::OLDEST)
    }
}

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
        format!("{}{LEVEL_MARK}{}", env!("CARGO_PKG_VERSION"), level.min(FeatureLevel::NEWEST.0))
    }

    /// Returns the level that this master reads.
    pub fn feature_level(&self) -> FeatureLevel {
        level_in(&self.version).map_or(crate::past::UNANNOUNCED_LEVEL, FeatureLevel)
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

    /// Returns the command for a person who cancels the deployment `id`.
    pub fn command_to_revert(&self, id: DeploymentId, deployment: DeploymentId) -> Command {
        if self.feature_level().reads_newest() {
            Command::TakeBackDeployment { id, deployment }
        } else {
            Command::RevertDeployment { id, deployment }
        }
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
    /// Returns the lowest level at which this release writes the command. The leader refuses it until all masters read that.
    pub fn feature_level(&self) -> FeatureLevel {
        let is_new = match self {
            Command::FromClient(request) => {
                request.by.codes_refusal || request.command.feature_level().reads_newest()
            }
            Command::Group(GroupCommand::Deploy(change)) => {
                let note = change.release.as_ref().map(|release| &release.note);
                !change.parts.repeats.is_empty()
                    || change.parts.takes_back
                    || change.deploy.put.iter().any(|put| put.app.0.template().has_newest_fields())
                    || note.is_some_and(|note| !note.repository.is_empty() || note.is_implicit)
            }
            Command::RegisterAgent { info, .. } => {
                info.outside.source_ip.is_some() || info.recorded_protocol != 0
            }
            Command::Job(JobCommand::StartWith(run)) => run.belongs_to_client,
            Command::Backup(BackupCommand::Enable(settings)) => settings.is_off,
            Command::Access(AccessCommand::SetOpening { .. })
            | Command::Machine(crate::model::MachineCommand::ReleaseBackends(_))
            | Command::RecordFailure(_)
            | Command::TakeBackDeployment { .. }
            | Command::Volume(VolumeCommand { step: VolumeStep::NoteHostPath(_), .. }) => true,
            _ => false,
        };
        if is_new { FeatureLevel::NEWEST } else { FeatureLevel::OLDEST }
    }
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
        let level_of = |version: &str| {
            MasterInfo { version: version.to_owned(), ..master_fixture::info("m") }.feature_level()
        };
        for (version, level) in
            [("0.2.0", 3), ("0.3.0+level.15", 15), ("0.4.0-rc1+level.17", 17), ("0.3.0+level.x", 3)]
        {
            assert_eq!(level_of(version), FeatureLevel(level), "{version}");
        }
        assert_eq!(level_of(&MasterInfo::own_version()), FeatureLevel::NEWEST);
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
        assert_eq!(of(&["0.3.0+level.15", "0.2.0", "0.3.0+level.15"]), FeatureLevel(3));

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
        assert_eq!(state.feature_level(), FeatureLevel(15));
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
