//! Mutants, which are deliberate bugs that test the simulator: each must be caught within a stated number of
//! seeds.

use agent::mutants::Mutant as AgentMutant;
use mutants::Mutant as MasterMutant;

use crate::{RunReport, run_with};

/// A mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimMutant {
    /// Disks report a sync that they have not done.
    LyingDisks,
    /// A mutant of the masters.
    Master(MasterMutant),
    /// A mutant of the agents.
    Agent(AgentMutant),
}

/// All mutants, each with the maximum number of seeds that it may take to catch it.
pub const ALL: &[(SimMutant, u64)] = &[
    (SimMutant::LyingDisks, 10),
    (SimMutant::Master(MasterMutant::PromiseBeforeSync), 60),
    (SimMutant::Master(MasterMutant::DroppedIsRefused), 60),
    (SimMutant::Master(MasterMutant::KeepPorts), 5),
    (SimMutant::Master(MasterMutant::DoubleFree), 5),
    (SimMutant::Master(MasterMutant::OwnClock), 5),
    (SimMutant::Master(MasterMutant::LeaveOut), 5),
    (SimMutant::Master(MasterMutant::KeepDeposed), 60),
    (SimMutant::Master(MasterMutant::KeepNames), 30),
    (SimMutant::Master(MasterMutant::KeepEnding), 10),
    (SimMutant::Master(MasterMutant::NeverExpunge), 30),
    (SimMutant::Master(MasterMutant::KeepEnded), 5),
    (SimMutant::Master(MasterMutant::KeepRemoved), 10),
    (SimMutant::Master(MasterMutant::DropFitCheck), 60),
    (SimMutant::Master(MasterMutant::IgnoreCordon), 30),
    (SimMutant::Master(MasterMutant::PlaceUnheard), 30),
    (SimMutant::Master(MasterMutant::IgnoreConditions), 30),
    (SimMutant::Master(MasterMutant::DropWantedCheck), 60),
    (SimMutant::Master(MasterMutant::BatchAppend), 30),
    (SimMutant::Master(MasterMutant::CommitUnseen), 60),
    (SimMutant::Master(MasterMutant::TrustDamagedLog), 10),
    (SimMutant::Master(MasterMutant::DoubtForever), 10),
    (SimMutant::Master(MasterMutant::CommitAlone), 60),
    (SimMutant::Master(MasterMutant::SwapEntries), 60),
    (SimMutant::Master(MasterMutant::StaleReads), 60),
    (SimMutant::Master(MasterMutant::IgnoreMinimum), 60),
    (SimMutant::Master(MasterMutant::StopServingFirst), 60),
    (SimMutant::Master(MasterMutant::StopNeededCanary), 60),
    (SimMutant::Master(MasterMutant::IgnoreOldMasters), 10),
    (SimMutant::Master(MasterMutant::EndlessRestarts), 60),
    (SimMutant::Master(MasterMutant::KeepRuns), 60),
    (SimMutant::Master(MasterMutant::KeepAdded), 60),
    (SimMutant::Master(MasterMutant::IgnoreTokens), 10),
    (SimMutant::Master(MasterMutant::PartialGang), 300),
    (SimMutant::Master(MasterMutant::SecondInstance), 120),
    (SimMutant::Master(MasterMutant::ForgetVolumes), 30),
    (SimMutant::Master(MasterMutant::TrustOldVolumes), 30),
    (SimMutant::Master(MasterMutant::ForgetUnrestored), 10),
    (SimMutant::Master(MasterMutant::ForgetShrinking), 30),
    (SimMutant::Master(MasterMutant::BackUpWhileOff), 10),
    (SimMutant::Master(MasterMutant::ForgetExclusion), 10),
    (SimMutant::Master(MasterMutant::KeepEmptyBackup), 10),
    (SimMutant::Master(MasterMutant::MixInstants), 10),
    (SimMutant::Master(MasterMutant::TrustFutureDates), 10),
    (SimMutant::Master(MasterMutant::PruneAfterJump), 10),
    (SimMutant::Master(MasterMutant::ForgetBackedUp), 10),
    (SimMutant::Master(MasterMutant::TrustOldZone), 10),
    (SimMutant::Master(MasterMutant::OutliveTask), 30),
    (SimMutant::Master(MasterMutant::AskNobody), 10),
    (SimMutant::Master(MasterMutant::ReuseListedPort), 30),
    (SimMutant::Master(MasterMutant::HideRevert), 400),
    (SimMutant::Master(MasterMutant::TrustDeploymentEnd), 10),
    (SimMutant::Master(MasterMutant::BlameFirstApp), 60),
    (SimMutant::Master(MasterMutant::IgnoreVisitors), 60),
    (SimMutant::Master(MasterMutant::ReturnToFailed), 40),
    (SimMutant::Master(MasterMutant::RehearseLive), 5),
    (SimMutant::Master(MasterMutant::ExpireLastCopy), 30),
    (SimMutant::Master(MasterMutant::ForgetStrayWriter), 60),
    (SimMutant::Master(MasterMutant::ShortLease), 20),
    (SimMutant::Master(MasterMutant::OverwriteMirror), 20),
    (SimMutant::Master(MasterMutant::IgnoreDeadDisk), 20),
    (SimMutant::Master(MasterMutant::HastyFailover), 20),
    (SimMutant::Master(MasterMutant::SilentFailover), 20),
    (SimMutant::Master(MasterMutant::SkipLastSnapshot), 20),
    (SimMutant::Master(MasterMutant::PullOnlyForFailover), 20),
    (SimMutant::Master(MasterMutant::SwitchApart), 20),
    (SimMutant::Master(MasterMutant::PreferMirror), 20),
    (SimMutant::Master(MasterMutant::WipeLastCopy), 20),
    (SimMutant::Master(MasterMutant::TakeOthersBackups), 20),
    (SimMutant::Master(MasterMutant::RollBackMirror), 20),
    (SimMutant::Master(MasterMutant::ForgetGroupMirror), 20),
    (SimMutant::Master(MasterMutant::StaleEstimate), 20),
    (SimMutant::Master(MasterMutant::HopefulForecast), 60),
    (SimMutant::Master(MasterMutant::TwoPrimaries), 20),
    (SimMutant::Master(MasterMutant::CountStoppingMembers), 40),
    (SimMutant::Master(MasterMutant::FollowFailedRun), 40),
    (SimMutant::Master(MasterMutant::DropReadableCheckpoint), 40),
    (SimMutant::Master(MasterMutant::ResumeWithoutVariables), 40),
    (SimMutant::Master(MasterMutant::ResumeLatestRun), 80),
    (SimMutant::Master(MasterMutant::ResumeLatestDefinition), 40),
    (SimMutant::Master(MasterMutant::UnrecordedArray), 60),
    (SimMutant::Master(MasterMutant::ShrinkBelowMinimum), 20),
    (SimMutant::Master(MasterMutant::GrowOverQuota), 20),
    (SimMutant::Master(MasterMutant::KeepBothResults), 20),
    (SimMutant::Master(MasterMutant::CloseLastDoor), 20),
    (SimMutant::Master(MasterMutant::PartUnmounted), 20),
    (SimMutant::Master(MasterMutant::MissAppChanges), 20),
    (SimMutant::Master(MasterMutant::SharedDevice), 30),
    (SimMutant::Master(MasterMutant::SharedIndex), 30),
    (SimMutant::Master(MasterMutant::SecondOnAgent), 300),
    (SimMutant::Master(MasterMutant::IgnoreMaximum), 60),
    (SimMutant::Master(MasterMutant::EvictInVain), 120),
    (SimMutant::Master(MasterMutant::NeverEvict), 120),
    (SimMutant::Master(MasterMutant::ForgetWaiting), 120),
    (SimMutant::Master(MasterMutant::NeverEvictInQuota), 300),
    (SimMutant::Master(MasterMutant::KeepFutureDelays), 300),
    (SimMutant::Master(MasterMutant::StaleScaling), 20),
    (SimMutant::Master(MasterMutant::AddressTwice), 10),
    (SimMutant::Master(MasterMutant::KillListed), 30),
    (SimMutant::Master(MasterMutant::SkipDifference), 5),
    (SimMutant::Master(MasterMutant::StaleRows), 30),
    (SimMutant::Master(MasterMutant::StaleMaintenance), 30),
    (SimMutant::Master(MasterMutant::StaleOpenings), 30),
    (SimMutant::Master(MasterMutant::SharedApiHost), 30),
    (SimMutant::Master(MasterMutant::ForgetTraefik), 30),
    (SimMutant::Master(MasterMutant::PartialRelease), 10),
    (SimMutant::Master(MasterMutant::HalfRelease), 10),
    (SimMutant::Master(MasterMutant::LeakSecret), 10),
    (SimMutant::Master(MasterMutant::ForgetRepository), 60),
    (SimMutant::Master(MasterMutant::IgnoreProtection), 10),
    (SimMutant::Master(MasterMutant::RepeatScheduled), 10),
    (SimMutant::Master(MasterMutant::ForgetForcedStop), 60),
    (SimMutant::Master(MasterMutant::ExpireExisting), 10),
    (SimMutant::Master(MasterMutant::IgnoreRenewal), 20),
    (SimMutant::Master(MasterMutant::ConfuseChannels), 20),
    (SimMutant::Master(MasterMutant::ResolveUnseen), 20),
    (SimMutant::Master(MasterMutant::ChargeLastDay), 5),
    (SimMutant::Master(MasterMutant::MissJobChange), 5),
    (SimMutant::Master(MasterMutant::DisplaceLastRun), 10),
    (SimMutant::Master(MasterMutant::ReuseRunNumber), 1),
    (SimMutant::Master(MasterMutant::CollectUsedTree), 5),
    (SimMutant::Master(MasterMutant::AcceptStaleCheckpoint), 5),
    (SimMutant::Master(MasterMutant::DropRestOfBatch), 5),
    (SimMutant::Agent(AgentMutant::OldFences), 30),
    (SimMutant::Agent(AgentMutant::LaunchTwice), 5),
    (SimMutant::Agent(AgentMutant::IgnoreKill), 5),
    (SimMutant::Agent(AgentMutant::ForgetEnding), 10),
    (SimMutant::Agent(AgentMutant::ForgetFence), 5),
    (SimMutant::Agent(AgentMutant::DeleteUnclaimed), 5),
    (SimMutant::Agent(AgentMutant::ServeCrashLoop), 120),
    (SimMutant::Agent(AgentMutant::RebootFailsRun), 40),
    (SimMutant::Agent(AgentMutant::IgnoreLocation), 5),
    (SimMutant::Agent(AgentMutant::ForgetOriginal), 10),
];

