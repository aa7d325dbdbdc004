//! Tests of quotas: what groups hold, and what a maximum keeps from being placed.

use base::ids::{GroupId, Owner};
use spec::quota::Quota;

use super::*;
use crate::testing::fixture::job;

fn group(path: &str) -> GroupId {
    GroupId::parse(path).unwrap()
}

impl TestState {
    pub(super) fn set_quota(&mut self, path: &str, document: Value) -> Outcome {
        let quota = (!document.is_null()).then(|| Quota::create(&document).unwrap());
        self.run(Command::Access(AccessCommand::SetQuota { group: group(path), quota }))
    }

    /// Checks the invariants, and that a snapshot has all of the state.
    pub(super) fn assert_sound(&self) {
        assert_eq!(broken_invariants(&self.state), [""; 0]);
        assert_eq!(State::restore(self.state.snapshot()).as_ref(), Ok(&self.state));
    }

    /// Returns the thousandths of CPUs that each share group holds.
    fn shares(&self) -> Vec<(&str, u64)> {
        self.state.shares().iter().map(|(group, held)| (group.as_str(), held.cpus_milli)).collect()
    }
}

#[test]
fn a_maximum_counts_a_stopping_task_until_it_has_ended() {
    let mut test = TestState::with_settled(1, vec![app("/shop/web", json!({"cpus": 1}))]);
    test.set_quota("/shop", json!({"maximum": {"cpus": 2}}));
    let tasks = test.place("/shop/web", 0, &[31_000, 31_001, 31_002]);
    assert_eq!(tasks.len(), 2);
    assert_eq!(test.events[2], Event::PlacementDropped { owner: id("/shop/web").into(), reason: None });
    test.run(Command::Decommission { tasks: tasks[..1].to_vec(), reason: KillReason::Requested });
    assert_eq!(test.place("/shop/web", 0, &[31_002]), tasks);
    test.report_state(&tasks[0], TaskState::Killed);
    assert_eq!(test.state.held_by(&group("/shop")).cpus_milli, 1_000);
    assert_eq!(test.place("/shop/web", 0, &[31_002]).len(), 2);
    test.assert_sound();
}

#[test]
fn a_lowered_maximum_stops_nothing_and_admits_nothing() {
    let (mut test, tasks) = TestState::with_running(app("/shop/web", json!({"cpus": 1})));
    let before = test.state.tasks.clone();
    assert_eq!(test.set_quota("/shop", json!({"maximum": {"cpus": 1}})), Outcome::Done);
    assert_eq!(test.events, [Event::QuotaChanged { group: group("/shop") }]);
    assert_eq!(test.state.tasks, before);
    test.report_state(&tasks[0], TaskState::Killed);
    assert_eq!(test.place("/shop/web", 0, &[31_010]).len(), 2);
    test.set_quota("/shop", Value::Null);
    assert_eq!(test.place("/shop/web", 0, &[31_010]).len(), 3);
    test.assert_sound();
}

#[test]
fn the_maxima_of_all_groups_around_a_run_apply() {
    let mut test = TestState::with_jobs([job("shop.eu.report", json!({}), json!({}))]);
    test.set_quota("/shop", json!({"maximum": {"cpus": 1.5}}));
    test.set_quota("/shop/eu", json!({"maximum": {"cpus": 8, "mem": 100}}));
    test.set_quota("/shop/e", json!({"maximum": {"cpus": 0}}));
    let [first, second] = [(); 2].map(|()| test.start("shop.eu.report"));
    test.place_run(&first);
    let owner = Owner::from(second.clone());
    let needed = Resources { cpus_milli: 1_000, ..Resources::default() };
    assert_eq!(test.state.group_at_maximum(&owner, &needed), Some(&group("/shop")));
    let placement = RunPlacement { run: second, agent: test.agent(0), host_ports: vec![], devices: vec![] };
    test.run_job(JobCommand::Place(vec![placement]));
    assert_eq!(test.events, [Event::PlacementDropped { owner, reason: None }]);
    test.assert_sound();
}

