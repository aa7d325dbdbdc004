//! Faults that change which masters there are: operators add and remove masters and transfer the leadership,
//! and machines of masters lose their disks or come back with old ones. Only one such change goes on at a
//! time, and none starts while the group is changing, since raft cannot survive more.

use std::collections::BTreeMap;

use consensus::RaftMembers;
use consensus::store::MemoryDisk;
use master::quorum::membership::was_removed;

use crate::cluster::SimCluster;
use crate::event_bus::{SimEvent, StartNumber};
use crate::master::{JoinRequest, MasterProcess, SimMaster, new_disk};
use crate::nemesis::NemesisAction;
use crate::network::Endpoint;
use crate::queue::Millis;

/// Maximum number of voters.
const VOTERS_MAX: usize = 5;
/// Minimum time between two changes.
const CHANGE_PAUSE_MILLIS: Millis = 12_000;
/// Interval at which a new master repeats its request to join.
const JOIN_RETRY_MILLIS: Millis = 3_000;
/// Interval at which a removed leader repeats its request to its successor.
const REMOVAL_RETRY_MILLIS: Millis = 100;
/// Minimum time for which a master with an old disk is off, so that its earlier messages have arrived.
const OLD_DISK_AWAY_MILLIS: Millis = 3_000;

/// The membership changes that are in progress.
#[derive(Debug, Default)]
pub struct MembershipFaults {
    /// Requests of new masters that have not joined yet.
    join_requests: Vec<JoinRequest>,
    /// Highest number in a master's name.
    last_name: u64,
    /// Time of the last change.
    changed_at: Millis,
    /// Image of a master's disk, with its member id.
    image: Option<(u64, MemoryDisk)>,
    /// The master that was set back to an old disk, until it has caught up.
    old_disk: Option<OldDisk>,
}

#[derive(Clone, Copy, Debug)]
struct OldDisk {
    id: u64,
    returned: bool,
}

impl MembershipFaults {
    /// Returns the state for a group whose masters are named `m1` to `m{founders}`.
    pub fn new(founders: u64) -> Self {
        Self { last_name: founders, ..Self::default() }
    }

    /// Returns whether no other fault may hit the masters, because one of them runs with an old disk.
    pub fn is_paused(&self) -> bool {
        self.old_disk.is_some()
    }

    /// Returns whether this master's process may start.
    pub fn may_start(&self, id: u64) -> bool {
        self.old_disk.is_none_or(|old| old.id != id || old.returned)
    }

    /// Returns whether no master waits to join and none has an old disk.
    pub fn is_stable(&self) -> bool {
        self.join_requests.is_empty() && self.old_disk.is_none()
    }
}

impl SimCluster {
    /// Returns the process of the leader with the highest term.
    pub fn leader(&mut self) -> Option<&mut MasterProcess> {
        let processes = self.masters.values_mut().filter_map(|master| master.process.as_mut());
        processes
            .filter(|process| process.leadership().leading)
            .max_by_key(|process| process.leadership().term)
    }

    /// Returns the voters if every master is a voter and in the state, and no change is in progress.
    fn stable_voters(&mut self) -> Option<Vec<u64>> {
        let stable = self.membership_faults.is_stable()
            && self.bus.now >= self.membership_faults.changed_at + CHANGE_PAUSE_MILLIS;
        let ids: Vec<u64> = self.masters.keys().copied().collect();
        let leader = self.leader().filter(|_| stable)?;
        let RaftMembers { mut voters, outgoing, learners } = leader.node().status().members;
        voters.sort_unstable();
        let known = leader.state().masters.keys().map(|id| id.0).eq(ids.iter().copied());
        (known && outgoing.is_empty() && learners.is_empty() && voters == ids).then_some(voters)
    }

    fn pick_one(&mut self, ids: &[u64]) -> u64 {
        ids[self.bus.rng.usize(0..ids.len())]
    }

    /// Adds a master.
    pub fn add_master(&mut self) {
        let Some(voters) = self.stable_voters().filter(|voters| voters.len() < VOTERS_MAX) else { return };
        self.membership_faults.last_name += 1;
        let name_number = self.membership_faults.last_name;
        self.record_fault("master added", Endpoint::Master(voters.len() as u64 + 1));
        self.schedule_join(name_number, 10);
    }

