//! Carries out the actions of the product's reconciler on the model disks. Each takes a few ticks, so that faults strike in between.
//!
//! I57: no snapshot overwrites writes that its source lacks.
//! I67: the reconciler, which looks only at what has changed, wants the same snapshots as a plan of the whole state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use agent::core::volume_deletion::{CopyFate, fate};
use base::ids::AgentId;
use base::time::Timestamp;
use diagnosis::measured::volume_copies::{Inventories, SetAsideCopy};
use master::volumes::mirror_plan::{self, MirrorJob};
use master::volumes::reconciler::{Action, MoveProgress, MoveStep, Observed, Reconciler, Slot};
use spec::backups::BackupSubject;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::ReleaseGround;
use state::{
    BackupCommand, BackupResult, Command, MirrorSnapshot, MirrorStep, State, VolumeClaim, VolumeCommand,
    VolumeCopy, VolumeStep,
};

use super::tables::TableLeader;
use super::{Checked, World, require};
use crate::agent::AgentMachine;
use crate::master::MasterProcess;
use crate::network::Endpoint;

/// The name of this cluster in the repository.
pub(super) const ORIGIN: &str = "own.0";
/// The ticks for which an action waits for its agents.
const PATIENCE_TICKS: u32 = 20;

/// What one master does in one term.
pub(super) struct VolumeLeader {
    reconciler: Reconciler,
    running: BTreeMap<Slot, Running>,
    inventories: Arc<Inventories>,
    pub(super) set_aside: Vec<SetAsideCopy>,
    /// The restores whose requests it serves.
    pub(super) served: BTreeSet<u64>,
    tables: TableLeader,
}

struct Running {
    action: Action,
    progress: MoveProgress,
    waited: u32,
    /// It is reported a tick later, when the state has what the action has proposed.
    result: Option<Result<(), String>>,
}

/// Why an attempt has not succeeded.
enum Obstacle {
    /// The next tick tries again.
    Unavailable,
    Refused(String),
    /// A transfer has further steps.
    Unfinished,
    Broken(&'static str, String),
}

impl From<(&'static str, String)> for Obstacle {
    fn from((invariant, text): (&'static str, String)) -> Self {
        Self::Broken(invariant, text)
    }
}

type Attempt<T = ()> = Result<T, Obstacle>;

fn refused(reason: impl ToString) -> Obstacle {
    Obstacle::Refused(reason.to_string())
}

/// One tick of one leader.
struct Turn<'a, 'b> {
    world: &'a mut World<'b>,
    master: u64,
    state: Arc<State>,
    now: Timestamp,
}

impl World<'_> {
    /// Lets each master that believes it leads take its turn.
    pub(super) fn lead_volumes(&mut self) -> Checked {
        let (mut before, masters) =
            (std::mem::take(&mut self.leaders), Vec::from_iter(self.cluster.masters.keys().copied()));
        for master in masters {
            let process = self.cluster.masters.get_mut(&master).and_then(|master| master.process.as_mut());
            let Some(process) = process.filter(|process| process.is_leading()) else { continue };
            let (term, state) = (process.leadership().term, Arc::new(process.state()));
            let now = process.time(&self.cluster.bus);
            let mut leader = before.remove(&(master, term)).unwrap_or_else(|| VolumeLeader {
                reconciler: Reconciler::default(),
                running: BTreeMap::new(),
                inventories: Arc::default(),
                set_aside: Vec::new(),
                served: BTreeSet::new(),
                tables: TableLeader::default(),
            });
            leader.tables.take_turn(self, master, &state)?;
            Turn { world: self, master, state, now }.take(&mut leader)?;
            self.leaders.insert((master, term), leader);
        }
        Ok(())
    }
}

impl Turn<'_, '_> {
    fn process(&self) -> &MasterProcess {
        self.world.cluster.masters[&self.master].process.as_ref().expect("it leads")
    }

    fn propose(&mut self, command: Command) {
        let cluster = &mut *self.world.cluster;
        let process = cluster.masters.get_mut(&self.master).and_then(|master| master.process.as_mut());
        process.expect("it leads").propose_own(command, &mut cluster.bus);
    }

