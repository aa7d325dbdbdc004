//! Decides everything that the leader does about volumes: what is captured, sent, promoted, released and backed up. Pure.
//!
//! Each step looks at the claims that have changed, and at those that wait for something. A volume whose mirror is in order costs
//! nothing between its snapshots. The reconciler lives for one term, and all that it knows follows again from the state and the
//! agents' inventories.
//!
//! It returns actions, each in a slot that has one at a time, with its pause after failures. Snapshots begin only a little faster
//! than their intervals need, since their handshakes compete with heartbeats. The `executor` starts them, logs their ends and
//! reports back. The simulator runs the same reconciler.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod actions;
mod changes;
pub mod copy_plan;
pub mod mirror_plan;
mod transfer_plan;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actions::Agenda;
pub use actions::{Action, Slot};
use base::ids::AgentId;
use base::time::Timestamp;
use changes::Seen;
use diagnosis::measured::volume_copies::{
    Inventories, SetAsideCopy, VolumeFinding, VolumeFindings, inventory_findings, set_aside_copies,
};
use mirror_plan::{MirrorJob, MirrorPlanner};
use mutants::Mutant;
use spec::backups::BackupSubject;
use spec::task::volumes::VolumeKey;
use state::agent_condition::ObservedConditions;
use state::{
    BackupCommand, BackupRecovery, BackupSettings, Command, State, Volume, VolumeClaim, VolumeCommand,
    VolumeStep,
};
pub use transfer_plan::{MoveProgress, MoveStep};

/// Longest time between two reviews of the copies that are set aside, which may expire.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// How long a new leader waits for all agents to connect before it makes backups.
const RECONNECT_TIME: Duration = Duration::from_secs(10);
/// A pull that has failed so often is reported. The first may have met a restart of the agent.
const PULL_FAILURES_REPORTED: u32 = 2;

/// What the leader knows at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Observed<'a> {
    /// The replicated state. It is not older than the inventories.
    pub state: &'a State,
    /// Which agents answer, and the uptime of this master.
    pub agents: &'a ObservedConditions,
    /// The copies that agents have.
    pub inventories: &'a Arc<Inventories>,
    /// The time.
    pub now: Timestamp,
}

/// The result of a step.
#[derive(Debug, Default)]
pub struct Plan {
    /// The actions to stop. Their ends are not reported.
    pub cancelled: Vec<Slot>,
    /// The actions to start after that.
    pub started: Vec<(Slot, Action)>,
    /// The copies that are set aside, if they were reviewed.
    pub set_aside: Option<Vec<SetAsideCopy>>,
    /// What `status` should know, if it may have changed.
    pub findings: Option<VolumeFindings>,
    /// The volumes that have just failed over, each with the period whose writes have stayed behind.
    pub failovers: Vec<(String, [Timestamp; 2])>,
}

/// The decisions of one leader in one term.
#[derive(Debug, Default)]
pub struct Reconciler {
    seen: Seen,
    agenda: Agenda,
    /// The mirrored volumes, and for each of their claims the key of the volume.
    mirrored: BTreeMap<VolumeKey, Mirrored>,
    volume_of: BTreeMap<VolumeKey, VolumeKey>,
    /// The claims that the next step looks at even if they have not changed.
    unsettled: BTreeSet<VolumeKey>,
    in_transit: BTreeSet<VolumeKey>,
    /// The mirrored claims whose agent lacks their data.
    missing: BTreeSet<VolumeKey>,
    /// When the copies are reviewed next.
    review_at: Duration,
    /// The steps of backups that were due when the last round began. The list is fixed, so that frequent requests for one volume
    /// cannot starve the other steps.
    round: VecDeque<Vec<BackupSubject>>,
    round_settings: BackupSettings,
    began_at: Option<Duration>,
}

#[derive(Debug, Default)]
struct Mirrored {
    claims: Vec<VolumeKey>,
    is_at_rest: bool,
    /// Whether no snapshot has begun since its tasks were stopped.
    lacks_last_writes: bool,
}

