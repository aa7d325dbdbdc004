//! I42: no copy of a volume with writes that exist nowhere else is deleted or overwritten, unless a person has named it.
//!
//! A restore of the cluster takes back acknowledged changes, which the other invariants forbid. So these histories run apart from
//! the simulated cluster, on one state: a database is moved and restored while machines are cut off, return or are destroyed, and
//! while the cluster goes back to any earlier state. The state, the leader's plan and the agents' rule are the product's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agent::core::volume_deletion::{CopyFate, fate};
use base::ids::{AgentId, TaskId};
use diagnosis::measured::volume_copies::{Inventories, SetAsideCopy, set_aside_copies};
use master::volumes::copy_plan;
use serde_json::json;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyContent, CopyLabel, ReleaseGround, StoredCopy, VolumeInventory};
use spec::wire::{AgentInfo, TaskState};
use state::testing::cluster::{TestState, info_with_disk, resident};
use state::{Command, Goal, Presence, State, VolumeClaim, VolumeCommand, VolumeStep, VolumeTransferKind};

const HISTORIES: usize = 4;
const STEPS: usize = 300;
const MACHINES: usize = 3;
const DAY_MILLIS: u64 = 86_400_000;

/// A description of the writes that were lost.
type Checked = Result<(), String>;

/// Runs the histories of a seed.
pub(crate) fn run(seed: u64) -> Checked {
    let mut rng = fastrand::Rng::with_seed(seed);
    for number in 0..HISTORIES {
        let mut history = VolumeHistory::new(rng.fork());
        for step in 0..STEPS {
            history.step().map_err(|loss| format!("in step {step} of volume history {number}, {loss}"))?;
        }
        crate::replay::check(history.restored, &mut history.cluster)?;
    }
    Ok(())
}

#[derive(Clone, Default)]
struct ModelCopy {
    label: CopyLabel,
    is_measured: bool,
    writes: BTreeSet<u64>,
}

#[derive(Default)]
struct ModelMachine {
    is_cut_off: bool,
    is_destroyed: bool,
    /// By the names of their directories.
    copies: BTreeMap<String, ModelCopy>,
    /// The task that runs, and its directory.
    task: Option<(TaskId, String)>,
}

struct VolumeHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    machines: BTreeMap<AgentId, ModelMachine>,
    /// The state after each step so far.
    backups: Vec<State>,
    /// The state from which the log goes on.
    restored: State,
}

fn agent_info() -> AgentInfo {
    AgentInfo { version: "simulated".to_owned(), ..info_with_disk() }
}

impl VolumeHistory {
    fn new(rng: fastrand::Rng) -> Self {
        let mut cluster = TestState::new(0);
        for _ in 0..MACHINES {
            cluster.run(Command::RegisterAgent { id: None, info: agent_info() });
        }
        cluster.settle(vec![resident(json!({"instances": 1}))]);
        let machines = cluster.state.agents.keys().map(|id| (id.clone(), ModelMachine::default())).collect();
        Self { rng, cluster, machines, backups: Vec::new(), restored: State::default() }
    }

    fn step(&mut self) -> Checked {
        self.backups.push(self.cluster.state.clone());
        self.cluster.advance(if self.rng.u32(..30) == 0 { DAY_MILLIS } else { 1_000 });
        let number = self.rng.usize(..MACHINES);
        let agent = self.cluster.agent(number);
        match self.rng.u32(..100) {
            0..25 => self.run_tasks(number),
            25..65 => self.transfer(&agent)?,
            65..85 => self.release_copies()?,
            85..88 => self.use_any_copy(),
            88..90 => self.cut_off(&agent),
            90..92 => self.destroy_holder(),
            92..98 => self.reconnect(&agent),
            _ => self.restore_cluster()?,
        }
        // Tasks also write while their machines are cut off.
        for machine in self.machines.values_mut() {
            let copy = machine.task.as_ref().and_then(|(_, directory)| machine.copies.get_mut(directory));
            copy.into_iter().for_each(|copy| copy.writes.extend([self.cluster.at]));
        }
        Ok(())
    }

    fn machine(&mut self, agent: &AgentId) -> &mut ModelMachine {
        self.machines.get_mut(agent).expect("agents keep their ids")
    }

    fn claim(&self) -> Option<Arc<VolumeClaim>> {
        self.cluster.state.volumes.values().next().cloned()
    }

    fn cut_off(&mut self, agent: &AgentId) {
        self.machine(agent).is_cut_off = true;
        if self.rng.bool() {
            self.cluster.run(Command::MarkAgentLost { id: agent.clone() });
        }
    }

    /// Destroys the machine with the copy in use, once, and only after a switch, when other copies may be about to expire.
    fn destroy_holder(&mut self) {
        let is_first = self.machines.values().all(|machine| !machine.is_destroyed);
        if let Some(claim) =
            self.claim().filter(|claim| is_first && claim.copies.previous.len() < claim.copies.former.len())
        {
            *self.machine(&claim.agent) =
                ModelMachine { is_cut_off: true, is_destroyed: true, ..ModelMachine::default() };
        }
    }

