//! Deliberate bugs at the lines where they could be made by mistake, so that tests can prove that the
//! simulator finds them. They exist only in debug builds and with the feature `mutants`, and each is off
//! until a test turns it on in its own thread.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// A follower sends a vote or an acknowledgement before it is on disk.
    PromiseBeforeSync,
    /// A proposal with an unknown outcome is reported as refused.
    DroppedIsRefused,
    /// The ports of a task that has ended stay reserved.
    KeepPorts,
    /// The resources of a task are released twice.
    DoubleFree,
    /// `apply` reads a clock of its own.
    OwnClock,
    /// The complete set of an agent's assignments lacks a task.
    LeaveOut,
    /// A session continues after the term in which its agent was admitted.
    KeepDeposed,
    /// The DNS names of a task that has ended stay in the zone.
    KeepNames,
    /// The DNS names of an app keep a task that is being ended.
    KeepEnding,
    /// Tasks that are unreachable for good are never expunged.
    NeverExpunge,
    /// A task that has ended is not removed from the state.
    KeepEnded,
    /// The tasks of a removed app are not killed.
    KeepRemoved,
    /// Applying a placement does not check again that the task fits and that its ports are free.
    DropFitCheck,
    /// New tasks are placed on cordoned agents.
    IgnoreCordon,
    /// A new leader places tasks on agents that have no session with it yet.
    PlaceUnheard,
    /// New tasks are placed on silent agents, and on machines that cannot take them.
    IgnoreConditions,
    /// Applying a placement does not check again that the app still wants the task.
    DropWantedCheck,
    /// raft's `batch_append` is on: it acknowledges entries that do not exist when messages are reordered.
    /// The message checks are off, since they would drop the resulting messages.
    BatchAppend,
    /// A heartbeat commits the index that the leader remembers as acknowledged, whatever the follower's log
    /// holds there.
    CommitUnseen,
    /// A master whose log has lost its last records votes like any other.
    TrustDamagedLog,
    /// A master with a torn write votes only after a leader has repaired its log.
    DoubtForever,
    /// A leader commits entries that are only on its own disk.
    CommitAlone,
    /// Two entries are applied in the wrong order.
    SwapEntries,
    /// A leader answers reads without asking a majority whether it still leads.
    StaleReads,
    /// A rolling replacement does not wait for healthy tasks.
    IgnoreMinimum,
    /// Surplus tasks are chosen by their age, whether they serve or not.
    StopServingFirst,
    /// A canary that another release supersedes stops, however few other tasks are healthy.
    StopNeededCanary,
    /// The leader writes the newest format even if a master cannot read it.
    IgnoreOldMasters,
    /// The number of restarts of a run is not limited.
    EndlessRestarts,
    /// A removed job leaves its runs active.
    KeepRuns,
    /// A client may change what its token is not for.
    IgnoreTokens,
    /// A group that returns to an earlier version keeps the apps that were added since.
    KeepAdded,
    /// Some instances of a run with roles get places although others do not.
    PartialGang,
    /// An instance gets its next task before the last one has ended.
    SecondInstance,
    /// The volumes of a task are released when it ends.
    ForgetVolumes,
    /// A cluster that is restored from a backup goes on with the transfers and deletions of volumes in it.
    TrustOldVolumes,
    /// A cluster that comes back from off-site backups forgets its old agents before their volumes are restored.
    ForgetUnrestored,
    /// A second small backup ends the warning that backups have shrunk.
    ForgetShrinking,
    /// Backups that were turned off keep their schedule.
    BackUpWhileOff,
    /// A volume is backed up once the app that has excluded it is removed.
    ForgetExclusion,
    /// The backup of an empty anchor counts as that of its directory, once the two are linked.
    KeepEmptyBackup,
    /// Each volume of a lost cluster gets its own last backup, although a round has ended between two connected ones.
    MixInstants,
    /// A rehearsal acts like the cluster that it is a copy of.
    RehearseLive,
    /// The source of a move expires although the agent of the copy in use is gone.
    ExpireLastCopy,
    /// A failover forgets the tasks that were given up without a lease.
    ForgetStrayWriter,
    /// The leader takes a task for ended when its lease runs out, without its grace period.
    ShortLease,
    /// Snapshots go on to the same mirror after a restore has replaced the data.
    OverwriteMirror,
    /// A dead disk causes no failover while its agent answers.
    IgnoreDeadDisk,
    /// A leader that has just started fails over from a machine that is still booting.
    HastyFailover,
    /// No message says that a volume has failed over.
    SilentFailover,
    /// No snapshot follows an orderly stop.
    SkipLastSnapshot,
    /// The mirror's machine pulls images only for an automatic failover.
    PullOnlyForFailover,
    /// A restore switches its volumes one by one.
    SwitchApart,
    /// The advice is the mirror, although a backup is newer.
    PreferMirror,
    /// A wipe deletes the mirror of a volume that has lost its data.
    WipeLastCopy,
    /// A restore takes the backups of another cluster that has the same names.
    TakeOthersBackups,
    /// A rollback ends the mirror that its release had added.
    RollBackMirror,
    /// A new volume does not get the mirror that was set for its group.
    ForgetGroupMirror,
    /// A new estimate of an app's memory does not count for the tasks that run already.
    StaleEstimate,
    /// A forecast gives the same free memory to several apps.
    HopefulForecast,
    /// Every task that passes the primary check gets traffic.
    TwoPrimaries,
    /// Members that are stopping count towards the majority.
    CountStoppingMembers,
    /// The last ingress is withdrawn like any other.
    CloseLastDoor,
    /// Shared volumes are no longer connected once their app is removed.
    PartUnmounted,
    /// The reconciler of volumes does not notice changes of apps.
    MissAppChanges,
    /// A task gets devices that another one has.
    SharedDevice,
    /// An instance of an app gets a number that another one has.
    SharedIndex,
    /// An agent gets a second task of an app that runs once on every agent.
    SecondOnAgent,
    /// Tasks are placed beyond the maximum of a quota.
    IgnoreMaximum,
    /// Tasks are evicted although that makes no room for the work that waits.
    EvictInVain,
    /// Work of lower priority is never evicted.
    NeverEvict,
    /// Work that has waited for the maximum of a quota is not tried again.
    ForgetWaiting,
    /// Work over the maximum of a quota evicts nothing in its group.
    NeverEvictInQuota,
    /// Launch delays stay in the future when the cluster's time is set back.
    KeepFutureDelays,
    /// An app gets an address that another one still has.
    AddressTwice,
    /// A backend counts as unused before every ingress has a table without it.
    KillListed,
    /// An agent that is several versions of a table behind gets only the last difference.
    SkipDifference,
    /// The rows of an app are not derived again when the agent of one of its tasks falls silent.
    StaleRows,
    /// An app's route stays in the tables when the API gets its host.
    SharedApiHost,
    /// The labels of an app are served once its Traefik is removed.
    ForgetTraefik,
    /// The routes of an app are not derived again when its maintenance begins or ends.
    StaleMaintenance,
    /// Agents are not told when an administrator closes a network or a port again.
    StaleOpenings,
    /// A release records only the apps that its change names.
    PartialRelease,
    /// A release that is refused leaves its secrets and images behind.
    HalfRelease,
    /// Old tasks get the secret of a release that has not replaced them.
    LeakSecret,
    /// The volumes of a removed group do not remember its repository.
    ForgetRepository,
    /// A protected group refuses nothing.
    IgnoreProtection,
    /// A scheduled start that is proposed twice happens twice.
    RepeatScheduled,
    /// That a task with a writable volume got SIGKILL is not recorded.
    ForgetForcedStop,
    /// A group that exists already can be made to expire.
    ExpireExisting,
    /// A decision of the autoscaler is applied although the app has changed since.
    StaleScaling,
    /// Time that was counted before an expiry was renewed is taken off the new one.
    IgnoreRenewal,
    /// A tree is collected although a definition has named it since the leader found it unused.
    CollectUsedTree,
    /// A task that was given up replaces the checkpoint of its successor.
    AcceptStaleCheckpoint,
    /// The indexes that a batch has not reached count as succeeded.
    DropRestOfBatch,
    /// A delivery is recorded for a channel that has replaced the one that got it.
    ConfuseChannels,
    /// A run gets a number that an index of an earlier array has.
    ReuseRunNumber,
    /// A run that waits for the success of another one starts after its failure too.
    FollowFailedRun,
    /// A new checkpoint displaces the last one that an attempt could read.
    DropReadableCheckpoint,
    /// A resumed run lacks the variables of the run that it continues.
    ResumeWithoutVariables,
    /// The latest run is resumed, whichever is named.
    ResumeLatestRun,
    /// A resumed run gets the latest definition of its job, and not that of the run that it continues.
    ResumeLatestDefinition,
    /// The change of a job is not recorded, so failed indexes are repeated with a colleague's definition.
    MissJobChange,
    /// A colleague's runs displace a person's last run from their job.
    DisplaceLastRun,
    /// An elastic run starts with whatever it has, also below its minimum.
    ShrinkBelowMinimum,
    /// An elastic run takes spare capacity beyond the maximum of its group.
    GrowOverQuota,
    /// The results of the task that has lost the race for its index stay listed.
    KeepBothResults,
    /// The end of an array leaves no record.
    UnrecordedArray,
    /// A leader resolves alerts before the agents have connected to it.
    ResolveUnseen,
    /// A task is charged only for the day on which it ends.
    ChargeLastDay,
    /// A backup that is dated in the future counts as the latest.
    TrustFutureDates,
    /// Backups are pruned in the round that a jump of the clock sets off.
    PruneAfterJump,
    /// A volume that has only a backup is forgotten with its machine, although nobody has named it.
    ForgetBackedUp,
    /// The automatic revert of a failed deployment leaves no trace among the releases.
    HideRevert,
    /// A change has succeeded as soon as its deployment is over.
    TrustDeploymentEnd,
    /// A failure is blamed on the first app of the change.
    BlameFirstApp,
    /// A change has succeeded although its visitors' errors are still being judged, or have been found bad.
    IgnoreVisitors,
    /// A rollback goes to the release before, even if that has failed.
    ReturnToFailed,
    /// A master's zone counts as current for as long as the master knows a leader.
    TrustOldZone,
    /// A replaced task ends while a master that is cut off may still name it.
    OutliveTask,
    /// An ingress that is behind has nobody to ask, and stays ready.
    AskNobody,
    /// The port of an ended task is released while an ingress that is behind still lists it.
    ReuseListedPort,
}

#[cfg(any(debug_assertions, feature = "mutants"))]
mod on {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
        static NOISE: Cell<u64> = const { Cell::new(0) };
    }

    /// Turns one bug on in this thread, or all of them off.
    pub fn set(mutant: Option<Mutant>) {
        ON.set(mutant);
    }

    /// Whether this bug is enabled in this thread.
    pub fn is_enabled(mutant: Mutant) -> bool {
        ON.get() == Some(mutant)
    }

    /// Returns a number that differs from call to call.
    pub fn noise() -> u64 {
        NOISE.set(NOISE.get() + 1);
        NOISE.get() % 3
    }
}

#[cfg(not(any(debug_assertions, feature = "mutants")))]
mod on {
    use super::Mutant;

    /// Panics if a bug is asked for.
    pub fn set(mutant: Option<Mutant>) {
        assert!(mutant.is_none(), "this build has no mutants: use `cargo xtask sim`");
    }

    /// Always false: this build has no deliberate bugs.
    pub const fn is_enabled(_: Mutant) -> bool {
        false
    }

    /// Always 0: this build has no deliberate bugs.
    pub const fn noise() -> u64 {
        0
    }
}

pub use on::*;
