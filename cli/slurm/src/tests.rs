//! Tests of the translation. The formats are compared with Slurm's in `tests/tests/slurm`.

use api::RunSummary;
use clap::Parser;
use serde_json::json;
use spec::job::Job;

use crate::Variables;
use crate::hosts::{compress, expand};
use crate::options::SubmitOptions;
use crate::reports::{LocalClock, Sacct};
use crate::rows::index_ranges;
use crate::site::{Site, satisfies};
use crate::step::{JobNode, lay_out, tasks_of};
use crate::submission::{SubmitOrigin, job_at, job_of};
use crate::values::duration;
use crate::values::{array, seconds};

fn submit(directives: &str, variables: &[(&str, &str)], arguments: &str) -> anyhow::Result<Job> {
    let script = format!("#!/bin/sh\n#SBATCH {directives}\ntrue\n#SBATCH --late");
    let variables: Variables =
        variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let options = SubmitOptions::of_script(&script, &variables, &shlex::split(arguments).unwrap())?;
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
    let wrong = "--hold|-N 2-1|-N 2 -a 1-2|--mem 1X|--gres mps:1|-t 1:2:3:4|--signal KILL|-x n[2-1]|hetjob|--|-J 'a|-a 0-100000|-c 0|-n 0";
    for directives in wrong.split('|') {
        assert!(submit(directives, &[], "").is_err(), "{directives}");
    }
    let all =
        submit("--begin=20:00 --typo 3 --hint=nomultithread --other=1", &[], "-H").unwrap_err().to_string();
    assert!(all.contains("support --typo, --other, --begin, --hold."), "{all}");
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
    assert_eq!(sacct("-o state -S now-3days"), ["COMPLETED", "TIMEOUT", "NODE_FAIL", "FAILED", "CANCELLED"]);
    assert_eq!(sacct("-o jobid,end -j 9 -S now-3days"), ["7_2|1970-01-02T01:00:00"]);
    assert!(sacct("-S now-2hours").is_empty());
}

/// Returns the machines, their number and CPUs, the priority and the notes of a job, or why it is rejected.
fn placed(policy: &serde_json::Value, directives: &str) -> String {
    let agent = |name, cpus, gpus, attributes| json!({"id": name, "hostname": name, "attributes": attributes, "capacity": {"cpus": cpus, "mem": 64_000, "gpus": gpus}});
    let agents = json!([
        agent("n1", 4, 0, json!({})),
        agent("n2", 4, 2, json!({"gpu": "a100"})),
        agent("n3", 8, 2, json!({"features": "ib,new"}))
    ]);
    let site = Site {
        policy: serde_json::from_value(policy.clone()).unwrap(),
        agents: serde_json::from_value(agents).unwrap(),
    };
    let (script, mut notes) = (format!("#!/bin/sh\n#SBATCH {directives}"), Vec::new());
    let options = SubmitOptions::of_script(&script, &Variables::new(), &[]).unwrap();
    let origin = SubmitOrigin { group: "/lab".into(), ..SubmitOrigin::default() };
    job_at(&site, &options, Some(script), &origin, "", &mut notes).map_or_else(
        |error| error.to_string(),
        |job| {
            assert!(job.id.as_str().starts_with("lab.") && spec::job::create(&json!(job)).is_ok());
            let hosts =
                job.run.placement.constraints.first().and_then(|it| it.value.as_deref()).unwrap_or("*");
            format!(
                "{hosts} {}x{} {} {}",
                job.instances().max(1),
                job.run.cpus,
                job.priority,
                notes.join("; ")
            )
        },
    )
}

#[test]
fn the_words_of_a_site_choose_machines_and_priorities() {
    let policy = json!({"partitions": ["small=n[1-2]", "fast=features:ib"], "qos": ["high=7"]});
    for (directives, expected) in [
        ("-p small -n 6 -q high", "n1|n2 2x3 7"),
        ("-p small,fast -n 6", "* 1x6 0"),
        ("--gres=gpu:v100:1 --gres=gpu:A100:2 --cpus-per-gpu=2", "n2 1x4"),
        ("-C (a100|ib)&new", "n3 1x1"),
        ("--gpus=a100:2 --gres=gpumem:20g --cpus-per-gpu=2", "n2 1x4"),
        ("--exclusive", "n1|n2 1x4"),
        ("-p fast -N 2", "fewer than 2 machines"),
        ("-p typo", "invalid partition typo: this cluster has small, fast"),
        ("-q typo", "invalid qos"),
        ("--gpus-per-task=v100:1", "no machine has v100"),
    ] {
        assert!(
            placed(&policy, directives).starts_with(expected),
            "{directives}: {}",
            placed(&policy, directives)
        );
    }
    assert_eq!(
        placed(&json!({}), "-p GPU_long -q high --mail-type=END --gres=tmpspace:9G"),
        "* 1x1 0 no partitions are defined, so GPU_long stands for all machines; without effect here: --mail-type, --qos=high, --gres=tmpspace:9G"
    );
}

#[test]
fn lists_of_machines_are_read_back_and_constraints_follow_their_parentheses() {
    fn expression(rng: &mut fastrand::Rng, depth: u8) -> (String, bool) {
        let choice = rng.bool();
        if depth == 0 || rng.bool() {
            return (choice.to_string(), choice);
        }
        let ((left, a), (right, b)) = (expression(rng, depth - 1), expression(rng, depth - 1));
        if choice { (format!("({left}|({right}))"), a || b) } else { (format!("{left}&({right})"), a && b) }
    }
    let mut rng = fastrand::Rng::with_seed(2);
    for _ in 0..2_000 {
        let name = |_| {
            format!("{}{:02$}", ["a", "10.0.0.", "b-"][rng.usize(..3)], rng.u8(8..12), rng.usize(..3))
                + ["", "", "x"][rng.usize(..3)]
        };
        let names = Vec::from_iter((0..8).map(name));
        assert_eq!(expand(&compress(names.iter().map(String::as_str))).unwrap(), names);
        let (text, value) = expression(&mut rng, 4);
        assert_eq!(satisfies(&text, &|word| word == "true").unwrap(), value, "{text}");
    }
    assert!(
        ["n[1-", "n[]", "n[0-4000000000]", "n[1-999][1-999]", "a|b"].iter().all(|list| expand(list).is_err())
    );
    assert!(["(a", "a)", "a&&b", "[a*2&b*2]"].iter().all(|text| satisfies(text, &|_| true).is_err()));
}

#[test]
fn steps_side_by_side_get_different_gpus_and_then_wait() {
    let nodes = ["a", "b"].map(|name| JobNode {
        name: name.into(),
        address: None,
        cpus: 8,
        gpus: vec![format!("{name}0"), format!("{name}1")],
    });
    let options =
        SubmitOptions::of_srun(&shlex::split("srun -n1 -K1 --wait=9 --gres gpu:1 train --wait").unwrap())
            .unwrap();
    let (job, mut taken, mut seen) = (Variables::new(), Vec::new(), Vec::new());
    while let Some(shares) = lay_out(&options, &job, &nodes, &taken).unwrap() {
        let task = tasks_of(&options, &job, &nodes, 0, &shares, None).unwrap().remove(0);
        assert_eq!(task.words, ["train", "--wait"]);
        seen.push(task.variables["CUDA_VISIBLE_DEVICES"].clone());
        taken.extend(shares);
    }
    assert_eq!(seen, ["a0", "a1", "b0", "b1"]);
}
