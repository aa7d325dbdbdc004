//! Membership of the simulated masters: joining, leaving and leadership transfer. It replaces
//! `membership::service`; what is to be done (`membership::plan` and `membership::steps`) and what is refused
//! (`membership::rules`) is decided by the product.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use base::ids::MasterId;
use master::quorum::membership::disk_health::SlowDiskTransfer;
use master::quorum::membership::plan::{self, MembershipAction};
use master::quorum::membership::steps::{self, JoinStep};
use master::quorum::membership::{MembershipView, rules};
use state::MasterInfo;
use uuid::Uuid;

use super::{CommandSource, MasterEvent, MasterProcess};
use crate::agent::address;
use crate::event_bus::{EventBus, SimEvent};
use crate::queue::Millis;

/// Interval of the membership check, as in `membership::service`.
pub(super) const CHECK_MILLIS: Millis = 200;
/// How long a removed leader asks its successor to remove it, as in `membership::service`.
const LEAVE_MILLIS: Millis = 10_000;

/// The request of a new master to join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// Join ticket. A repeated request with the same ticket gets the same member id.
    pub ticket: Uuid,
    /// Number in the master's name.
    pub name_number: u64,
}

/// The membership actions that a leader still has to carry out.
#[derive(Default)]
pub(super) struct MembershipWork {
    actions: VecDeque<MembershipAction>,
    busy: bool,
}

/// Returns the description that a master gives of itself.
pub fn info(id: u64, name_number: u64, version: &str) -> MasterInfo {
    MasterInfo {
        name: format!("m{name_number}"),
        http: format!("m{id}:8080"),
        rpc: address(id),
        dns: address(id),
        version: version.to_owned(),
    }
}

/// Returns the version that a master runs from the start of a run until it restarts. In every second run
/// it is the last release, so that the masters are upgraded one by one.
pub fn first_version(seed: u64) -> String {
    if seed.is_multiple_of(2) { MasterInfo::own_version() } else { "0.7.0+level.19".to_owned() }
}

impl MasterProcess {
    /// Measures a commit to the disk. The other masters hear of the result with the next message, instead of asking for it.
    pub(super) fn record_commit(&mut self, took: Duration, bus: &mut EventBus) {
        self.commit_latency.record(took, bus.elapsed());
        match self.commit_latency.mean(bus.elapsed()) {
            Some(mean) => bus.commit_times.insert(self.id, mean),
            None => bus.commit_times.remove(&self.id),
        };
        self.note_commit_time(self.id, bus);
    }

    fn note_commit_time(&mut self, id: u64, bus: &EventBus) {
        match bus.commit_times.get(&id) {
            Some(time) => self.commit_times.insert(MasterId(id), *time),
            None => self.commit_times.remove(&MasterId(id)),
        };
    }

    /// Takes note of another master's description, which peers send when they connect, and of what it says of its disk.
    pub(super) fn on_master_info(&mut self, id: u64, bus: &EventBus) {
        self.note_commit_time(id, bus);
        if let Some(info) = bus.infos.get(&id).filter(|info| self.other_masters.get(&id) != Some(info)) {
            self.other_masters.insert(id, info.clone());
        }
    }