impl Reconciler {
    /// Decides what is to be done now. `is_served` says whether this master works on the transfer with an id, and `seed` gives
    /// new copies and transfers their numbers.
    pub fn step(&mut self, observed: Observed<'_>, is_served: impl Fn(u64) -> bool, seed: u64) -> Plan {
        let (uptime, mut plan) = (observed.agents.uptime(), Plan::default());
        let mut changes = self.seen.update(observed);
        if changes.concerns_copies || self.review_at <= uptime {
            (plan.set_aside, plan.findings) =
                (Some(self.review_copies(observed)), Some(self.findings(observed)));
        }
        for key in &changes.claims {
            match observed.state.volumes.get(key).is_some_and(|claim| transfer_plan::is_in_transit(claim)) {
                true => self.in_transit.insert(key.clone()),
                false => self.in_transit.remove(key),
            };
        }
        changes.claims.append(&mut self.unsettled);
        self.plan_mirrors(observed, changes.claims, seed);
        self.plan_transfers(observed, is_served);
        self.plan_backups(observed);
        plan.started = self.agenda.start_due(uptime);
        for (slot, _) in &plan.started {
            if let Slot::Snapshot(key) = slot
                && let Some(volume) = self.mirrored.get_mut(key)
            {
                volume.lacks_last_writes = false;
            }
        }
        Plan { cancelled: std::mem::take(&mut self.agenda.cancelled), failovers: changes.failovers, ..plan }
    }

    /// Notes the end of an action, at this uptime. The state of the next step must have what the action has proposed.
    pub fn finished(&mut self, slot: &Slot, result: Result<(), String>, uptime: Duration) {
        match slot {
            Slot::Mirror(key) | Slot::Snapshot(key) | Slot::Images(key) => {
                self.unsettled.extend([key.clone()])
            }
            Slot::Copies(_) => self.review_at = Duration::ZERO,
            // After a failed check, the older backups may be the only good ones.
            Slot::Repository
                if self.round.pop_front().is_some_and(|step| step == [BackupSubject::Check])
                    && result.is_err() =>
            {
                self.round.clear();
            }
            _ => {}
        }
        self.agenda.finish(slot, result, uptime);
    }

    /// Returns the snapshots that it takes, or waits to take.
    pub fn mirror_jobs(&self) -> impl Iterator<Item = &MirrorJob> {
        let work = self.mirrored.keys().filter_map(|key| self.agenda.get(&Slot::Snapshot(key.clone())));
        work.filter_map(|work| if let Action::Snapshot(job) = &work.action { Some(job) } else { None })
    }

    fn review_copies(&mut self, observed: Observed<'_>) -> Vec<SetAsideCopy> {
        let Observed { state, agents, inventories, now } = observed;
        self.review_at = agents.uptime() + REVIEW_INTERVAL;
        let answers = |agent: &AgentId| {
            agents.of_agents().get(agent).is_none_or(|found| !found.is_silent_or_disconnected())
        };
        let (copies, mut due) = (set_aside_copies(state, inventories), BTreeMap::<Slot, Vec<_>>::new());
        for copy in copies.iter().filter(|copy| answers(&copy.agent)) {
            if let Some(ground) = copy_plan::due(state, inventories, copy, now, answers) {
                due.entry(Slot::Copies(copy.agent.clone())).or_default().push((copy.clone(), ground));
            }
        }
        self.agenda.withdraw_others(Slot::Transfer(u64::MAX)..Slot::Repository, |slot| {
            due.contains_key(slot) || !matches!(slot, Slot::Copies(_))
        });
        due.into_iter()
            .for_each(|(slot, releases)| self.agenda.want(slot, Action::Release(releases), Duration::ZERO));
        copies
    }

    fn findings(&mut self, observed: Observed<'_>) -> VolumeFindings {
        let mut findings = inventory_findings(observed.state, observed.inventories);
        let missing = findings.iter().filter(|(_, finding)| *finding == VolumeFinding::Missing);
        self.missing = missing.map(|(key, _)| key.clone()).collect();
        self.unsettled.extend(self.missing.iter().cloned());
        findings.extend(self.mirrored.keys().filter_map(|key| {
            let pull = self
                .agenda
                .get(&Slot::Images(key.clone()))
                .filter(|pull| pull.failures >= PULL_FAILURES_REPORTED)?;
            Some((key.clone(), VolumeFinding::NoImage(pull.failure.clone()?)))
        }));
        findings
    }

