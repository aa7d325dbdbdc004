//! Adds, updates and removes masters, with their names and addresses. Membership of the replicated group is
//! decided by `consensus`.

use std::sync::Arc;

use base::ids::MasterId;
use base::limits::MASTERS_MAX;
use uuid::Uuid;

use crate::apply::ApplyContext;
use crate::model::{Access, Event, MasterEntry, MasterInfo, Outcome, QueueCounters, RefusalReason};

impl ApplyContext<'_> {
    pub(in crate::apply) fn add_master(
        &mut self,
        info: &MasterInfo,
        ticket: Uuid,
    ) -> Result<Outcome, RefusalReason> {
        // While no master has announced itself, the level is unknown.
        if !self.state.masters.is_empty() && self.state.feature_level().since_0_3() {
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
        // A master that was started with an old program cannot follow the log any more. Its record would have the
        // others leave out of their snapshots what older masters do not know.
        let would_lose_groups = self.state.feature_level().since_0_3() && !info.feature_level().since_0_3();
        if known.is_some() && would_lose_groups {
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
        let had_groups = self.state.feature_level().since_0_3();
        let had_0_7 = self.state.feature_level().since_0_7();
        self.state.last_master = self.state.last_master.max(entry.id.0);
        self.state.masters.insert(entry.id, Arc::new(entry));
        if had_groups && !self.state.feature_level().since_0_3() {
            // A master of that level has no other groups, no keys and no rights, and its snapshots lack them.
            self.state.derive_groups();
            (self.state.trust, self.state.access) = (Arc::default(), Access::default());
            self.state.recount_holdings();
        }
        if had_0_7 && !self.state.feature_level().since_0_7() {
            self.state.forget_history();
        }
        if !self.state.feature_level().since_0_5() {
            self.state.forget_submitters();
        }
        if !self.state.feature_level().since_0_4() {
            // Any run adds to them, and a master that went back to 0.3 could not read them in a snapshot.
            self.state.queue_counters = QueueCounters::default();
            self.state.routing.forget_claim_times();
        }
        self.emit(Event::MastersChanged);
    }
}
