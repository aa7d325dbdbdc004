//! Tests of the translation. The formats are compared with Slurm's in `tests/tests/slurm`.

use api::RunSummary;
use clap::Parser;
use serde_json::json;
use spec::job::Job;

use crate::Variables;
use crate::options::SubmitOptions;
use crate::reports::{LocalClock, Sacct, duration};
use crate::rows::index_ranges;
use crate::submission::{SubmitOrigin, job_of};
use crate::values::{array, seconds};

fn submit(directives: &str, variables: &[(&str, &str)], arguments: &str) -> anyhow::Result<Job> {
    let script = format!("#!/bin/sh\n#SBATCH {directives}\ntrue\n#SBATCH --late");
    let variables: Variables =
        variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let options = SubmitOptions::of_script(&script, &variables, &shell_words::split(arguments)?)?;
    job_of(
        &options,
        Some(script),
        &SubmitOrigin { group: "/lab".into(), variables, ..SubmitOrigin::default() },
    )
}

#[test]
fn arguments_override_variables_which_override_directives() {
    let variables = [("SBATCH_TIMELIMIT", "2:01"), ("SBATCH_JOB_NAME", "b")];
    let directives = "-J a -t 1 --mem=4GB -c2 --gres gpu:2 -A x -N1 -n1 -x a.b,c --no-requeue";
    let job = submit(directives, &variables, "-J c --mem-per-cpu 3G --requeue job.sh -c 9").unwrap();
    assert_eq!(
        (job.run.cpus, job.run.mem, job.run.gpus, job.run.max_run_seconds),
        (2.0, 6144.0, 2, Some(180))
    );
    assert_eq!((job.description.as_deref(), job.run.restart.requeue_interrupted), (Some("c"), Some(true)));
    assert_eq!(spec::job::create(&json!(job)).unwrap(), job);
}

#[test]
fn an_option_that_is_not_honoured_is_rejected() {
    let wrong = "--exclusive|-d afterok:1|-N 2 -n 1|--mem=0|--mem 1X|--gres gpu:a100:1|-t 1:2:3:4|--signal KILL|-o %q|-o a%|-p other|\
                 -w a,b|-x n[1-2]|hetjob|--|-J 'a|-a 0-100000|-c 0";
    for directives in wrong.split('|') {
        assert!(submit(directives, &[], "").is_err(), "{directives}");
    }
    assert!(submit("", &[("SBATCH_EXCLUSIVE", "")], "").is_err());
    assert!(submit("", &[("LARGE", &"x".repeat(130_000))], "").is_err());
}

#[test]
fn the_token_and_the_variables_of_an_outer_job_stay_behind() {
    let variables = [
        ("CLUSTERCTL_TOKEN", "dropped"),
        ("SLURM_ARRAY_TASK_ID", "dropped"),
        ("A", "first"),
        ("B", "latter"),
    ];
    let found = |directives| {
        let job = json!(submit(directives, &variables, "").unwrap()).to_string();
        ["dropped", "first", "latter"].map(|value| job.contains(value))
    };
    assert_eq!(found(""), [false, true, true]);
    assert_eq!(found("--export B"), [false, false, true]);
    assert_eq!(found("--export ALL,B=other"), [false, true, false]);
}

#[test]
fn printed_times_and_ranges_are_read_back() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..2_000 {
        let time = rng.u32(..) >> rng.u32(..32);
        assert_eq!(seconds(&duration(Some(time.into()), rng.bool())), Some(time));
        let indexes: Vec<u32> = (0..30).filter(|index| *index == 9 || rng.bool()).collect();
        let read = array(&index_ranges(&indexes).join(",")).unwrap().all_indexes();
        assert!((0..read.count()).map(|position| read.at(position)).eq(indexes));
    }
    assert_eq!(["90", "1-2", "", "1-", "99999-0"].map(seconds), [Some(5400), Some(93_600), None, None, None]);
}

#[test]
fn each_index_of_a_stopped_array_has_its_own_state() {
    let at = "1970-01-02T00:00:00.000+0000";
    let task =
        |index, cause| json!({"instance": format!("index-{index}"), "completedAt": at, "cause": cause});
    let run = json!({"number": 7, "status": "STOPPED", "completedAt": at, "array": {"indexes": "0-8:2"},
        "tasks": [task(2, "TIMEOUT"), task(4, "MACHINE_LOST")],
        "indexRanges": [{"first": 2, "last": 6, "status": "FAILED"}, {"first": 8, "last": 8, "status": "PENDING"}]});
    let runs: [RunSummary; 1] = [serde_json::from_value(run).unwrap()];
    let clock = LocalClock { now: base::time::Timestamp::from_millis(3 * 86_400_000), offset_seconds: 3600 };
    let sacct = |options: &str| {
        Sacct::parse_from(format!("sacct -nP {options}").split(' ')).lines(&runs, clock).unwrap()
    };
    assert_eq!(sacct("-o state"), ["COMPLETED", "TIMEOUT", "NODE_FAIL", "FAILED", "CANCELLED"]);
    assert_eq!(sacct("-o jobid,end -j 9 -S now-3days"), ["7_2|1970-01-02T01:00:00"]);
    assert!(sacct("-S now-2hours").is_empty());
}