    /// Decides anew about the volumes of these claims, also if they have been parted or joined.
    fn plan_mirrors(&mut self, observed: Observed<'_>, changed: BTreeSet<VolumeKey>, seed: u64) {
        let state = observed.state;
        let (mut waiting, mut keys, mut before) = (Vec::from_iter(changed), BTreeSet::new(), BTreeMap::new());
        while let Some(key) = waiting.pop() {
            if keys.insert(key.clone()) {
                if let Some((name, known)) =
                    self.volume_of.remove(&key).and_then(|name| self.mirrored.remove_entry(&name))
                {
                    waiting.extend(known.claims.iter().cloned());
                    before.insert(name, known);
                }
                let claim = state.volumes.get(&key).filter(|claim| claim.shared_id().is_some());
                waiting.extend(
                    claim.into_iter().flat_map(|claim| state.volume(claim).claims).map(|claim| claim.key()),
                );
            }
        }
        let (mut planner, mut rng) =
            (MirrorPlanner::new(state, observed.agents), fastrand::Rng::with_seed(seed));
        for volume in state.mirrored_among(keys.iter().filter_map(|key| state.volumes.get(key))) {
            let claims = Vec::from_iter(volume.claims.iter().map(VolumeClaim::key));
            let name = claims.iter().min().unwrap_or(&claims[0]).clone();
            let (mut known, id) = (before.remove(&name).unwrap_or_default(), rng.u64(1..));
            let step = planner.step(&volume, observed.now, id);
            let job = step.is_none().then(|| planner.job(&volume)).flatten();
            match step {
                Some(step) => {
                    let command =
                        VolumeCommand { volume: volume.first().key(), id, step: VolumeStep::Mirror(step) };
                    self.agenda.want(
                        Slot::Mirror(name.clone()),
                        Action::Propose(Command::Volume(command)),
                        Duration::ZERO,
                    );
                }
                None => self.agenda.withdraw(&Slot::Mirror(name.clone())),
            }
            let is_at_rest =
                job.is_some() && volume.is_at_rest() && !mutants::is_enabled(Mutant::SkipLastSnapshot);
            if is_at_rest && !known.is_at_rest {
                // What made snapshots of running tasks fail is gone now.
                self.agenda.hurry(&Slot::Snapshot(name.clone()));
                known.lacks_last_writes = true;
            }
            match job {
                Some(job) => self.plan_snapshot(observed, &volume, &name, job, known.lacks_last_writes),
                None => {
                    [Slot::Snapshot, Slot::Images]
                        .iter()
                        .for_each(|slot| self.agenda.withdraw(&slot(name.clone())));
                    // It may wait for a lease to end, or for room on an agent.
                    self.unsettled.insert(name.clone());
                }
            }
            self.volume_of.extend(claims.iter().map(|claim| (claim.clone(), name.clone())));
            self.mirrored.insert(name, Mirrored { claims, is_at_rest, ..known });
        }
        for name in before.into_keys() {
            [Slot::Mirror, Slot::Snapshot, Slot::Images]
                .iter()
                .for_each(|slot| self.agenda.withdraw(&slot(name.clone())));
        }
    }

    /// `is_urgent`: the mirror lacks the last writes before a stop.
    fn plan_snapshot(
        &mut self,
        observed: Observed<'_>,
        volume: &Volume<'_>,
        name: &VolumeKey,
        mut job: MirrorJob,
        is_urgent: bool,
    ) {
        let every = Duration::from_secs(job.setting.policy.every_seconds.into());
        let latest = volume
            .snapshot()
            .ok()
            .filter(|_| volume.mirrors().all(|mirror| mirror.complete_copy() == Some(&job.target)));
        // A failed snapshot keeps a wipe from deleting the mirror, so that of a missing volume is not left to the interval.
        let latest =
            latest.filter(|_| !is_urgent && job.sources.keys().all(|key| !self.missing.contains(key)));
        let age =
            latest.map_or(every, |latest| Duration::from_millis(observed.now.millis_since(latest.taken_at)));
        // A release of an app must not cancel a snapshot, which may be the first.
        let pull = Action::Pull { agent: job.target.agent.clone(), apps: std::mem::take(&mut job.standby) };
        let (slot, uptime) = (Slot::Images(name.clone()), observed.agents.uptime());
        if self.agenda.get(&slot).is_none_or(|known| known.action != pull || known.failures > 0) {
            self.agenda.want(slot, pull, Duration::ZERO);
        }
        // The snapshot that has been due for longest begins first.
        let due_at = if is_urgent { Duration::ZERO } else { (uptime + every).saturating_sub(age) };
        self.agenda.want(Slot::Snapshot(name.clone()), Action::Snapshot(job), due_at);
    }