    /// Returns the machine of an agent that answers this leader's calls.
    fn reach(&mut self, agent: &AgentId) -> Attempt<&mut AgentMachine> {
        let (network, master) = (&self.world.cluster.bus.network, Endpoint::Master(self.master));
        let answers = |machine: &AgentMachine| {
            machine.is_connected()
                && machine.has_working_disk()
                && network.passes(master, machine.place())
                && network.passes(machine.place(), master)
        };
        match self.process().has_session(agent) && self.world.machine(agent).is_some_and(answers) {
            true => self.world.machine_mut(agent).ok_or(Obstacle::Unavailable),
            false => Err(Obstacle::Unavailable),
        }
    }

    fn take(&mut self, leader: &mut VolumeLeader) -> Checked {
        let (state, agents) =
            (self.state.clone(), self.process().observed_conditions(&self.world.cluster.bus));
        for (slot, ended) in leader.running.extract_if(.., |_, running| running.result.is_some()) {
            leader.reconciler.finished(&slot, ended.result.expect("it has ended"), agents.uptime());
        }
        // Disks are short of space now and then, and the sources of moves expire early.
        let is_disk_short = self.world.now() % 30_000 > 25_000;
        let listed = state
            .agents
            .keys()
            .filter_map(|id| Some((id.clone(), Arc::new(self.reach(id).ok()?.inventory(is_disk_short)))));
        let inventories = Inventories::from_iter(listed);
        if inventories != *leader.inventories {
            leader.inventories = Arc::new(inventories);
        }
        let observed =
            Observed { state: &state, agents: &agents, inventories: &leader.inventories, now: self.now };
        let plan = leader.reconciler.step(observed, |id| leader.served.contains(&id), self.world.rng.u64(..));
        let sources = |job: &MirrorJob| (job.sources.clone(), job.target.clone(), job.setting.clone());
        let whole = mirror_plan::due(&state, &agents, self.now, 0).jobs;
        let [found, expected] =
            [Vec::from_iter(leader.reconciler.mirror_jobs()), Vec::from_iter(whole.values())].map(|jobs| {
                BTreeMap::from_iter(
                    jobs.into_iter().map(|job| (job.sources.keys().next().cloned(), sources(job))),
                )
            });
        require(found == expected, "I67", || {
            format!("the reconciler wants {found:?}, and the whole state {expected:?}")
        })?;
        leader.set_aside = plan.set_aside.unwrap_or(std::mem::take(&mut leader.set_aside));
        self.world.data.announced.extend(plan.failovers.into_iter().map(|(volume, _)| volume));
        plan.cancelled.iter().for_each(|slot| drop(leader.running.remove(slot)));
        for (slot, action) in plan.started {
            self.world.cluster.bus.record(format_args!("m{}", self.master), format_args!("starts {action}"));
            leader
                .running
                .insert(slot, Running { action, progress: MoveProgress::default(), waited: 0, result: None });
        }
        for running in leader.running.values_mut() {
            if self.world.rng.u8(..4) == 0 {
                continue;
            }
            running.result = match self.attempt(running) {
                Ok(()) => Some(Ok(())),
                Err(Obstacle::Broken(invariant, text)) => return Err((invariant, text)),
                Err(Obstacle::Unfinished) => None,
                Err(Obstacle::Unavailable) if running.waited < PATIENCE_TICKS => {
                    running.waited += 1;
                    None
                }
                Err(Obstacle::Unavailable) => {
                    Some(self.fail(&running.action, "an agent does not answer".to_owned()))
                }
                Err(Obstacle::Refused(reason)) => Some(self.fail(&running.action, reason)),
            };
        }
        Ok(())
    }

