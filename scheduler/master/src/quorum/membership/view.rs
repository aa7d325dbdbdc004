//! What decisions about masters are based on: names from the state, ids and progress from the group, and
//! addresses that masters announced. Also makes the list of masters for clients. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::ids::MasterId;
use consensus::{CommitStats, LoopStats, MemberProgress, RaftStatus};
use diagnosis::measured::master_status::{self, LogStats, MasterRole, MasterStatus};
use state::{MasterEntry, MasterInfo, State};
use system::disk_space::DiskSpace;

/// The masters at one moment, as this master sees them.
#[derive(Clone, Copy)]
pub struct MembershipView<'a> {
    /// The id of this master.
    pub own_id: u64,
    /// Name and addresses of this master.
    pub info: &'a MasterInfo,
    /// The state, with the names and addresses of all masters.
    pub state: &'a State,
    /// The members of the group, and the progress of each.
    pub status: &'a RaftStatus,
    /// Names and addresses that masters announced on their connections.
    pub heard: &'a BTreeMap<u64, MasterInfo>,
    /// The masters at whose address a master of another cluster answers.
    pub of_other_cluster: &'a BTreeSet<u64>,
    /// The space that the disks of the masters have left, as far as it is known.
    pub disks: &'a BTreeMap<MasterId, DiskSpace>,
    /// How long the disks of the masters take for a commit, as far as it is known.
    pub commit_times: &'a BTreeMap<MasterId, Duration>,
}

impl<'a> MembershipView<'a> {
    /// Whether a master takes part in the group, also while a joint configuration is being left.
    pub fn is_member(&self, id: u64) -> bool {
        let members = &self.status.members;
        self.is_voter(id) || members.learners.contains(&id)
    }

    /// Whether a master votes, also while a joint configuration is being left.
    pub(super) fn is_voter(&self, id: u64) -> bool {
        let members = &self.status.members;
        members.voters.contains(&id) || members.outgoing.contains(&id)
    }

    /// Returns the leader's view of a member's log.
    pub(super) fn progress(&self, id: u64) -> Option<&'a MemberProgress> {
        self.status.progress.iter().find(|member| member.id == id)
    }

    /// Whether the leader has heard from a master lately. This master itself always counts.
    pub(super) fn is_active(&self, id: u64) -> bool {
        id == self.own_id || self.progress(id).is_some_and(|member| member.active)
    }

    /// Whether a master has reported how long its log is.
    pub(super) fn is_known(&self, id: u64) -> bool {
        self.is_active(id) || self.progress(id).is_some_and(|member| member.matched > 0)
    }

    /// Returns what is left on the disk of a master if it is so little that the master should not lead.
    pub(super) fn full_disk(&self, id: u64) -> Option<&'a DiskSpace> {
        self.disks.get(&MasterId(id)).filter(|disk| master_status::is_full(disk))
    }

    /// Returns how long the disk of a master takes for a commit, if that is known.
    pub(super) fn commit_time(&self, id: u64) -> Option<Duration> {
        self.commit_times.get(&MasterId(id)).copied()
    }

    /// Returns the last log entry that another master is known to have.
    pub(super) fn matched(&self, id: u64) -> u64 {
        self.progress(id).map_or(0, |member| member.matched)
    }

    /// Returns how many log entries a master lacks.
    pub(super) fn behind(&self, id: u64) -> u64 {
        if id == self.own_id { 0 } else { self.status.commit.saturating_sub(self.matched(id)) }
    }

    /// Returns the state's record of a master.
    pub(super) fn entry(&self, id: u64) -> Option<&'a MasterEntry> {
        self.state.masters.get(&MasterId(id)).map(|entry| &**entry)
    }

    /// Returns the name of a master for people.
    pub(super) fn name(&self, id: u64) -> String {
        self.state.master_name(id)
    }

    /// Whether a majority of these voters can be reached.
    pub(super) fn has_majority(&self, voters: &[u64]) -> bool {
        2 * voters.iter().filter(|id| self.is_active(**id)).count() > voters.len()
    }
}

/// Lists every master that the state or the group knows, by id.
pub(super) fn list_masters(view: &MembershipView<'_>) -> Vec<MasterStatus> {
    let members = &view.status.members;
    let mut all: BTreeSet<u64> = view.state.masters.keys().map(|id| id.0).collect();
    all.extend(members.voters.iter().chain(&members.outgoing).chain(&members.learners));
    all.into_iter().map(|id| status(view, id)).collect()
}