#[test]
fn a_run_with_roles_gets_no_place_unless_all_are_under_the_maximum() {
    let (mut test, run) = TestState::with_gang(json!({}));
    for (cpus, placed) in [(2, 0), (3, 3)] {
        test.set_quota("/", json!({"maximum": {"cpus": cpus}}));
        let places = test.places(&run);
        test.place_gang(&run, places);
        assert_eq!(test.state.tasks.len(), placed);
        assert_eq!(test.state.held_by(&GroupId::root()).cpus_milli, placed as u64 * 1_000);
    }
    test.assert_sound();
}

#[test]
fn a_task_counts_in_the_nearest_group_with_a_quota_or_else_in_its_top_level_group() {
    let mut test = TestState::with_jobs(
        ["shop.eu.report", "shop.europe.report"].map(|id| job(id, json!({}), json!({}))),
    );
    test.settle(vec![app("/top", json!({})), app("/shop/eu/web", json!({}))]);
    test.place("/top", 0, &[31_000]);
    test.place("/shop/eu/web", 0, &[31_001, 31_002]);
    for job in ["shop.eu.report", "shop.europe.report"] {
        let run = test.start(job);
        test.place_run(&run);
    }
    assert_eq!(test.shares(), [("/", 100), ("/shop", 2_200)]);
    test.set_quota("/shop/eu", json!({"guarantee": {"cpus": 1}}));
    test.set_quota("/", json!({"maximum": {"cpus": 9}}));
    assert_eq!(test.shares(), [("/", 100), ("/shop", 1_000), ("/shop/eu", 1_200)]);
    assert_eq!(test.state.held_by(&GroupId::root()).cpus_milli, 2_300);
    test.assert_sound();
    test.set_quota("/shop/eu", Value::Null);
    assert_eq!(test.shares(), [("/", 100), ("/shop", 2_200)]);
    test.assert_sound();
}

#[test]
fn the_capacity_is_that_of_the_agents_that_are_not_lost() {
    let mut test = TestState::new(2);
    let id = test.agent(0);
    for (command, cpus_milli) in [
        (Command::RegisterAgent { id: Some(id.clone()), info: info(4_000) }, 14_000),
        (Command::MarkAgentLost { id: id.clone() }, 10_000),
        (Command::RegisterAgent { id: Some(id), info: info(2_000) }, 12_000),
    ] {
        test.run(command);
        assert_eq!(test.state.capacity().cpus_milli, cpus_milli);
        test.assert_sound();
    }
}

#[test]
fn a_refused_change_of_a_quota_changes_nothing() {
    let mut test = TestState::new(0);
    let missing = Outcome::Refused(AccessRefusal::NoQuota(group("/shop")).into());
    assert_eq!(test.set_quota("/shop", Value::Null), missing);
    let of_root = test.set_quota("/", json!({"guarantee": {"cpus": 1}}));
    assert!(matches!(of_root, Outcome::Refused(RefusalReason::Invalid(_))), "{of_root:?}");
    let own = AccessCommand::SetQuota { group: group("/shop"), quota: Some(Quota::default()) };
    let by_member = test.requested("/shop", Command::Access(own));
    assert!(matches!(by_member, Outcome::Refused(_)), "{by_member:?}");
    assert!(test.state.quotas().is_empty());
}

#[test]
fn a_group_sees_the_quotas_in_it_and_around_it() {
    let (mut test, _) = TestState::with_running(app("/lab/web", json!({})));
    for path in ["/lab", "/shop", "/shop/eu", "/shop/us"] {
        test.set_quota(path, json!({"maximum": {"cpus": 1}}));
    }
    let visible = test.state.visible_in(&group("/shop/eu"));
    assert_eq!(visible.quotas().keys().collect::<Vec<_>>(), [&group("/shop"), &group("/shop/eu")]);
    assert!(visible.shares().is_empty());
    assert_eq!(visible.capacity(), test.state.capacity());
}
