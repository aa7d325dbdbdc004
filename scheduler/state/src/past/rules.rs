//! The rules by which earlier releases applied commands, where today's differ.
//!
//! A log may hold entries of any release, and replaying them by today's rules could refuse a change that was acknowledged. So
//! `apply` follows a rule for as long as the state's level, or the protocol of the agent concerned, is that of a release which had it.
//! No leader of this release writes an entry at such a level. `tests` replays logs with and without each rule.
//! The list is closed: new behaviour enters `apply` as a new command or field.

use super::releases::{RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, Release};
use crate::model::{Agent, FeatureLevel, State};

/// A rule that masters or agents no longer follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::EnumIter))]
pub(crate) enum OldRule {
    // Until 0.2.
    /// No version is stable: new tasks are not watched, and a revert goes back to what was there, whether that worked or not.
    UnwatchedReleases,
    /// Every failure makes the launch delay longer, also of tasks that fail together.
    EachFailureGrowsDelay,
    /// An app may depend on any number of others, and every change orders its apps.
    UnlimitedDependencies,
    /// The limit of deployments also refuses changes that create no app.
    EveryDeploymentCounts,
    /// The versions of an app are limited only by their number.
    VersionsOfAnySize,
    /// Groups exist only through the ids of their apps, and have no history.
    ImpliedGroups,
    /// A forced change cancels a deployment also for the apps that it leaves alone.
    ForceCancelsWholeDeployments,
    /// An app keeps its last failure, and counts neither failures nor restarts.
    OnlyLastFailure,
    /// A report without results of checks clears the earlier ones, and its message is no progress.
    ReportsReplaceResults,
    /// Every change gives an app the service ports that it lacks.
    ServicePortsForAll,
    /// Apps may share an external volume, and a revert may bring back a name that is taken.
    UncheckedNames,
    /// Persistent volumes don't tie an instance to its machine.
    UnclaimedVolumes,
    /// A port for TCP and UDP is taken twice, and GPUs are only counted.
    CountedPortsAndDevices,

    // Until 0.3.
    /// A policy also refuses a chosen host name on the cluster network.
    HostNamesAreTaken,
    /// A secret has no time, and a rollback takes today's secrets and images.
    UnpinnedInputs,
    /// An app with persistent volumes keeps its resources, and its claims reserve only disk space anew.
    FixedSizeWithVolumes,
    /// All claims to a host are equally old.
    UndatedRouteClaims,
    /// Jobs record neither skipped starts, nor triggers, nor waits.
    UncountedStarts,
    /// An agent can't copy volumes.
    NoCopiesOfVolumes,

    // Until 0.4.
    /// A policy refuses harmless options, sub-paths, and all volumes of other groups.
    StrictMountPolicy,
    /// Labels that give a route its rules mean nothing.
    FewerRouteLabels,
    /// A run gets no number, whatever the labels of its job say.
    UnnumberedRuns,
    /// Runs have no submitter, and use is charged to nobody.
    AnonymousRuns,
    /// A copy of volumes that tasks have left is deleted, and not set aside.
    LeftCopiesAreDeleted,
    /// Connected volumes don't move together, and an empty one is kept to go back to.
    SharedVolumesMoveAlone,
    /// An agent leaves extended attributes and special files out of a copy.
    InexactCopies,

    // Until 0.5.
    /// An agent ignores the fields of later releases, so a task with such a field is not placed on it.
    IgnoresNewerFields,
    /// A release records no images and no automatic author, and its revert leaves secrets and jobs alone.
    ReleasesOfAppsOnly,
    /// An interruption treats a run with roles like any other.
    GangsAreNotInterrupted,
    /// Checkpoints have no generations, and a run gets no extra time to save one.
    UnorderedCheckpoints,
    /// A crash is excused while any app of its change starts, also one that runs once or on a schedule.
    CrashesWaitForEveryPeer,
    /// A task that a person had stopped starts again after a transfer of its volumes.
    TransfersStartStoppedTasks,
    /// The sizes of backups are not compared, and previews are backed up too.
    UncomparedBackups,
    /// Volumes forget their mirror and connections with their app, and a wipe takes all their copies.
    ProtectionEndsWithApp,
    /// Volumes are empty until a task has reported that it runs, and empty ones are kept to go back to.
    UnconfirmedMeansEmpty,
    /// Canaries of the current definition don't count towards its instances.
    UncountedCanaries,
    /// An app doesn't record that Traefik has served it.
    TraefikIsForgotten,

