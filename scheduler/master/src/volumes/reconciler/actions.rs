//! What the reconciler asks for, and when each action may start, ends, and is tried again. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use base::ids::AgentId;
use diagnosis::measured::volume_copies::SetAsideCopy;
use spec::app::App;
use spec::backups::BackupSubject;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::ReleaseGround;
use state::{BackupSettings, Command};

use super::mirror_plan::MirrorJob;

/// The shortest time between two actions in one slot.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Snapshots that one agent takes at a time. They share its disk, which lengthens their pauses.
const SNAPSHOTS_PER_AGENT: usize = 4;
/// A snapshot begins with several handshakes, and thousands at once would starve the sessions of agents. So only this many run
/// that have begun within [`OPENING_TIME`], beyond those that the intervals need in that time. Long ones then delay no other.
const OPENING_SPARE: f64 = 8.0;
const OPENING_TIME: Duration = Duration::from_secs(1);
/// The first pause after a failed snapshot is the interval, up to this. It grows so much, since each attempt may freeze the tasks.
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(120);
const SNAPSHOT_RETRY_FACTOR: u32 = 8;
const PULL_RETRIES: Backoff = Backoff::from_secs(30, 3600);
const RECOVERY_RETRIES: Backoff = Backoff::from_secs(2, 600);

/// A place for one action at a time. A volume is known by the least key of its claims.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// The commands about the mirror of a volume.
    Mirror(VolumeKey),
    /// Its snapshots.
    Snapshot(VolumeKey),
    /// The images on the machine of its mirror.
    Images(VolumeKey),
    /// The commands that follow the transfers of a claim.
    Claim(VolumeKey),
    /// The transfer with this id.
    Transfer(u64),
    /// The copies that an agent has set aside.
    Copies(AgentId),
    /// The rounds of backups, so that the repository has one writer.
    Repository,
    /// The restore of a lost cluster.
    Recovery,
}

/// Something to do.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
#[allow(clippy::large_enum_variant, reason = "most are commands, and few exist at a time")]
pub enum Action {
    /// Propose a command.
    Propose(Command),
    /// Capture a volume, send the changes to its mirror, and record that.
    Snapshot(MirrorJob),
    /// Have an agent pull the images of these apps.
    Pull { agent: AgentId, apps: Vec<Arc<App>> },
    /// Take the [steps](super::MoveStep) of a move, a revert or a failover.
    Transfer { volume: VolumeKey, id: u64 },
    /// Have one agent set copies aside, or delete them.
    Release(Vec<(SetAsideCopy, ReleaseGround)>),
    /// Take a step of a round of backups. Other settings cancel it.
    BackUp(Vec<BackupSubject>),
    /// Restore what a lost cluster still lacks. With other workers or settings it is tried again at once.
    Recover { workers: Vec<AgentId>, settings: BackupSettings },
}

impl Action {
    /// Whether it is stopped once it is no longer wanted. The others are short, or record their own progress.
    fn is_cancellable(&self) -> bool {
        !matches!(self, Self::Propose(_) | Self::Release(_) | Self::Recover { .. })
    }

    fn retry_pause(&self, failures: u32) -> Duration {
        let retries = match self {
            Self::BackUp(_) => return Duration::ZERO,
            Self::Recover { .. } => return RECOVERY_RETRIES.after(failures.saturating_sub(1)),
            Self::Snapshot(job) if failures > 0 => {
                let first =
                    Duration::from_secs(job.setting.policy.every_seconds.into()).min(SNAPSHOT_RETRY_MAX);
                Backoff::new(first, first * SNAPSHOT_RETRY_FACTOR)
            }
            Self::Pull { .. } if failures > 0 => PULL_RETRIES,
            _ => return PAUSE_MIN,
        };
        retries.after(failures - 1)
    }

    fn capturing_agent(&self) -> Option<&AgentId> {
        let Self::Snapshot(job) = self else { return None };
        job.sources.values().next().map(|source| &source.agent)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: Vec<&str>| names.join(", ");
        match self {
            Self::Propose(command) => write!(f, "proposing {command:?}"),
            Self::Snapshot(job) => {
                write!(
                    f,
                    "mirroring {} to {}",
                    list(job.sources.keys().map(VolumeKey::owner_id).collect()),
                    job.target.agent
                )
            }
            Self::Pull { agent, apps } => {
                write!(
                    f,
                    "pulling the images of {} on {agent} for a failover",
                    list(apps.iter().map(|app| app.id.as_str()).collect())
                )
            }
            Self::Transfer { volume, .. } => write!(f, "transferring {volume}"),
            Self::Release(copies) => {
                let named = copies
                    .iter()
                    .map(|(copy, ground)| format!("{} of {} ({ground:?})", copy.id(), copy.owner_name()));
                write!(f, "releasing {}", Vec::from_iter(named).join(", "))
            }
            Self::BackUp(subjects) => {
                let kind = subjects.first().map_or("", BackupSubject::kind);
                write!(
                    f,
                    "the backup step `{kind}` of {}",
                    list(subjects.iter().map(BackupSubject::name).collect())
                )
            }
            Self::Recover { .. } => f.write_str("restoring the lost cluster"),
        }
    }
}

/// The actions that are wanted or running. Times are the uptime of the master.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    work: BTreeMap<Slot, Work>,
    pub(super) cancelled: Vec<Slot>,
}

#[derive(Debug)]
pub(super) struct Work {
    pub(super) action: Action,
    /// `None` once it has started, until it is wanted again.
    due_at: Option<Duration>,
    not_before: Duration,
    is_running: bool,
    started_at: Duration,
    /// The attempts that have failed since the last success, and why the last one has.
    pub(super) failures: u32,
    pub(super) failure: Option<String>,
}

