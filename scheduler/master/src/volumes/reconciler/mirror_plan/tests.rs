//! Tests of when the leader fails over, and of the last snapshot after a stop.

use std::time::Duration;

use base::ids::TaskId;
use serde_json::json;
use spec::wire::{AgentInfo, MachineConditions, TaskState};
use state::agent_condition::{AgentCondition, AgentConditions};
use state::testing::cluster::{TestState, info_with_disk, resident};
use state::{Command, MirrorSnapshot};

use super::*;

/// Returns a database with `failover` on the first of three agents, whose mirror has just had a snapshot.
fn mirrored() -> (TestState, TaskId) {
    let mut test = TestState::new(0);
    for _ in 0..3 {
        let info = AgentInfo { version: "simulated".into(), ..info_with_disk() };
        test.run(Command::RegisterAgent { id: None, info });
    }
    let app = App { failover: Some(Default::default()), ..resident(json!({"instances": 1})) };
    let task = test.run_app(app).remove(0);
    let assign = plan(&test, None, 1000).commands.remove(0);
    test.run(Command::Volume(assign));
    let (volume, job) = plan(&test, None, 1000).jobs.pop_first().unwrap();
    let snapshot =
        MirrorSnapshot { copy: job.target, taken_at: test.state.now, sent_bytes: 0, pause_millis: 0 };
    let step = VolumeStep::Mirror(MirrorStep::Record(vec![volume.clone()], snapshot));
    test.run(Command::Volume(VolumeCommand { volume, id: 0, step }));
    (test, task)
}

/// `disk` is an agent whose disk cannot be written, and whether that is dead.
fn plan(test: &TestState, disk: Option<(&AgentId, bool)>, uptime_seconds: u64) -> MirrorWork {
    let conditions = AgentConditions::from_iter(disk.map(|(agent, is_disk_dead)| {
        let machine =
            MachineConditions { is_disk_silent: true, is_disk_dead, ..MachineConditions::default() };
        (agent.clone(), Arc::new(AgentCondition { machine, ..AgentCondition::default() }))
    }));
    let agents = ObservedConditions::new(Arc::new(conditions), Duration::from_secs(uptime_seconds));
    due(&test.state, &agents, Timestamp::from_millis(test.at), test.state.index)
}

fn fails_over(work: &MirrorWork) -> bool {
    work.commands.iter().any(|command| matches!(command.step, VolumeStep::Mirror(MirrorStep::FailOver(_))))
}

#[test]
fn a_dead_disk_causes_a_failover_or_a_new_mirror_and_a_full_one_neither() {
    let (test, _) = mirrored();
    let (source, mirror) = (test.agent(0), plan(&test, None, 1000).jobs.pop_first().unwrap().1.target.agent);
    assert!(fails_over(&plan(&test, Some((&source, true)), 1000)));
    let step = plan(&test, Some((&mirror, true)), 1000).commands.remove(0).step;
    assert!(matches!(step, VolumeStep::Mirror(MirrorStep::Assign(copy)) if copy.agent != mirror));
    for agent in [source, mirror] {
        assert_eq!(plan(&test, Some((&agent, false)), 1000).commands, []);
    }
}

#[test]
fn after_a_cold_start_the_leader_waits_for_the_source_while_the_mirror_stays_young_enough() {
    for (age, uptime, is_due) in
        [(60, 1000, true), (60, 90, true), (150, 60, false), (270, 180, true), (290, 100, true)]
    {
        let (mut test, task) = mirrored();
        test.run(Command::MarkAgentLost { id: test.agent(0) });
        test.run(Command::ExpireLeases { tasks: vec![task] });
        test.advance(age * 1000);
        assert_eq!(fails_over(&plan(&test, None, uptime)), is_due, "{age} s old, {uptime} s after the start");
    }
}

#[test]
fn volumes_are_at_rest_after_an_orderly_stop_and_not_after_a_crash() {
    let (mut test, task) = mirrored();
    test.report_state(&task, TaskState::Failed);
    assert!(plan(&test, None, 1000).at_rest.is_empty());
    let suspended = App { failover: Some(Default::default()), ..resident(json!({"instances": 0})) };
    test.deploy(vec![suspended]);
    assert_eq!(plan(&test, None, 1000).at_rest.len(), 1);
}
