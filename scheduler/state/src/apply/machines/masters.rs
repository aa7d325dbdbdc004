//! Adds, updates and removes masters, with their names and addresses. Membership of the replicated group is
//! decided by `consensus`.

use std::sync::Arc;

use base::ids::MasterId;
use base::limits::MASTERS_MAX;
use uuid::Uuid;

use crate::apply::ApplyContext;
use crate::model::{Event, MasterEntry, MasterInfo, Outcome, RefusalReason};

impl ApplyContext<'_> {
    pub(in crate::apply) fn add_master(
        &mut self,
        info: &MasterInfo,
        ticket: Uuid,
    ) -> Result<Outcome, RefusalReason> {
        // While no master has announced itself, the level is unknown.
        if !self.state.masters.is_empty() {
            self.state.check_level_of(info)?;
        }
        let known = self.state.masters.values().find(|master| master.ticket == ticket && !ticket.is_nil());
        if let Some(id) = known.map(|master| master.id) {
            self.set_master(id, info);
            return Ok(Outcome::MasterAdded { id });
        }
        if self.state.masters.len() >= MASTERS_MAX {
            return Err(RefusalReason::TooManyMasters(MASTERS_MAX));
        }
        // Number 1 is the master that founded the cluster, also before it has announced itself.
        let id = MasterId(self.state.last_master.max(1) + 1);
        self.put_master(MasterEntry { id, ticket, info: info.clone() });
        Ok(Outcome::MasterAdded { id })
    }

    /// Updates a master, or adds the one that founded the cluster, for which there was no `AddMaster`.
    pub(in crate::apply) fn set_master(&mut self, id: MasterId, info: &MasterInfo) -> Outcome {
        let known = self.state.masters.get(&id);
        if known.is_some_and(|known| known.info == *info) {
            return Outcome::Done;
        }
        // The level never falls. A master that was started with an older program cannot follow the log any more.
        if known.is_some() && self.state.check_level_of(info).is_err() {
            return Outcome::Done;
        }
        let ticket = known.map_or(Uuid::nil(), |known| known.ticket);
        self.put_master(MasterEntry { id, ticket, info: info.clone() });
        Outcome::Done
    }

    pub(in crate::apply) fn remove_master(&mut self, id: MasterId) -> Result<Outcome, RefusalReason> {
        let ip = self.state.masters.remove(&id).ok_or(RefusalReason::NoMaster(id))?.info.rpc.ip();
        if !self.state.has_machine(ip) {
            self.forget_machine(ip);
        }
        Arc::make_mut(&mut self.state.trust).master_keys.remove(&id);
        self.emit(Event::MastersChanged);
        Ok(Outcome::Done)
    }

    fn put_master(&mut self, entry: MasterEntry) {
        self.state.last_master = self.state.last_master.max(entry.id.0);
        self.state.masters.insert(entry.id, Arc::new(entry));
        self.emit(Event::MastersChanged);
    }
}
