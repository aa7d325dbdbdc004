//! I66: in an array with batches, an index counts as succeeded or failed only if it has, and runs again only for a retry or if the
//! progress of its task was lost.
//!
//! Simulated containers run no commands, so these histories play the tasks against one state.

use std::collections::BTreeSet;

use serde_json::json;
use spec::job::batch::NEXT_INDEXES;
use spec::wire::{TaskReport, TaskState};
use state::testing::cluster::{TestState, info_with_disk};
use state::testing::fixture::job;
use state::{Command, JobCommand, Outcome, RunPlacement, RunRequest};

const INDEXES: u32 = 40;
const STEPS_MAX: usize = 1_000;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = TestState::new(0);
    cluster.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    let array = json!({"indexes": format!("0-{}", INDEXES - 1), "maxParallel": 3, "batch": rng.u32(2..12)});
    let job = job(
        "sweep",
        json!({"array": array}),
        json!({"cpus": 0.01, "restart": {"policy": "ON_FAILURE", "attempts": 1}}),
    );
    let start = JobCommand::StartWith(RunRequest::of(job.id.clone()));
    cluster.run(Command::Job(JobCommand::Create { job }));
    let Outcome::RunStarted { id } = cluster.run(Command::Job(start)) else {
        return Err("no run starts".to_owned());
    };
    let broken: BTreeSet<u32> = (0..INDEXES).filter(|_| rng.u32(..10) == 0).collect();
    let mut reported = [0; INDEXES as usize];
    let mut used_ids = BTreeSet::new();
    for _ in 0..STEPS_MAX {
        if !cluster.state.runs.contains_key(&id) {
            crate::replay::check(state::State::default(), &mut cluster)?;
            let array =
                cluster.state.run_info(&id).and_then(|info| info.array.clone()).ok_or("the run is gone")?;
            let expected = (0..INDEXES).map(|index| 1 + u32::from(broken.contains(&index)));
            let is_right = expected.eq(reported) && array.failed.iter().eq(broken.iter().copied());
            return is_right
                .then_some(())
                .ok_or(format!("{broken:?} fail, the attempts are {reported:?}, and the end is {array:?}"));
        }
        cluster.advance(500);
        let placement =
            RunPlacement { run: id.clone(), agent: cluster.agent(0), host_ports: vec![], devices: vec![] };
        cluster.run(Command::Job(JobCommand::Place(vec![placement; rng.usize(1..4)])));
        let Some(task) = rng.choice(cluster.state.tasks_of_run(&id).cloned().collect::<Vec<_>>()) else {
            continue;
        };
        if !used_ids.insert(task.id.clone()) {
            return Err(format!("a second task has the id {}", task.id));
        }
        let env = json!(task.app.env);
        let words =
            ["GANTRY_INDEX", NEXT_INDEXES].map(|name| env[name].as_str().unwrap_or_default()).join(" ");
        let indexes: Vec<u32> = words.split(' ').filter_map(|word| word.parse().ok()).collect();
        if indexes.len() > 1 && rng.u32(..5) == 0 {
            cluster.report_state(&task.id, if rng.bool() { TaskState::Gone } else { TaskState::Failed });
            continue;
        }
        let in_time = &indexes[..rng.usize(1..=indexes.len())];
        let failure = in_time.iter().position(|index| broken.contains(index));
        let passed = failure.unwrap_or(in_time.len() - 1);
        indexes[..=passed].iter().for_each(|index| reported[*index as usize] += 1);
        let state = failure.map_or(TaskState::Finished, |_| TaskState::Failed);
        cluster.report(TaskReport { passed: Some(passed as u16), ..cluster.task_report(&task.id, 1, state) });
    }
    Err("the run does not end".to_owned())
}