    fn reconnect(&mut self, agent: &AgentId) {
        let machine = self.machine(agent);
        machine.is_cut_off = machine.is_destroyed;
        let is_lost = self.cluster.state.agents[agent].presence == Presence::Lost;
        match (self.machines[agent].is_destroyed, is_lost) {
            (true, false) => drop(self.cluster.run(Command::MarkAgentLost { id: agent.clone() })),
            (false, true) => {
                drop(self.cluster.run(Command::RegisterAgent { id: Some(agent.clone()), info: agent_info() }))
            }
            _ => {}
        }
    }

    fn restore_cluster(&mut self) -> Checked {
        crate::replay::check(self.restored.clone(), &mut self.cluster)?;
        let oldest = if self.rng.bool() { 0 } else { self.backups.len().saturating_sub(30) };
        let backup = self.backups[self.rng.usize(oldest..self.backups.len())].clone();
        self.cluster.state = master::backup::restored_state(backup);
        self.restored = self.cluster.state.clone();
        Ok(())
    }

    /// Places a task if there is none, and has the connected agents run what the state wants.
    fn run_tasks(&mut self, number: usize) {
        let claim = self.claim();
        let own = claim.and_then(|claim| self.machines.keys().position(|agent| *agent == claim.agent));
        self.cluster.place("/db", own.unwrap_or(number), &[31_000]);
        let task = self.cluster.state.tasks.values().next().cloned();
        let wanted = task.as_ref().filter(|task| task.goal == Goal::Running);
        for (agent, machine) in self.machines.iter_mut().filter(|(_, machine)| !machine.is_cut_off) {
            machine.task.take_if(|(id, _)| wanted.is_none_or(|task| task.id != *id || task.agent != *agent));
        }
        let (Some(task), Some(claim)) = (task, self.claim()) else { return };
        let machine = self.machine(&task.agent);
        if machine.is_cut_off || machine.task.is_some() {
            return;
        }
        let key = claim.directory(claim.copies.number);
        let directory = key.directory_name();
        let is_usable =
            machine.copies.get(&directory).map_or(!claim.has_data, |copy| !copy.label.is_superseded);
        if task.goal != Goal::Running || task.started_at.is_some() || !is_usable {
            return self.cluster.report_state(&task.id, TaskState::Killed);
        }
        let copy = machine.copies.entry(directory.clone()).or_default();
        copy.label.key = Some(key);
        copy.is_measured = false;
        machine.task = Some((task.id.clone(), directory));
        self.cluster.report_state(&task.id, TaskState::Running);
    }

    fn command(&mut self, claim: &VolumeClaim, id: u64, step: VolumeStep) {
        self.cluster.run(Command::Volume(VolumeCommand { volume: claim.key(), id, step }));
    }

    /// Takes the next step of the transfer, or begins one.
    fn transfer(&mut self, to: &AgentId) -> Checked {
        use VolumeTransferKind::{Move, Restore, Revert};
        let Some(claim) = self.claim() else { return Ok(()) };
        let Some(transfer) = &claim.copies.transfer else {
            match [Move, Move, Move, Restore, Revert].get(self.rng.usize(..20)) {
                Some(kind) => {
                    let id = self.rng.u64(1..);
                    self.command(&claim, id, VolumeStep::Begin { kind: *kind, to: Some(to.clone()) });
                }
                None => self.command(&claim, claim.copies.number, VolumeStep::DeletePrevious),
            }
            return Ok(());
        };
        let target = transfer.target.as_ref().expect("there are no backups");
        let key = claim.directory(target.number);
        let source = claim.directory(claim.copies.number).directory_name();
        let holder = &self.machines[&claim.agent];
        let is_written = holder.task.as_ref().is_some_and(|(_, directory)| *directory == source);
        let writes =
            holder.copies.get(&source).filter(|_| !holder.is_cut_off).map(|copy| copy.writes.clone());
        let is_at_rest = self.cluster.state.is_at_rest(&claim);
        let cannot_go_on = self.machines[&target.agent].is_cut_off
            || self.cluster.state.check_transfer(&claim, transfer).is_err()
            || transfer.kind == Move && writes.is_none();
        if cannot_go_on || self.rng.u32(..20) == 0 {
            self.command(&claim, transfer.id, VolumeStep::End { failure: Some("simulated".to_owned()) });
            return Ok(());
        }
        let is_last = is_at_rest && !is_written;
        match transfer.kind {
            Move => self.write_copy(&target.agent, key, writes.unwrap_or_default(), is_last)?,
            // The archive is older than any write, and a copy that is used in its place is there already.
            Restore if !self.machines[&target.agent].copies.contains_key(&key.directory_name()) => {
                self.write_copy(&target.agent, key, BTreeSet::new(), true)?;
            }
            _ => {}
        }
        let switches = if transfer.kind == Move { is_last } else { is_at_rest };
        // A leader may die between the last pass and the switch.
        if self.rng.u32(..4) > 0 {
            self.command(&claim, transfer.id, if switches { VolumeStep::Switch } else { VolumeStep::Hold });
        }
        Ok(())
    }

