//! Groups of masters for tests of the pure parts; master 1 leads and makes the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::ids::MasterId;
use consensus::{MemberProgress, RaftMembers, RaftStatus};
use state::testing::master_fixture::entry;
pub(crate) use state::testing::master_fixture::info;
use state::{MasterInfo, State};
use system::disk_space::DiskSpace;

use super::view::MembershipView;

/// Commit index of the group: all its members have these entries.
pub(super) const COMMIT: u64 = 100;

/// Returns name and addresses of a master that joins. No other one has its REST address.
pub(super) fn joiner(name: &str) -> MasterInfo {
    MasterInfo { http: format!("{name}:8080"), ..info(name) }
}

/// A group of masters as its leader sees it.
pub(super) struct MembershipFixture {
    pub(super) state: State,
    pub(super) status: RaftStatus,
    pub(super) heard: BTreeMap<u64, MasterInfo>,
    pub(super) of_other_cluster: BTreeSet<u64>,
    pub(super) disks: BTreeMap<MasterId, DiskSpace>,
    pub(super) commit_times: BTreeMap<MasterId, Duration>,
    pub(super) info: MasterInfo,
}

impl MembershipFixture {
    /// All masters can be reached and have the whole log; they are called `m1`, `m2`, ...
    pub(super) fn new(voters: &[u64], learners: &[u64]) -> Self {
        let all = || voters.iter().chain(learners).copied();
        let mut state = State { last_master: all().max().unwrap_or(0), ..State::default() };
        for id in all() {
            state.masters.insert(MasterId(id), Arc::new(entry(id, &format!("m{id}"))));
        }
        let members =
            RaftMembers { voters: voters.to_vec(), learners: learners.to_vec(), ..RaftMembers::default() };
        let progress = all().map(|id| MemberProgress { id, matched: COMMIT, active: true }).collect();
        let status = RaftStatus {
            leading: true,
            leader: Some(1),
            commit: COMMIT,
            members,
            progress,
            ..RaftStatus::default()
        };
        Self {
            state,
            status,
            heard: BTreeMap::new(),
            of_other_cluster: BTreeSet::new(),
            disks: BTreeMap::new(),
            commit_times: BTreeMap::new(),
            info: info("m1"),
        }
    }

    /// Makes these masters unreachable; progress that was set before is lost.
    pub(super) fn away(mut self, ids: &[u64]) -> Self {
        for member in self.status.progress.iter_mut().filter(|member| ids.contains(&member.id)) {
            (member.active, member.matched) = (false, 0);
        }
        self
    }

    /// Sets the last log entry that a master is known to have.
    pub(super) fn matched(mut self, id: u64, matched: u64) -> Self {
        self.status
            .progress
            .iter_mut()
            .filter(|member| member.id == id)
            .for_each(|member| member.matched = matched);
        self
    }

    /// Fills the disk of a master.
    pub(super) fn full(mut self, id: u64) -> Self {
        let space = DiskSpace { total_bytes: 400 << 20, ..DiskSpace::default() };
        self.disks.insert(MasterId(id), space);
        self
    }

    /// Sets how long the disks of these masters take for a commit, in milliseconds. Nothing is known of the others.
    pub(super) fn commit_millis(mut self, known: &[(u64, u64)]) -> Self {
        let time = |(id, millis): &(u64, u64)| (MasterId(*id), Duration::from_millis(*millis));
        self.commit_times = known.iter().map(time).collect();
        self
    }

    /// Gives a master the name of another one.
    pub(super) fn named(mut self, id: u64, name: &str) -> Self {
        self.state.masters.insert(MasterId(id), Arc::new(entry(id, name)));
        self
    }

    pub(super) fn view<T>(&self, decide: impl FnOnce(&MembershipView<'_>) -> T) -> T {
        let Self { state, status, heard, of_other_cluster, disks, commit_times, info } = self;
        decide(&MembershipView {
            own_id: 1,
            info,
            state,
            status,
            heard,
            of_other_cluster,
            disks,
            commit_times,
        })
    }
}