/// Whether only the damaged logs and the cloned machine catch a mutant.
pub(crate) fn needs_mishaps(mutant: SimMutant) -> bool {
    matches!(
        mutant,
        SimMutant::Master(MasterMutant::TrustDamagedLog | MasterMutant::DoubtForever)
            | SimMutant::Agent(AgentMutant::IgnoreLocation | AgentMutant::ForgetOriginal)
    )
}

/// Whether the workloads catch a mutant, or else the clients and the histories.
pub(crate) fn needs_workloads(mutant: SimMutant) -> bool {
    use MasterMutant::*;
    matches!(
        mutant,
        SimMutant::Master(
            StopServingFirst
                | StopNeededCanary
                | ForgetStrayWriter
                | ShortLease
                | OverwriteMirror
                | StaleScaling
                | PartialRelease
                | HalfRelease
                | LeakSecret
                | ForgetRepository
                | ForgetForcedStop
                | IgnoreProtection
                | RepeatScheduled
                | ExpireExisting
                | IgnoreRenewal
                | ConfuseChannels
                | ResolveUnseen
                | IgnoreDeadDisk
                | HastyFailover
                | SilentFailover
                | SkipLastSnapshot
                | PullOnlyForFailover
                | SwitchApart
                | PreferMirror
                | WipeLastCopy
                | TakeOthersBackups
                | RollBackMirror
                | ForgetGroupMirror
                | StaleEstimate
                | HopefulForecast
                | TwoPrimaries
                | CountStoppingMembers
                | FollowFailedRun
                | DropReadableCheckpoint
                | ResumeWithoutVariables
                | ResumeLatestRun
                | ResumeLatestDefinition
                | CloseLastDoor
                | PartUnmounted
                | MissAppChanges
                | AddressTwice
                | KillListed
                | SkipDifference
                | StaleRows
                | StaleMaintenance
                | StaleOpenings
                | SharedApiHost
                | ForgetTraefik
        ) | SimMutant::Agent(AgentMutant::RebootFailsRun)
    )
}

