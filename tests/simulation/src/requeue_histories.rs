//! I65: no number is given to two runs or indexes, a cancelled index never starts again, and a requeued one is neither lost nor failed.
//!
//! These histories run on one state, which is replaced by its snapshot now and then.

use std::collections::BTreeSet;

use serde_json::json;
use spec::wire::{TaskExit, TaskReport, TaskState};
use state::testing::cluster::TestState;
use state::testing::fixture::job;
use state::{Goal, JobCommand, RunOutcome, RunPlacement, State};

const INDEXES: u32 = 5;
const STEPS_MAX: usize = 5_000;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = TestState::with_jobs([]);
    let mut numbers = BTreeSet::new();
    for is_array in [true, false, true] {
        let mut fields = json!({"labels": {"GANTRY_NUMBERED": "true"}});
        if is_array {
            fields["array"] = json!({"indexes": format!("0-{}", INDEXES - 1), "maxParallel": 2});
        }
        let restart = json!({"policy": "NEVER", "requeueExitCode": 75, "requeueInterrupted": true});
        cluster.run_job(JobCommand::Create {
            job: job("sweep", fields, json!({"cpus": 0.01, "restart": restart})),
        });
        let run = cluster.start("sweep");
        if let Some(twice) = cluster.state.runs[&run].info.numbers().find(|number| !numbers.insert(*number)) {
            return Err(format!("the number {twice} is given again"));
        }
        let mut open: BTreeSet<u32> = (0..if is_array { INDEXES } else { 1 }).collect();
        let mut successes = 0;
        for _ in 0..STEPS_MAX {
            let Some(active) = cluster.state.runs.get(&run).cloned() else { break };
            let tasks: Vec<_> = cluster.state.tasks_of_run(&run).cloned().collect();
            if let Some(task) = tasks
                .iter()
                .find(|task| task.goal == Goal::Running && !open.contains(&active.info.position_of(&task.id)))
            {
                return Err(format!("{} runs after its success or cancellation", task.id));
            }
            cluster.advance(500);
            match (rng.u32(..12), rng.choice(tasks)) {
                (0, _) => {
                    cluster.state =
                        State::restore(cluster.state.snapshot()).map_err(|error| error.to_string())?
                }
                (1..3, _) => {
                    let index = rng.u32(..INDEXES);
                    let requeues = !is_array || rng.bool();
                    open.retain(|other| requeues || *other != index);
                    let indexes = index.to_string().parse().ok().filter(|_| is_array);
                    cluster.run_job(JobCommand::Interrupt { run: run.clone(), indexes, requeues });
                }
                (3..5, Some(task)) => {
                    open.remove(&active.info.position_of(&task.id));
                    successes += 1;
                    cluster.report_state(&task.id, TaskState::Finished);
                }
                (5..8, Some(task)) if task.goal != Goal::Running => {
                    cluster.report_state(&task.id, TaskState::Killed)
                }
                (5, Some(task)) => cluster.report_state(&task.id, TaskState::Gone),
                (6, Some(task)) => {
                    let exit = Some(TaskExit { code: Some(75), out_of_memory: false });
                    cluster.report(TaskReport {
                        exit,
                        ..cluster.task_report(&task.id, task.seq + 1, TaskState::Failed)
                    });
                }
                _ => {
                    let placement = RunPlacement {
                        run: run.clone(),
                        agent: cluster.agent(0),
                        host_ports: vec![],
                        devices: vec![],
                    };
                    cluster.run_job(JobCommand::Place(vec![placement]));
                }
            }
        }
        let ended = cluster
            .state
            .job(&run.job)
            .and_then(|entry| entry.ended_run(&run))
            .ok_or("the run does not end")?;
        let is_right = match &ended.info.array {
            Some(array) => array.succeeded() == successes && array.failed == ended.info.cancelled,
            None => ended.outcome == RunOutcome::Succeeded,
        };
        if !is_right || !open.is_empty() {
            return Err(format!(
                "{successes} have succeeded and {open:?} are open, and the run has ended as {ended:?}"
            ));
        }
        cluster.run_job(JobCommand::Remove { job: run.job, stops_runs: false });
    }
    crate::replay::check(State::default(), &mut cluster)
}