    fn attempt(&mut self, running: &mut Running) -> Attempt {
        match &running.action {
            Action::Propose(command) => self.propose(command.clone()),
            Action::Snapshot(job) => {
                let claims = job.claims(&self.state).ok_or_else(|| refused("the volume has moved"))?;
                self.send(&claims, &job.target, true)?;
                let snapshot = MirrorSnapshot {
                    copy: job.target.clone(),
                    taken_at: self.now,
                    sent_bytes: self.world.now(),
                    pause_millis: 0,
                };
                let record = job.command(
                    &self.state,
                    MirrorStep::Record(job.sources.keys().cloned().collect(), snapshot),
                );
                record.into_iter().for_each(|command| self.propose(Command::Volume(command)));
            }
            Action::Pull { agent, apps } => {
                self.reach(agent)?;
                self.world.data.pulled.extend(apps.iter().map(|app| (agent.clone(), app.id.clone())));
            }
            Action::Transfer { volume, id } => return self.transfer(volume, *id, &mut running.progress),
            Action::Release(releases) => {
                releases.iter().try_for_each(|(copy, ground)| self.release(copy, *ground))?
            }
            Action::BackUp(subjects) => self.back_up(subjects)?,
            Action::Recover { .. } => unreachable!("no cluster is lost here"),
        }
        Ok(())
    }

    /// Records a failure where the product does.
    fn fail(&mut self, action: &Action, reason: String) -> Result<(), String> {
        match action {
            Action::Snapshot(job) => {
                job.command(&self.state, MirrorStep::Fail(reason.clone()))
                    .into_iter()
                    .for_each(|it| self.propose(Command::Volume(it)));
            }
            Action::Transfer { volume, id } => {
                let step = VolumeStep::End { failure: Some(reason.clone()) };
                self.propose(Command::Volume(VolumeCommand { volume: volume.clone(), id: *id, step }));
            }
            Action::BackUp(subjects) => self
                .finish_backup(subjects, BackupResult::Failed { reason: reason.clone(), is_damage: false }),
            _ => {}
        }
        Err(reason)
    }

    /// Returns the content of the claims at one instant.
    fn capture(&mut self, claims: &[VolumeClaim]) -> Attempt<Vec<crate::agent::copies::Writes>> {
        let capture = |claim: &VolumeClaim| {
            let (machine, key) = (self.reach(&claim.agent)?, claim.directory(claim.copies.number));
            if claim.is_held()
                && machine.copies().contains_key(&key)
                && !machine.can_send_volumes(&key, &claim.task.instance)
            {
                return Err(Obstacle::Unavailable);
            }
            let usable = machine
                .copies()
                .get(&key)
                .filter(|copy| !copy.is_lost && !copy.label.is_superseded && !copy.label.is_mirror);
            usable.map(|copy| copy.writes.clone()).ok_or_else(|| refused("the volume is missing"))
        };
        claims.iter().map(capture).collect()
    }

    /// Makes a copy equal to the claims: as a snapshot, or as the pass of a move.
    fn send(&mut self, claims: &[VolumeClaim], target: &VolumeCopy, is_snapshot: bool) -> Attempt {
        let contents = self.capture(claims)?;
        let machine = self.reach(&target.agent)?;
        for (claim, writes) in claims.iter().zip(&contents) {
            let Some(old) = machine.copies().get(&claim.directory(target.number)) else { continue };
            if old.label.is_promoted || old.label.is_superseded || old.label.is_mirror != is_snapshot {
                return Err(refused("the copy takes no such data"));
            }
            require(old.writes.is_subset(writes), "I57", || {
                format!("writes in a copy of {} are overwritten", claim.key())
            })?;
        }
        for (claim, writes) in claims.iter().zip(contents) {
            let copy = machine.copy_mut(&claim.directory(target.number));
            (copy.writes, copy.label.is_mirror, copy.label.is_incomplete) =
                (writes, is_snapshot, !is_snapshot && !claim.is_held());
        }
        Ok(())
    }