    /// Calls `read` with the view on which membership decisions are based.
    pub fn view<T>(&self, read: impl FnOnce(&MembershipView<'_>) -> T) -> T {
        let (state, status) = (self.state(), self.node.status());
        read(&MembershipView {
            own_id: self.id,
            info: &self.info,
            state: &state,
            status: &status,
            heard: &self.other_masters,
            of_other_cluster: &BTreeSet::new(),
            disks: &BTreeMap::new(),
            commit_times: &self.commit_times,
        })
    }

    /// Plans membership actions and begins with the first, if this master leads.
    pub fn check_membership(&mut self, bus: &mut EventBus) {
        bus.after(CHECK_MILLIS, self.event(MasterEvent::CheckMembership));
        if self.leader_state.as_ref().is_none_or(|leader| leader.membership.busy) {
            return;
        }
        let mut tracker = std::mem::take(&mut self.membership_tracker);
        let actions = self.view(|view| plan::plan(view, &mut tracker, bus.elapsed()));
        self.membership_tracker = tracker;
        if let Some(leader) = &mut self.leader_state {
            leader.membership.actions = actions.into();
        }
        self.next_action(bus);
    }

    fn next_action(&mut self, bus: &mut EventBus) {
        let Some(leader) = &mut self.leader_state else { return };
        let (term, action) = (leader.term, leader.membership.actions.pop_front());
        leader.membership.busy = action.is_some();
        if let Some(action) = action {
            self.execute(CommandSource::Membership(term), action, bus);
        }
    }

    /// Begins an action; `asker` gets the outcome.
    fn execute(&mut self, asker: CommandSource, action: MembershipAction, bus: &mut EventBus) {
        match action {
            MembershipAction::Propose(command) => self.propose(asker, *command, bus),
            MembershipAction::ChangeMembers(change) => {
                bus.record(self.name(), format_args!("proposes {change:?}"));
                let ticket = self.new_raft_request(asker);
                self.node.change_members(ticket, change);
                self.wake(bus);
            }
            MembershipAction::TransferLeadership(SlowDiskTransfer { to, .. }) => {
                bus.stats.count_fault("disk too slow to lead");
                self.start_transfer(asker, to, bus);
            }
        }
    }

    pub(super) fn on_action_done(&mut self, term: u64, done: bool, bus: &mut EventBus) {
        let Some(leader) = self.leader_state.as_mut().filter(|leader| leader.term == term) else { return };
        if !done {
            leader.membership.actions.clear();
        }
        self.next_action(bus);
    }

    /// Takes the next step for a new master that asks to join.
    pub fn join(&mut self, request: JoinRequest, bus: &mut EventBus) {
        if !self.leadership.leading {
            return;
        }
        // The master sends its addresses when it connects to the others. Until then it has one that no other master has.
        let unused = u64::from(u16::MAX) - request.name_number;
        let info = info(unused, request.name_number, &MasterInfo::own_version());
        match self.view(|view| steps::join(view, &info, request.ticket)) {
            Ok(JoinStep::Take(action)) => self.execute(CommandSource::Join(request), action, bus),
            Ok(JoinStep::Joined(master)) => {
                let millis = bus.latency();
                bus.after(millis, SimEvent::Joined { request, master });
            }
            Err(_) => {}
        }
    }

    /// Takes the next step to remove a master. A leader that removes itself first transfers the leadership; its
    /// successor then removes it.
    pub fn remove_master(&mut self, id: u64, bus: &mut EventBus) {
        if !self.leadership.leading {
            return;
        }
        let Ok(Some(action)) = self.view(|view| steps::removal(view, id)) else { return };
        if id != self.id {
            return self.execute(CommandSource::Leave(id), action, bus);
        }
        if let Ok(Some(to)) = self.view(|view| rules::successor(view, None, &[])) {
            self.start_transfer(CommandSource::StepDown, to, bus);
        }
    }

    pub(super) fn on_stepped_down(&self, done: bool, bus: &mut EventBus) {
        if done {
            let (master, start, until) = (self.id, self.start_number, bus.now + LEAVE_MILLIS);
            bus.after(1, SimEvent::RequestRemoval { master, start, until });
        }
    }

    /// Transfers the leadership to another master.
    pub fn transfer_leadership(&mut self, bus: &mut EventBus) {
        if let Ok(Some(to)) = self.view(|view| rules::successor(view, None, &[])) {
            self.start_transfer(CommandSource::NoReply, to, bus);
        }
    }

    fn start_transfer(&mut self, asker: CommandSource, to: u64, bus: &mut EventBus) {
        bus.record(self.name(), format_args!("transfers leadership to m{to}"));
        let ticket = self.new_raft_request(asker);
        self.node.transfer_leadership(ticket, to);
        self.wake(bus);
    }
}
