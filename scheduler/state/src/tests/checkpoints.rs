//! Tests of which checkpoint an attempt gets, and of runs that take over those of another.

use base::ids::{GroupId, RunId};
use spec::policy::Policy;

use super::*;
use crate::testing::fixture::job;
use crate::testing::runs::{job_id, newer_info, saved_tree};

fn begin(test: &mut TestState) -> RunId {
    let info = AgentInfo { hostname: "trainer".to_owned(), version: "0.6.0".to_owned(), ..newer_info() };
    test.run(Command::RegisterAgent { id: None, info });
    let run = json!({"restart": {"policy": "ON_FAILURE"}, "maxLaunchDelay": 1});
    test.run_job(JobCommand::Create { job: job("night", json!({"checkpoint": {"path": "out"}}), run) });
    test.start("night")
}

/// Runs an attempt that saves trees with these numbers, and exits. Returns the number of the one that it got.
fn attempt(test: &mut TestState, run: &RunId, saves: &[u8], code: i32) -> Option<u8> {
    test.advance(2_000);
    let agent = test.state.agents.values().find(|agent| agent.info.hostname == "trainer").unwrap().id.clone();
    let placement =
        RunPlacement { run: run.clone(), agent: agent.clone(), host_ports: vec![], devices: vec![] };
    test.run_job(JobCommand::Place(vec![placement]));
    let task = test.state.tasks_of_run(run).next().unwrap().id.clone();
    let got = test.state.checkpoint_for(&task).map(|tree| tree.0[0]);
    for number in saves {
        test.advance(1);
        let save = SaveTree {
            is_doubtful: saves.len() == 1,
            bytes: 1 << 20,
            ..saved_tree(&task, agent.clone(), *number, true)
        };
        assert_eq!(test.run(Command::Store(StoreCommand::Save(save.into()))), Outcome::Done);
    }
    let report = test.task_report(&task, 9, if code == 0 { TaskState::Finished } else { TaskState::Failed });
    test.report(TaskReport {
        exit: Some(spec::wire::TaskExit { code: Some(code), out_of_memory: false }),
        ..report
    });
    got
}

fn resume(test: &mut TestState, choice: CheckpointChoice) -> Option<RunId> {
    match test.run_job(RunRequest { resumes: Some(choice), ..RunRequest::of(job_id("night")) }.into()) {
        Outcome::RunStarted { id } => Some(id),
        _ => None,
    }
}

fn set_policy(test: &mut TestState, group: &str, policy: Policy) {
    let (group, policy) =
        (GroupId::parse(group).unwrap(), Some(GroupPolicy { policy, ..GroupPolicy::default() }));
    test.run(Command::Access(AccessCommand::SetPolicy { group, policy }));
}

/// Leaves a resumed run with two checkpoints, another that waits for it, and Slurm's names in a policy.
pub(super) fn use_resumption(test: &mut TestState) {
    let first = begin(test);
    attempt(test, &first, &[201, 202], 1);
    assert_eq!(resume(test, CheckpointChoice::Latest), None, "it is still active");
    test.run_job(JobCommand::Stop { run: first, reason: StopReason::TooLong });
    let second = resume(test, CheckpointChoice::Previous).unwrap();
    assert_eq!(attempt(test, &second, &[203], 1), Some(201));
    let runs = vec![(second, RunCondition { milestone: RunMilestone::Success, index: None })];
    test.run_job(
        RunRequest { awaits: AwaitedRuns { runs, needs_one: true }, ..RunRequest::of(job_id("night")) }
            .into(),
    );
    let [partitions, qos] = ["all=*", "high=1"].map(|entry| Some(vec![entry.to_owned()]));
    set_policy(test, "/site", Policy { partitions, qos, ..Policy::default() });
}

#[test]
fn two_failures_without_a_save_lead_to_the_previous_checkpoint_and_one_more_back() {
    let mut test = TestState::new(0);
    let run = begin(&mut test);
    let saves: [&[u8]; 10] = [&[1], &[], &[], &[], &[2, 3], &[4], &[], &[], &[], &[]];
    let got = saves.map(|saves| attempt(&mut test, &run, saves, 1).unwrap_or(0));
    assert_eq!(got, [0, 1, 1, 0, 1, 3, 4, 4, 2, 4]);
    let announced = test.state.runs[&run].info.attempts.iter().filter(|it| it.message.contains("goes back"));
    assert_eq!(Vec::from_iter(announced.map(|attempt| attempt.number)), [3, 8]);
}

#[test]
fn a_last_checkpoint_is_a_result_which_blocks_no_live_one() {
    let mut test = TestState::new(0);
    let first = begin(&mut test);
    set_policy(&mut test, "/", Policy { max_results: Some(1), ..Policy::default() });
    attempt(&mut test, &first, &[1, 2, 3], 0);
    assert!(test.state.saved_space(&first.job).check(1, None).is_err());
    let second = test.start("night");
    assert_eq!(attempt(&mut test, &second, &[4, 5], 0), None);
    let third = resume(&mut test, CheckpointChoice::Latest).unwrap();
    assert_eq!(attempt(&mut test, &third, &[], 0), Some(5));
}

#[test]
fn results_that_pass_from_attempt_to_attempt_count_once() {
    let mut test = TestState::new(0);
    let run = begin(&mut test);
    set_policy(&mut test, "/", Policy { max_results: Some(1), ..Policy::default() });
    for number in 1..4 {
        let task = test.state.runs[&run].info.task_id(0, number.into());
        let save = SaveTree { bytes: 1 << 20, ..saved_tree(&task, test.agent(0), number, false) };
        assert_eq!(test.run(Command::Store(StoreCommand::Save(save.into()))), Outcome::Done);
    }
    assert_eq!(test.state.saved_of_run(&run).len(), 3, "each has the log of its attempt");
}