    fn schedule_join(&mut self, name_number: u64, after: Millis) {
        let request = JoinRequest { ticket: self.bus.uuid(), name_number };
        self.membership_faults.changed_at = self.bus.now;
        self.membership_faults.join_requests.push(request);
        self.bus.after(after, SimEvent::RequestJoin(request));
    }

    /// Removes a master, which may be the leader. In half of the cases the leader is killed during the
    /// removal, and the master to be removed may lead by then.
    pub fn remove_master(&mut self) {
        let Some(voters) = self.stable_voters().filter(|voters| voters.len() >= 3) else { return };
        let Some(leader) = self.leader().map(|process| process.id()) else { return };
        let id = self.pick_one(&voters);
        self.record_fault(
            if id == leader { "leader removed" } else { "master removed" },
            Endpoint::Master(id),
        );
        self.membership_faults.changed_at = self.bus.now;
        if self.bus.rng.bool() {
            let millis = self.bus.between(1, 30);
            self.bus.after(millis, SimEvent::Fault(NemesisAction::KillMaster(leader)));
        }
        let Self { bus, masters, .. } = self;
        if let Some(process) = masters.get_mut(&leader).and_then(|master| master.process.as_mut()) {
            process.remove_master(id, bus);
        }
    }

    /// Sends the request of a removed leader to its successor, and repeats it until it has been carried out.
    pub fn request_removal(&mut self, id: u64, start: StartNumber, until: Millis) {
        let Some(process) = self.masters.get_mut(&id).and_then(|master| master.current_process(start)) else {
            return;
        };
        let leader = process.leadership().leader.filter(|leader| *leader != id);
        if self.bus.now < until {
            self.bus.after(REMOVAL_RETRY_MILLIS, SimEvent::RequestRemoval { master: id, start, until });
        }
        let is_reachable = |leader: &u64| {
            !self.bus.network.cut_links.contains(&(Endpoint::Master(id), Endpoint::Master(*leader)))
        };
        let leader =
            leader.filter(is_reachable).and_then(|leader| self.masters.get_mut(&leader)?.process.as_mut());
        if let Some(leader) = leader {
            leader.remove_master(id, &mut self.bus);
        }
    }

    /// Destroys a master with its disk. A new master with the same name joins in its place.
    pub fn lose_disk(&mut self) {
        let Some(voters) = self.stable_voters().filter(|voters| voters.len() >= 3) else { return };
        let id = self.pick_one(&voters);
        let Some(mut master) = self.masters.remove(&id) else { return };
        self.record_fault("master lost its disk", Endpoint::Master(id));
        master.crash(&mut self.bus, "its disk is lost");
        let after = self.bus.between(500, 6_000);
        self.schedule_join(master.name_number, after);
    }

    /// Asks the leader to transfer the leadership.
    pub fn transfer_leadership(&mut self) {
        if let Some(id) = self.leader().map(|process| process.id()) {
            self.record_fault("leadership transferred", Endpoint::Master(id));
            let Self { bus, masters, .. } = self;
            if let Some(process) = masters.get_mut(&id).and_then(|master| master.process.as_mut()) {
                process.transfer_leadership(bus);
            }
        }
    }

    /// Sends the request of a new master to join. Any master redirects it to the leader.
    pub fn request_join(&mut self, request: JoinRequest) {
        if !self.membership_faults.join_requests.contains(&request) {
            return;
        }
        self.bus.after(JOIN_RETRY_MILLIS, SimEvent::RequestJoin(request));
        let ids: Vec<u64> = self.masters.keys().copied().collect();
        let contact = self.pick_one(&ids);
        let leader =
            self.masters.get(&contact).and_then(|master| master.process.as_ref()?.leadership().leader);
        let leader = leader.and_then(|leader| self.masters.get_mut(&leader)?.process.as_mut());
        if let Some(leader) = leader {
            leader.join(request, &mut self.bus);
        }
    }

    /// Starts a new master that has got its member id.
    pub fn on_joined(&mut self, request: JoinRequest, id: u64) {
        let before = self.membership_faults.join_requests.len();
        self.membership_faults.join_requests.retain(|other| *other != request);
        if self.membership_faults.join_requests.len() == before || self.masters.contains_key(&id) {
            return;
        }
        self.bus.record("!", format_args!("master {id} joins as m{}", request.name_number));
        let mut master = SimMaster::new(id, request.name_number, new_disk(&BTreeMap::new()), self.seed);
        master.start(&mut self.bus);
        self.masters.insert(id, master);
        self.tell_clients();
    }