    fn plan_transfers(&mut self, observed: Observed<'_>, is_served: impl Fn(u64) -> bool) {
        let is_served = |id| is_served(id) || self.agenda.is_running(&Slot::Transfer(id));
        let work = transfer_plan::due(observed.state, &self.in_transit, observed.now, is_served);
        let commands = work
            .commands
            .into_iter()
            .map(|command| (Slot::Claim(command.volume.clone()), Action::Propose(Command::Volume(command))));
        let moves =
            work.moves.into_iter().map(|(id, volume)| (Slot::Transfer(id), Action::Transfer { volume, id }));
        let wanted: BTreeMap<_, _> = commands.chain(moves).collect();
        let slots = Slot::Claim(VolumeKey::first_of(""))..=Slot::Transfer(u64::MAX);
        self.agenda.withdraw_others(slots, |slot| wanted.contains_key(slot));
        wanted.into_iter().for_each(|(slot, action)| self.agenda.want(slot, action, Duration::ZERO));
    }

    fn plan_backups(&mut self, observed: Observed<'_>) {
        let Observed { state, agents, now, .. } = observed;
        let began_at = *self.began_at.get_or_insert(agents.uptime());
        let Some(backups) = state.backups.as_ref().filter(|backups| backups.settings == self.round_settings)
        else {
            self.round_settings =
                state.backups.as_ref().map(|backups| backups.settings.clone()).unwrap_or_default();
            self.round.clear();
            return self.agenda.withdraw(&Slot::Repository);
        };
        let workers = || backup_workers(state, agents);
        match (backups.recovery != BackupRecovery::default())
            .then(workers)
            .filter(|workers| !workers.is_empty())
        {
            Some(workers) => {
                self.agenda.want(
                    Slot::Recovery,
                    Action::Recover { workers, settings: backups.settings.clone() },
                    Duration::ZERO,
                );
            }
            None => self.agenda.withdraw(&Slot::Recovery),
        }
        let able = || state.agents.values().filter(|agent| agent.can_hold_trees()).count();
        if self.agenda.is_running(&Slot::Repository)
            || agents.uptime() < began_at + RECONNECT_TIME && workers().len() < able()
        {
            return;
        }
        if self.round.is_empty() {
            if backups.round_after(backups.scheduled_at).is_some_and(|at| at <= now) {
                return self.agenda.want(
                    Slot::Repository,
                    Action::Propose(Command::Backup(BackupCommand::BeginRound)),
                    Duration::ZERO,
                );
            }
            self.round = state.due_backups(now).into();
        }
        match self.round.front().cloned() {
            Some(subjects) => {
                self.agenda.want(Slot::Repository, Action::BackUp(subjects), Duration::ZERO);
            }
            None => self.agenda.withdraw(&Slot::Repository),
        }
    }
}

/// Returns the agents that can work with a repository. Those on the machines of masters come first.
pub(super) fn backup_workers(state: &State, agents: &ObservedConditions) -> Vec<AgentId> {
    let is_away =
        |id: &AgentId| agents.of_agents().get(id).is_some_and(|agent| agent.is_silent_or_disconnected());
    let mut workers =
        Vec::from_iter(state.agents.values().filter(|agent| agent.can_hold_trees() && !is_away(&agent.id)));
    workers.sort_by_key(|agent| state.masters.values().all(|master| master.info.rpc.ip() != agent.info.ip));
    workers.into_iter().map(|agent| agent.id.clone()).collect()
}