    fn write_copy(
        &mut self,
        agent: &AgentId,
        key: VolumeKey,
        writes: BTreeSet<u64>,
        is_complete: bool,
    ) -> Checked {
        let directory = key.directory_name();
        let copies = &mut self.machine(agent).copies;
        let is_incomplete = !is_complete && copies.get(&directory).is_none_or(|old| old.label.is_incomplete);
        let label = CopyLabel { key: Some(key), is_incomplete, ..CopyLabel::default() };
        let old = copies.insert(directory, ModelCopy { label, is_measured: false, writes });
        old.map_or(Ok(()), |old| self.check_gone(&old, "overwritten"))
    }

    fn inventories(&mut self) -> Inventories {
        let connected = self.machines.iter().filter(|(_, machine)| !machine.is_cut_off);
        let inventories = connected.map(|(agent, machine)| {
            let copies = machine.copies.iter().map(|(directory, copy)| StoredCopy {
                strains: Default::default(),
                directory: directory.clone(),
                label: copy.label.clone(),
                content: copy.is_measured.then(CopyContent::default),
                lacks_volumes: false,
            });
            let inventory =
                VolumeInventory { copies: copies.collect(), is_disk_short: self.rng.u32(..10) == 0 };
            (agent.clone(), Arc::new(inventory))
        });
        inventories.collect()
    }

    fn is_in_use(&self, copy: &SetAsideCopy) -> bool {
        self.machines[&copy.agent]
            .task
            .as_ref()
            .is_some_and(|(_, directory)| *directory == copy.stored.directory)
    }

    fn release_copies(&mut self) -> Checked {
        let inventories = self.inventories();
        let state = self.cluster.state.clone();
        if !state.released_volumes.is_empty() {
            return Err("the state orders a deletion that nobody has asked for".to_owned());
        }
        let now = base::time::Timestamp::from_millis(self.cluster.at);
        for copy in set_aside_copies(&state, &inventories) {
            let ground =
                copy_plan::due(&state, &inventories, &copy, now, |agent| inventories.contains_key(agent));
            if let Some(ground) = ground.filter(|_| !self.is_in_use(&copy)) {
                self.release(&copy, ground)?;
            }
        }
        Ok(())
    }

    fn release(&mut self, listed: &SetAsideCopy, ground: ReleaseGround) -> Checked {
        let copies = &mut self.machine(&listed.agent).copies;
        let mut copy = copies.remove(&listed.stored.directory).expect("it was listed in this step");
        match fate(ground, &copy.label, !copy.writes.is_empty()) {
            CopyFate::Deleted => return self.check_gone(&copy, "deleted"),
            CopyFate::Superseded => copy.label.is_superseded = true,
            CopyFate::SetAside => {}
        }
        copies.insert(listed.stored.directory.clone(), ModelCopy { is_measured: true, ..copy });
        Ok(())
    }

    /// Begins to go on with a copy, as a person does: with the one that is offered, if there is one.
    fn use_any_copy(&mut self) {
        let inventories = self.inventories();
        let mut copies = set_aside_copies(&self.cluster.state, &inventories);
        copies.retain(|copy| !copy.stored.label.is_incomplete && !self.is_in_use(copy));
        self.rng.shuffle(&mut copies);
        let (Some(copy), Some(claim)) = (copies.iter().max_by_key(|copy| copy.is_offered), self.claim())
        else {
            return;
        };
        let id = self.rng.u64(1..);
        self.command(
            &claim,
            id,
            VolumeStep::Begin { kind: VolumeTransferKind::Restore, to: Some(copy.agent.clone()) },
        );
        if self.claim().is_some_and(|claim| claim.transfer_target().is_some_and(|target| target.number == id))
        {
            let key = claim.directory(id);
            let copies = &mut self.machine(&copy.agent).copies;
            let writes = copies.remove(&copy.stored.directory).expect("it was listed in this step").writes;
            let label = CopyLabel { key: Some(key.clone()), ..CopyLabel::default() };
            copies.insert(key.directory_name(), ModelCopy { label, is_measured: false, writes });
        }
    }

    /// Checks that other complete copies have all writes of one that is gone.
    fn check_gone(&self, gone: &ModelCopy, how: &str) -> Checked {
        let others = || self.machines.values().flat_map(|machine| machine.copies.values());
        let is_kept =
            |write: &&u64| others().any(|copy| !copy.label.is_incomplete && copy.writes.contains(write));
        match gone.writes.iter().find(|write| !gone.label.is_incomplete && !is_kept(write)) {
            Some(write) => {
                Err(format!("{:?} is {how} with the only record of write {write}", gone.label.key))
            }
            None => Ok(()),
        }
    }
}
