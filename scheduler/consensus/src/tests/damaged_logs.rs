//! Elections with members whose logs have lost their last records.

use super::group::TestGroup;

/// Longer than any election takes.
const PATIENCE_TICKS: usize = 200;

/// A group in which a bare majority has acknowledged an entry, and all members have crashed.
struct Crashed {
    group: TestGroup,
    leader: u64,
    /// The followers that have the entry, and those that were off.
    followers: Vec<u64>,
    absent: Vec<u64>,
}

fn crashed_after_a_write(voters: u64, seed: u64) -> Crashed {
    let (mut group, leader) = TestGroup::with_leader(voters, seed);
    let mut followers: Vec<u64> = (1..=voters).filter(|id| *id != leader).collect();
    let absent = followers.split_off(voters as usize / 2);
    absent.iter().for_each(|id| group.crash(*id));
    let ticket = group.propose(leader, &["acknowledged"]);
    group.deliver_all();
    assert!(group.answers[&ticket].is_ok());
    (1..=voters).for_each(|id| group.crash(id));
    Crashed { group, leader, followers, absent }
}

fn assert_no_leader(group: &mut TestGroup) {
    group.run(PATIENCE_TICKS);
    assert_eq!(group.leader(), None);
}

/// Checks that the members that run elect a leader, have the entry, and no doubt.
fn assert_recovers(group: &mut TestGroup) {
    group.elected();
    group.run(20);
    for (id, member) in group.members.iter().filter(|(_, member)| member.node.is_some()) {
        assert_eq!(group.texts(*id), ["acknowledged"], "member {id}");
        assert!(!member.disk.is_in_doubt(), "member {id}");
    }
}

#[test]
fn followers_with_a_damaged_record_wait_for_the_leader_that_has_it_also_after_a_restart() {
    for (voters, seed) in [(3, 1), (3, 2), (5, 3), (5, 4)] {
        let Crashed { mut group, leader, followers, absent } = crashed_after_a_write(voters, seed);
        followers.iter().for_each(|id| group.members[id].disk.damage_last_commits(1));
        for _ in 0..2 {
            followers.iter().chain(&absent).for_each(|id| group.start(*id));
            assert_no_leader(&mut group);
            followers.iter().chain(&absent).for_each(|id| group.crash(*id));
        }
        // The members that were off are not needed.
        followers.iter().chain([&leader]).for_each(|id| group.start(*id));
        assert_recovers(&mut group);
    }
}

#[test]
fn a_leader_with_a_damaged_record_waits_for_the_follower_that_has_it() {
    for seed in 0..4 {
        let Crashed { mut group, leader, followers, absent } = crashed_after_a_write(3, seed);
        group.members[&leader].disk.damage_last_commits(1);
        [leader, absent[0]].into_iter().for_each(|id| group.start(id));
        assert_no_leader(&mut group);
        group.start(followers[0]);
        assert_recovers(&mut group);
    }
}

#[test]
fn a_leader_in_doubt_does_not_vouch_for_its_follower() {
    let Crashed { mut group, leader, followers, absent } = crashed_after_a_write(5, 1);
    [leader, followers[0]].iter().for_each(|id| group.members[id].disk.damage_last_commits(1));
    [leader, followers[0], absent[0], absent[1]].into_iter().for_each(|id| group.start(id));
    assert_no_leader(&mut group);
    group.start(followers[1]);
    assert_recovers(&mut group);
}

#[test]
fn a_member_that_has_lost_a_whole_term_does_not_elect_the_leader_before_it() {
    let (mut group, former) = TestGroup::with_leader(3, 1);
    group.crash(former);
    let follower_commits: Vec<u64> = group.members.values().map(|member| member.disk.commits()).collect();
    let leader = group.elected();
    let follower = (1..=3).find(|id| ![former, leader].contains(id)).unwrap();
    group.propose(leader, &["acknowledged"]);
    group.deliver_all();
    [leader, follower].into_iter().for_each(|id| group.crash(id));
    let disk = &group.members[&follower].disk;
    disk.damage_last_commits((disk.commits() - follower_commits[follower as usize - 1]) as usize);
    [former, follower].into_iter().for_each(|id| group.start(id));
    assert_no_leader(&mut group);
    group.start(leader);
    assert_recovers(&mut group);
}

#[test]
fn a_group_returns_when_the_writes_of_all_its_members_are_torn() {
    for (voters, seed) in [(1, 1), (2, 2), (3, 3), (3, 4), (5, 5)] {
        let Crashed { mut group, .. } = crashed_after_a_write(voters, seed);
        group.members.values().for_each(|member| member.disk.tear());
        (1..=voters).for_each(|id| group.start(id));
        assert_recovers(&mut group);
    }
}

#[test]
fn an_idle_leader_ends_the_doubt_of_a_follower() {
    for lost_commits in 0..3 {
        let (mut group, leader) = TestGroup::with_leader(3, 1);
        group.propose(leader, &["acknowledged"]);
        group.run(50);
        let follower = leader % 3 + 1;
        group.crash(follower);
        group.members[&follower].disk.tear();
        group.members[&follower].disk.damage_last_commits(lost_commits);
        group.start(follower);
        assert_recovers(&mut group);
    }
}
