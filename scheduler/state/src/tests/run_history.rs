//! Tests of the short records of runs: what they keep, who sees them, and their bounds.

use base::ids::{GroupId, RunId};
use spec::wire::TotalUse;

use super::*;
use crate::limits::{RUN_RECORD_DAYS, RUN_RECORDS_MAX};
use crate::testing::fixture::job;
use crate::testing::runs::job_id;

const USED: TotalUse = TotalUse { peak_bytes: 5 << 20, cpu_millis: 1_500 };

/// Runs a job once, and removes it.
pub(super) fn run_once(test: &mut TestState, id: &str) -> RunId {
    let fields = json!({"description": "sweep", "labels": {"GANTRY_RECORDED": "kept", "OTHER": "dropped"}});
    test.run_job(JobCommand::Create { job: job(id, fields, json!({"cpus": 0.01})) });
    let run = test.start(id);
    let agent =
        test.state.agents.values().rfind(|agent| agent.info.version.as_str() >= "0.3").unwrap().id.clone();
    test.run_job(JobCommand::Place(vec![RunPlacement {
        run: run.clone(),
        agent,
        host_ports: vec![],
        devices: vec![],
    }]));
    let task = test.state.tasks_of_run(&run).next().unwrap().id.clone();
    test.report(TaskReport { used: Some(USED.into()), ..test.task_report(&task, 9, TaskState::Finished) });
    test.run_job(JobCommand::Remove { job: job_id(id), stops_runs: false });
    run
}

#[test]
fn a_record_outlives_its_job_and_is_seen_only_in_its_group() {
    let mut test = TestState::with_jobs([]);
    let run = run_once(&mut test, "lab.sweep");
    let state = State::restore(test.state.snapshot()).unwrap();
    assert_eq!(state.history, test.state.history);

    let record = state.history.find(&run).unwrap();
    assert_eq!((&*record.description, &*record.label, record.run.info.used), ("sweep", "kept", Some(USED)));
    for (group, is_seen) in [("/lab", true), ("/shop", false)] {
        let visible = state.visible_in(&GroupId::parse(group).unwrap());
        assert_eq!(visible.past_run(&run).is_some(), is_seen);
        assert_eq!(visible.history.since(Timestamp::default()).count(), usize::from(is_seen));
    }
}

#[test]
fn records_go_after_a_month_but_never_all_at_once() {
    let mut test = TestState::with_jobs([]);
    let old = Vec::from_iter((0..5).map(|_| run_once(&mut test, "old")));
    let mut left_after = |days: u64| {
        test.advance(days * 86_400_000);
        run_once(&mut test, "new");
        old.iter().filter(|run| test.state.history.find(run).is_some()).count()
    };
    assert_eq!([left_after(RUN_RECORD_DAYS - 1), left_after(2), left_after(0), left_after(0)], [5, 3, 1, 0]);
}

#[test]
fn a_full_history_stays_as_large_as_it_is_and_drops_the_records_of_the_busiest_group() {
    let mut test = TestState::with_jobs([]);
    let (quiet, busy) = (run_once(&mut test, "lab.train"), run_once(&mut test, "farm.render"));
    let record = test.state.history.find(&busy).unwrap();
    for _ in 0..RUN_RECORDS_MAX + 10 {
        test.state.record_run(&record);
    }
    assert_eq!(test.state.history.count(), RUN_RECORDS_MAX);
    assert!(test.state.history.find(&quiet).is_some());
}

#[test]
fn nothing_is_recorded_beside_a_master_of_0_6() {
    let mut test = TestState::with_jobs([]);
    test.add_master(Some("0.6.0+level.18"));
    run_once(&mut test, "lab.sweep");
    assert_eq!(test.state.history.count(), 0);
}

#[test]
fn the_record_of_an_ended_run_is_found_among_gaps_and_others_of_the_same_instant() {
    let mut test = TestState::with_jobs([]);
    let mut records = Vec::new();
    for number in 0..40 {
        test.advance(if number % 3 == 0 { 1_000 } else { 0 });
        let run = run_once(&mut test, &format!("job-{number}"));
        records.push(test.state.history.find(&run).unwrap());
    }

    let is_kept = |number: usize| number % 7 < 4;
    let mut history = RunHistory::default();
    for (number, record) in records.iter().enumerate().filter(|(number, _)| is_kept(*number)) {
        history.put(number as u64, record);
    }
    for (number, record) in records.iter().enumerate() {
        assert_eq!(history.record_of(&record.run).as_ref(), is_kept(number).then_some(record), "{number}");
    }
}