/// The result of a run that caught a mutant.
#[derive(Debug)]
pub struct CaughtMutant {
    /// Number of seeds that were run.
    pub seeds: u64,
    /// Report of the last run.
    pub report: RunReport,
}

/// Runs up to `seeds` seeds with a mutant until an invariant fails.
pub fn catch_mutant(mutant: SimMutant, seeds: u64) -> Option<CaughtMutant> {
    (0..seeds).find_map(|seed| {
        let report = run_with(seed, false, Some(mutant));
        report.failure.is_some().then_some(CaughtMutant { seeds: seed + 1, report })
    })
}

/// Enables a mutant in the current thread until dropped.
#[derive(Debug)]
pub struct EnabledMutant(());

impl EnabledMutant {
    /// Enables a mutant; `None` disables all.
    pub fn new(mutant: Option<SimMutant>) -> Self {
        let (master, agent) = match mutant {
            Some(SimMutant::Master(mutant)) => (Some(mutant), None),
            Some(SimMutant::Agent(mutant)) => (None, Some(mutant)),
            Some(SimMutant::LyingDisks) | None => (None, None),
        };
        mutants::set(master);
        agent::mutants::set(agent);
        Self(())
    }
}

impl Drop for EnabledMutant {
    fn drop(&mut self) {
        mutants::set(None);
        agent::mutants::set(None);
    }
}