fn status(view: &MembershipView<'_>, id: u64) -> MasterStatus {
    let role = match () {
        () if view.status.members.voters.contains(&id) => MasterRole::Voter,
        () if view.status.members.learners.contains(&id) => MasterRole::Learner,
        () => MasterRole::Outside,
    };
    let leads = view.status.leading;
    // A member that has confirmed no entry in this term may lack any number of them. A member that joins lacks all entries, but
    // after a recovery their indexes begin far above 0.
    let is_known = id == view.own_id || view.matched(id) > 0;
    MasterStatus {
        id: MasterId(id),
        info: view.entry(id).map(|entry| entry.info.clone()),
        role,
        leader: view.status.leader == Some(id),
        reachable: leads.then(|| view.is_active(id)),
        is_of_other_cluster: leads && !view.is_active(id) && view.of_other_cluster.contains(&id),
        cannot_proxy: false,
        clock_offset_millis: None,
        behind: (leads && role != MasterRole::Outside && is_known).then(|| view.behind(id)),
        disk: view.disks.get(&MasterId(id)).copied(),
        commit_time: view.commit_time(id),
        log_stats: (id == view.own_id).then(|| log_stats(view.status)),
    }
}

fn log_stats(status: &RaftStatus) -> LogStats {
    let CommitStats { count: commits, time: commit_time } = status.commit_stats;
    let LoopStats { snapshots, longest_snapshot_step, longest_during_snapshot, longest } = status.loop_stats;
    LogStats { commits, commit_time, snapshots, longest_snapshot_step, longest_during_snapshot, longest }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::membership::fixture::{COMMIT, MembershipFixture};

    /// Id, role, whether it leads, whether it can be reached, and how many entries it lacks.
    type MasterRow = (u64, MasterRole, bool, Option<bool>, Option<u64>);

    fn seen(group: &MembershipFixture) -> Vec<MasterRow> {
        let row =
            |master: MasterStatus| (master.id.0, master.role, master.leader, master.reachable, master.behind);
        group.view(list_masters).into_iter().map(row).collect()
    }

    #[test]
    fn only_the_leader_knows_how_the_others_are() {
        use MasterRole::{Learner, Outside, Voter};
        let mut group = MembershipFixture::new(&[1, 2], &[3, 4]).away(&[3]).matched(2, COMMIT - 7);
        group.status.members.learners.retain(|id| *id != 4);
        assert_eq!(
            seen(&group),
            [
                (1, Voter, true, Some(true), Some(0)),
                (2, Voter, false, Some(true), Some(7)),
                (3, Learner, false, Some(false), None),
                (4, Outside, false, Some(true), None),
            ]
        );
        (group.status.leading, group.status.leader) = (false, Some(2));
        assert_eq!(seen(&group)[1], (2, Voter, true, None, None));
    }

    /// So it is for a moment after each election, and when a master joins.
    #[test]
    fn a_member_that_has_confirmed_no_entry_is_not_said_to_lack_the_whole_log() {
        let group = MembershipFixture::new(&[1, 2], &[3]).matched(2, 0).matched(3, 0);
        let behind: Vec<_> = group.view(list_masters).into_iter().map(|master| master.behind).collect();
        assert_eq!(behind, [Some(0), None, None]);
    }

    #[test]
    fn the_leader_names_an_unreachable_master_that_has_begun_another_cluster() {
        let mut group = MembershipFixture::new(&[1, 2, 3], &[]).away(&[2]);
        group.of_other_cluster = [2, 3].into();
        let named = |group: &MembershipFixture| -> Vec<bool> {
            group.view(list_masters).iter().map(|master| master.is_of_other_cluster).collect()
        };
        assert_eq!(named(&group), [false, true, false]);
        group.status.leading = false;
        assert_eq!(named(&group), [false; 3]);
    }

    #[test]
    fn a_member_without_a_name_is_listed() {
        let mut group = MembershipFixture::new(&[1, 2], &[]);
        group.state.masters.remove(&MasterId(2));
        assert_eq!(group.view(list_masters)[1].info, None);
    }
}