    // Until 0.6.
    /// An automatic revert leaves no trace among the releases.
    UnrecordedReverts,
    /// A task doesn't record that its image's check has passed, so a later failure or a pause is not noticed.
    PassedImageChecksAreForgotten,
    /// Ended runs leave no record, a job has no time of change, and checkpoints go with a success.
    RunsWithoutHistory,
    /// Whoever may run a job may stop and resume the runs of colleagues.
    RunsBelongToAll,
    /// A forgotten agent takes its volumes and uploads along, and a revert needs no word that it is off.
    VolumesGoWithAgent,
    /// Backups note neither a jump of the clock nor removed volumes.
    BackupsIgnoreClock,
    /// The update of members goes on whether or not the new ones are well, and a failed primary check has no reason.
    MembersUpdateBlindly,
    /// No task is started for an instance that a superseded canary fills.
    SupersededCanariesFillInstances,
    /// An app may mount a secret that is named like the login of a registry.
    LoginsAreSecrets,
    /// A task serves before its port accepts connections.
    ClosedPortsServe,
}

impl OldRule {
    pub(super) fn last_release(self) -> Release {
        match self {
            Self::UnwatchedReleases
            | Self::EachFailureGrowsDelay
            | Self::UnlimitedDependencies
            | Self::EveryDeploymentCounts
            | Self::VersionsOfAnySize
            | Self::ImpliedGroups
            | Self::ForceCancelsWholeDeployments
            | Self::OnlyLastFailure
            | Self::ReportsReplaceResults
            | Self::ServicePortsForAll
            | Self::UncheckedNames
            | Self::UnclaimedVolumes
            | Self::CountedPortsAndDevices => RELEASE_0_2,
            Self::HostNamesAreTaken
            | Self::UnpinnedInputs
            | Self::FixedSizeWithVolumes
            | Self::UndatedRouteClaims
            | Self::UncountedStarts
            | Self::NoCopiesOfVolumes => RELEASE_0_3,
            Self::StrictMountPolicy
            | Self::FewerRouteLabels
            | Self::UnnumberedRuns
            | Self::AnonymousRuns
            | Self::LeftCopiesAreDeleted
            | Self::SharedVolumesMoveAlone
            | Self::InexactCopies => RELEASE_0_4,
            Self::IgnoresNewerFields
            | Self::ReleasesOfAppsOnly
            | Self::GangsAreNotInterrupted
            | Self::UnorderedCheckpoints
            | Self::CrashesWaitForEveryPeer
            | Self::TransfersStartStoppedTasks
            | Self::UncomparedBackups
            | Self::ProtectionEndsWithApp
            | Self::UnconfirmedMeansEmpty
            | Self::UncountedCanaries
            | Self::TraefikIsForgotten => RELEASE_0_5,
            Self::UnrecordedReverts
            | Self::PassedImageChecksAreForgotten
            | Self::RunsWithoutHistory
            | Self::RunsBelongToAll
            | Self::VolumesGoWithAgent
            | Self::BackupsIgnoreClock
            | Self::MembersUpdateBlindly
            | Self::SupersededCanariesFillInstances
            | Self::LoginsAreSecrets
            | Self::ClosedPortsServe => RELEASE_0_6,
        }
    }

    /// Whether a test replays a log without this rule.
    pub(super) fn is_switched_off(self) -> bool {
        #[cfg(test)]
        return super::tests::SWITCHED_OFF.get() == Some(self);
        #[cfg(not(test))]
        false
    }
}

impl FeatureLevel {
    /// Whether masters of this level followed the rule.
    pub(crate) fn follows(self, rule: OldRule) -> bool {
        self.number() <= rule.last_release().level && !rule.is_switched_off()
    }
}

impl State {
    /// Whether the entries that lead to this state were applied by the rule.
    pub(crate) fn follows(&self, rule: OldRule) -> bool {
        self.feature_level().follows(rule)
    }
}

impl Agent {
    /// Whether the release with which it last registered followed the rule.
    pub(crate) fn follows(&self, rule: OldRule) -> bool {
        self.info.protocol() <= rule.last_release().protocol && !rule.is_switched_off()
    }
}