impl Agenda {
    pub(super) fn get(&self, slot: &Slot) -> Option<&Work> {
        self.work.get(slot)
    }

    pub(super) fn is_running(&self, slot: &Slot) -> bool {
        self.get(slot).is_some_and(|work| work.is_running)
    }

    /// Asks for an action at a time, in place of another one in its slot.
    pub(super) fn want(&mut self, slot: Slot, action: Action, due_at: Duration) {
        let mut not_before = Duration::ZERO;
        match self.work.get_mut(&slot) {
            Some(known) if known.is_running && (known.action == action || !known.action.is_cancellable()) => {
                return;
            }
            Some(known) if known.action == action => return known.due_at = Some(due_at),
            Some(known) if known.is_running => self.cancelled.push(slot.clone()),
            // Commands differ in their random numbers.
            Some(known) if matches!(action, Action::Propose(_) | Action::Release(_)) => {
                not_before = known.not_before
            }
            _ => {}
        }
        self.work.insert(
            slot,
            Work {
                action,
                due_at: Some(due_at),
                not_before,
                is_running: false,
                started_at: Duration::ZERO,
                failures: 0,
                failure: None,
            },
        );
    }

    /// Ends the pause that follows failures.
    pub(super) fn hurry(&mut self, slot: &Slot) {
        self.work.get_mut(slot).into_iter().for_each(|work| work.not_before = Duration::ZERO);
    }

    /// Takes back what a slot has.
    pub(super) fn withdraw(&mut self, slot: &Slot) {
        match self.work.get(slot) {
            Some(known) if known.is_running && !known.action.is_cancellable() => return,
            Some(known) if known.is_running => self.cancelled.push(slot.clone()),
            _ => {}
        }
        self.work.remove(slot);
    }

    /// Takes back all in a range of slots that are not `wanted`.
    pub(super) fn withdraw_others(
        &mut self,
        slots: impl std::ops::RangeBounds<Slot>,
        wanted: impl Fn(&Slot) -> bool,
    ) {
        let others = Vec::from_iter(
            self.work.range(slots).map(|(slot, _)| slot).filter(|slot| !wanted(slot)).cloned(),
        );
        others.iter().for_each(|slot| self.withdraw(slot));
    }

    /// Returns the actions that start now. Of the snapshots, those come first that have waited longest.
    pub(super) fn start_due(&mut self, now: Duration) -> Vec<(Slot, Action)> {
        let (mut captures, mut due) = (BTreeMap::<AgentId, usize>::new(), Vec::new());
        let mut openings = OPENING_SPARE;
        for (slot, work) in &mut self.work {
            if let Action::Snapshot(job) = &work.action {
                openings += OPENING_TIME.as_secs_f64() / f64::from(job.setting.policy.every_seconds);
                openings -= f64::from(work.is_running && now < work.started_at + OPENING_TIME);
            }
            if let Some(agent) = work.action.capturing_agent().filter(|_| work.is_running) {
                *captures.entry(agent.clone()).or_default() += 1;
            } else if let Some(at) = work.due_at.map(|at| at.max(work.not_before)).filter(|at| *at <= now) {
                due.push((at, slot, work));
            }
        }
        due.sort_by_key(|(at, ..)| *at);
        let mut started = Vec::new();
        for (_, slot, work) in due {
            if let Some(agent) = work.action.capturing_agent() {
                let count = captures.entry(agent.clone()).or_default();
                if *count == SNAPSHOTS_PER_AGENT || openings < 1.0 {
                    continue;
                }
                *count += 1;
                openings -= 1.0;
            }
            (work.is_running, work.due_at, work.started_at) = (true, None, now);
            started.push((slot.clone(), work.action.clone()));
        }
        started
    }

    /// Notes the end of an action. It starts again only if it is wanted again.
    pub(super) fn finish(&mut self, slot: &Slot, result: Result<(), String>, now: Duration) {
        if let Some(work) = self.work.get_mut(slot) {
            work.failures = if result.is_ok() { 0 } else { work.failures.saturating_add(1) };
            (work.is_running, work.failure) = (false, result.err());
            work.not_before = now + work.action.retry_pause(work.failures);
        }
    }
}

#[cfg(test)]
mod tests {
    use state::{MirrorSetting, VolumeCopy};

    use super::*;

    #[test]
    fn snapshots_that_are_due_together_begin_in_turn_and_within_their_interval() {
        let (mut agenda, mut setting) = (Agenda::default(), MirrorSetting::default());
        setting.policy.every_seconds = 64;
        for name in (0..2048).map(|number| format!("/{number}")) {
            let (key, target) =
                (VolumeKey::first_of(&name), VolumeCopy { agent: AgentId::new(name), number: 1 });
            let sources = [(key.clone(), target.clone())].into();
            let job = MirrorJob { sources, target, setting: setting.clone(), standby: Vec::new() };
            agenda.want(Slot::Snapshot(key), Action::Snapshot(job), Duration::ZERO);
        }
        let first = agenda.start_due(Duration::ZERO);
        assert_eq!((first.len(), agenda.start_due(Duration::ZERO).len()), (40, 0));
        agenda.finish(&first[0].0, Ok(()), Duration::ZERO);
        assert_eq!(agenda.start_due(Duration::ZERO).len(), 1);
        let later = (1..64).map(|second| agenda.start_due(Duration::from_secs(second)).len());
        assert_eq!(later.sum::<usize>(), 2048 - 41, "although no other has ended");
    }
}
