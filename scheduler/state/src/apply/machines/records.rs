//! Applies the changes of machines' records, of the front door and of memory estimates.

use std::net::IpAddr;

use base::ids::AgentId;

use crate::apply::ApplyContext;
use crate::model::{MachineCommand, MachineRecord, MachineWork, Outcome, Presence};

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_machine_command(&mut self, command: MachineCommand) -> Outcome {
        let state = &mut *self.state;
        match command {
            MachineCommand::Describe { ip, record } if state.has_machine(ip) => {
                let known = state.machines.records.entry(ip).or_default();
                known.ssh = record.ssh.or(known.ssh.take());
                known.replaces = record.replaces.or(known.replaces.take());
                known.unfinished = record.unfinished.or(known.unfinished.take());
            }
            MachineCommand::Describe { .. } => {}
            MachineCommand::OpenDoors(agents) => state.machines.open_doors = agents.into(),
            MachineCommand::ReleaseBackends(release) => {
                state.release_backends(release);
                self.emit(crate::Event::PortsReleased);
            }
            MachineCommand::Estimate(estimates) => {
                estimates.into_iter().for_each(|(app, mib)| state.set_estimate(app, mib));
            }
            MachineCommand::MarkOff(id) => {
                // It may have connected since the person asked.
                if let Some(agent) = state.agents.get(&id).filter(|agent| agent.presence == Presence::Lost) {
                    state.machines.records.entry(agent.info.ip).or_default().off_agents.insert(id.clone());
                    self.restore_uploads_of(&id);
                }
            }
            MachineCommand::Forget { agent, start_empty } => {
                return self.forget_agent(&agent, &start_empty).unwrap_or_else(Outcome::Refused);
            }
        }
        Outcome::Done
    }

    /// Takes back what a person has said of an agent, because it has connected or is forgotten.
    pub(in crate::apply) fn unmark_off(&mut self, id: &AgentId) {
        if let Some(agent) = self.state.agents.get(id)
            && let Some(record) = self.state.machines.records.get_mut(&agent.info.ip)
        {
            record.off_agents.remove(id);
        }
    }

    /// Ends the work on a machine.
    pub(in crate::apply) fn settle_machine(&mut self, ip: IpAddr) {
        if let Some(record) = self.state.machines.records.get_mut(&ip) {
            record.unfinished = None;
        }
    }

    /// Ends the work on a machine that has lost an agent or a master, and forgets it if that was its last one. A machine that a
    /// person has removed is remembered, since it may boot again.
    pub(in crate::apply) fn forget_machine(&mut self, ip: IpAddr) {
        if let Some(record) = self.state.machines.records.get_mut(&ip) {
            record.has_lost_master = false;
        }
        if self.state.has_machine(ip) {
            return self.settle_machine(ip);
        }
        let records = &mut self.state.machines.records;
        if let Some(MachineRecord {
            ssh,
            unfinished: Some(MachineWork::Removal | MachineWork::Replacement { .. }),
            ..
        }) = records.remove(&ip)
        {
            records.insert(
                ip,
                MachineRecord { ssh, unfinished: Some(MachineWork::Removal), ..MachineRecord::default() },
            );
        }
    }

    /// Returns whether an agent that gets a new id is that of a removed machine. One that had no id is on a new machine.
    pub(in crate::apply) fn meet_machine(&mut self, ip: IpAddr, had_id: bool) -> bool {
        let is_removed = self.state.machines.records.get(&ip).is_some_and(|it| it.unfinished.is_some())
            && self.state.agents.values().all(|agent| agent.info.ip != ip);
        if is_removed && !had_id {
            self.state.machines.records.remove(&ip);
        }
        is_removed && had_id
    }
}
