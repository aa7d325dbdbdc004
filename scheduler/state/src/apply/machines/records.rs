//! Applies the changes of machines' records, of the front door and of memory estimates.

use std::net::IpAddr;

use crate::apply::ApplyContext;
use crate::model::{MachineCommand, MachineRecord, MachineWork, Outcome};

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
            MachineCommand::Estimate(estimates) => {
                estimates.into_iter().for_each(|(app, mib)| state.set_estimate(app, mib));
            }
        }
        Outcome::Done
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
            records.insert(ip, MachineRecord { ssh, replaces: None, unfinished: Some(MachineWork::Removal) });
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