    fn transfer(&mut self, volume: &VolumeKey, id: u64, progress: &mut MoveProgress) -> Attempt {
        let state = self.state.clone();
        let claim = state.volumes.get(volume).ok_or_else(|| refused("it is gone"))?;
        let transfer = claim
            .copies
            .transfer
            .as_ref()
            .filter(|transfer| transfer.id == id)
            .ok_or_else(|| refused("it has ended"))?;
        state.check_transfer(claim, transfer).map_err(refused)?;
        let (target, parts) =
            (transfer.target.as_ref().expect("it is no backup"), state.in_same_transfer(claim));
        let (step, command) = (progress.next(&state, claim), |step| {
            Command::Volume(VolumeCommand { volume: volume.clone(), id, step })
        });
        match step {
            MoveStep::Wait => {}
            MoveStep::PullImages => drop(self.reach(&target.agent)?),
            MoveStep::Pass | MoveStep::LastPass => self.send(&parts, target, claim.switches_to_mirror())?,
            // The product learns of a refusal from the outcome.
            MoveStep::Hold | MoveStep::Switch => {
                parts
                    .iter()
                    .try_for_each(|part| {
                        state.check_transfer(part, part.copies.transfer.as_ref().unwrap_or(transfer))
                    })
                    .map_err(refused)?;
                self.propose(command(if step == MoveStep::Hold {
                    VolumeStep::Hold
                } else {
                    VolumeStep::Switch
                }));
            }
            MoveStep::Promote => {
                let machine = self.reach(&target.agent)?;
                for key in
                    parts.iter().filter_map(|part| Some(part.directory(part.transfer_target()?.number)))
                {
                    machine
                        .copies()
                        .get(&key)
                        .filter(|copy| !copy.label.is_superseded)
                        .ok_or_else(|| refused("the mirror is gone"))?;
                    let label = &mut machine.copy_mut(&key).label;
                    (label.is_mirror, label.is_promoted) = (false, true);
                }
            }
        }
        progress.done(step, Duration::from_millis(self.world.rng.u64(..1_500)));
        Err(Obstacle::Unfinished)
    }

    fn release(&mut self, listed: &SetAsideCopy, ground: ReleaseGround) -> Attempt {
        // What the leader knew may be older than a call that is delayed here, and the product looks again before each.
        let claim = listed.volume.as_ref().and_then(|key| self.state.volumes.get(key)).cloned();
        if ground == ReleaseGround::Redundant
            && claim.is_none_or(|claim| self.world.primary(&claim).is_none())
        {
            return Err(refused("its successor is gone"));
        }
        let (machine, key) =
            (self.reach(&listed.agent)?, listed.stored.label.key.as_ref().expect("model copies have labels"));
        let copy = machine.copies().get(key).ok_or_else(|| refused("it is gone"))?;
        let fate = fate(ground, &copy.label, !copy.writes.is_empty());
        if machine.is_in_use(key) && ground != ReleaseGround::Superseded {
            return Err(refused("a task still uses the copy"));
        }
        if fate == CopyFate::Deleted {
            let gone = machine.remove_copy(key).expect("it was just found");
            return Ok(self.world.check_gone(&gone)?);
        }
        let copy = machine.copy_mut(key);
        copy.label.is_superseded |= fate == CopyFate::Superseded;
        copy.is_measured = true;
        Ok(())
    }

    fn back_up(&mut self, subjects: &[BackupSubject]) -> Attempt {
        let keys = subjects
            .iter()
            .filter_map(|subject| if let BackupSubject::Volume(key) = subject { Some(key) } else { None });
        let claims = keys.map(|key| self.state.volumes.get(key).map(|claim| VolumeClaim::clone(claim)));
        let claims = claims.collect::<Option<Vec<_>>>().ok_or_else(|| refused("a volume was removed"))?;
        // The clocks of masters may be wrong, and no two backups have the same time.
        let at = self.world.cluster.bus.wall(0);
        for (claim, writes) in claims.iter().zip(self.capture(&claims)?) {
            self.world.data.save(claim.key(), ORIGIN, at, writes);
        }
        self.finish_backup(subjects, BackupResult::Succeeded { began_at: self.now, bytes: 1 });
        Ok(())
    }

    fn finish_backup(&mut self, subjects: &[BackupSubject], result: BackupResult) {
        let Some(backups) = self.state.backups.clone() else { return };
        for subject in subjects.iter().cloned() {
            let (repository, served) =
                (backups.settings.repository.clone(), backups.record(&subject).requests);
            self.propose(Command::Backup(BackupCommand::Finish {
                repository,
                subject,
                served,
                result: result.clone(),
            }));
        }
    }
}
