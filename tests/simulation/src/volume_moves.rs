//! Backs up and moves persistent volumes, one step a second, so that faults strike between any two steps. The steps in the state
//! and the agents' check for running tasks are the product's; the copying takes no time.

use std::sync::Arc;

use base::ids::AgentId;
use state::{Command, Condition, State, VolumeClaim, VolumeCommand, VolumeStep, VolumeTransferKind};

use crate::agent::AgentMachine;
use crate::cluster::SimCluster;

impl SimCluster {
    /// Has every master that believes it leads take the next step of each transfer.
    pub(crate) fn transfer_volumes(&mut self) {
        let mut rng = fastrand::Rng::with_seed(self.seed.rotate_left(32) ^ self.bus.now);
        let has_faults = self.faults_ended_at.is_none();
        for process in self.masters.values_mut().filter_map(|master| master.process.as_mut()) {
            let state = process.state();
            if !process.is_leading() {
                continue;
            }
            for (volume, claim) in &state.volumes {
                if let Some((id, step)) = next_step(&state, claim, &mut self.machines, has_faults, &mut rng) {
                    let command = Command::Volume(VolumeCommand { volume: volume.clone(), id, step });
                    process.propose_own(command, &mut self.bus);
                }
            }
        }
    }
}

fn next_step(
    state: &State,
    claim: &Arc<VolumeClaim>,
    machines: &mut [AgentMachine],
    has_faults: bool,
    rng: &mut fastrand::Rng,
) -> Option<(u64, VolumeStep)> {
    let task = state.tasks.get(&claim.task).filter(|_| claim.job_key.is_none());
    let is_running = task.is_some_and(|task| task.condition == Condition::Running);
    let Some(transfer) = &claim.copies.transfer else {
        if !claim.copies.previous.is_empty() && task.is_some_and(|task| task.has_served(state.now)) {
            return Some((claim.copies.number, VolumeStep::DeletePrevious));
        }
        if !has_faults || !is_running || rng.u32(0..5) > 0 {
            return None;
        }
        let to = state
            .target_for_claim(claim, |_| true)
            .filter(|_| rng.u32(0..4) > 0)
            .map(|agent| agent.id.clone());
        let kind = if to.is_some() { VolumeTransferKind::Move } else { VolumeTransferKind::Backup };
        return Some((rng.u64(1..), VolumeStep::Begin { kind, to }));
    };
    let step = if !has_faults || rng.u32(0..8) == 0 || state.check_transfer(claim, transfer).is_err() {
        VolumeStep::End { failure: Some("simulated".to_owned()) }
    } else if !transfer.is_held {
        is_running.then_some(VolumeStep::Hold)?
    } else if !state.is_at_rest(claim) {
        return None;
    } else if let Some(target) = &transfer.target {
        let source = claim.directory(claim.copies.number);
        if !machine_of(machines, &claim.agent)?.can_send_volumes(&source, &claim.task.instance) {
            return None;
        }
        machine_of(machines, &target.agent)?.receive_volumes(claim.directory(target.number));
        VolumeStep::Switch
    } else {
        VolumeStep::End { failure: None }
    };
    Some((transfer.id, step))
}

fn machine_of<'a>(machines: &'a mut [AgentMachine], agent: &AgentId) -> Option<&'a mut AgentMachine> {
    machines.iter_mut().find(|machine| machine.id() == Some(agent) && machine.is_connected())
}