    fn tell_clients(&mut self) {
        let ids: Vec<u64> = self.masters.keys().copied().collect();
        self.clients.iter_mut().for_each(|client| client.set_masters(ids.clone()));
    }

    /// Stops masters that were removed. Some of them get an empty disk and join again.
    pub fn stop_removed_masters(&mut self) {
        let Some((state, members)) = self.leader().map(|process| (process.state(), process.members())) else {
            return;
        };
        let ids: Vec<u64> = self.masters.keys().copied().collect();
        for id in ids.into_iter().filter(|id| was_removed(*id, &state, &members)) {
            let Some(mut master) = self.masters.remove(&id) else { continue };
            master.crash(&mut self.bus, "removed from the group");
            self.tell_clients();
            if self.faults_ended_at.is_none() && self.bus.rng.bool() {
                let after = self.bus.between(500, 10_000);
                self.schedule_join(master.name_number, after);
            }
        }
    }

    /// Sets a master back to an image of its disk. It has then forgotten its later votes and
    /// acknowledgements, so it starts only when all others have the entries that it helped to commit, and no
    /// other fault hits the masters until it has caught up.
    pub fn restore_old_disk(&mut self) {
        let image = self.membership_faults.image.take().filter(|(id, _)| self.masters.contains_key(id));
        let Some((id, image)) = image else {
            let ids: Vec<u64> = self.masters.keys().copied().collect();
            let id = self.pick_one(&ids);
            return self.take_image(id);
        };
        let enough = self.stable_voters().is_some_and(|voters| voters.len() >= 3);
        if !enough || !self.is_undisturbed() {
            self.membership_faults.image = Some((id, image));
            return;
        }
        self.record_fault("old disk", Endpoint::Master(id));
        self.masters.values_mut().for_each(|master| master.disk.clear_fault());
        if let Some(master) = self.masters.get_mut(&id) {
            master.crash(&mut self.bus, "set back to an old disk");
            master.disk = image;
        }
        self.membership_faults.old_disk = Some(OldDisk { id, returned: false });
        self.bus.after(OLD_DISK_AWAY_MILLIS, SimEvent::StartOldDisk(id));
    }

    /// Takes an image of this master's disk and replaces the earlier image.
    pub fn take_image(&mut self, id: u64) {
        self.membership_faults.image = self.masters.get(&id).map(|master| (id, master.disk.image()));
    }

    /// Returns whether all masters run and have good links to each other.
    fn is_undisturbed(&self) -> bool {
        let net = &self.bus.network;
        let is_master = |endpoint: &Endpoint| matches!(endpoint, Endpoint::Master(_));
        self.masters.values().all(|master| master.process.is_some())
            && !net.cut_links.iter().any(|(from, to)| is_master(from) && is_master(to))
            && net.link_quality.delay_max <= crate::network::LinkQuality::GOOD.delay_max
    }

    /// Starts a master with an old disk, once all others have every committed entry.
    pub fn start_old_disk(&mut self, id: u64) {
        let Some(commit) = self.leader().map(|process| process.node().status().commit) else {
            return self.bus.after(500, SimEvent::StartOldDisk(id));
        };
        let others = self.masters.values_mut().filter(|master| master.id != id);
        let mut last_indexes =
            others.map(|master| master.process.as_mut().map(|process| process.node().status().last_index));
        if !last_indexes.all(|last| last.is_some_and(|last| last >= commit)) {
            return self.bus.after(500, SimEvent::StartOldDisk(id));
        }
        self.membership_faults.old_disk = Some(OldDisk { id, returned: true });
        if let Some(master) = self.masters.get_mut(&id) {
            master.start(&mut self.bus);
        }
    }

    /// Allows other faults again when the master with the old disk has caught up.
    pub fn check_old_disk(&mut self) {
        let Some(OldDisk { id, returned: true }) = self.membership_faults.old_disk else { return };
        let commit = self.leader().map(|process| process.node().status().commit);
        let applied = self
            .masters
            .get_mut(&id)
            .and_then(|master| Some(master.process.as_mut()?.node().status().applied));
        if commit.is_some() && applied >= commit {
            self.membership_faults.old_disk = None;
        }
    }
}
