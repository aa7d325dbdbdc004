//! I63: an attempt gets the last checkpoint that a current task has saved, and results stay for their time.
//!
//! Simulated tasks have no files, so these histories run on one state. Saves arrive late, twice or never.

use std::collections::BTreeSet;

use base::ids::TaskId;
use base::time::Timestamp;
use serde_json::json;
use spec::wire::TaskState;
use state::testing::cluster::TestState;
use state::testing::runs::saved_tree;
use state::{Command, JobCommand, RunPlacement, SaveTree, StopReason, StoreCommand};

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let restart = json!({"restart": {"policy": "ON_FAILURE", "attempts": 100}, "maxLaunchDelay": 1});
    let mut cluster = TestState::with_jobs([state::testing::fixture::job("train", json!({}), restart)]);
    let run = cluster.start("train");
    let mut sent: Vec<(TaskId, SaveTree)> = Vec::new();
    let mut checkpoint = None;
    let mut with_results = BTreeSet::new();
    for step in 0..60 {
        cluster.advance(3_600_000);
        let placement =
            RunPlacement { run: run.clone(), agent: cluster.agent(0), host_ports: vec![], devices: vec![] };
        cluster.run_job(JobCommand::Place(vec![placement]));
        let current = cluster.state.tasks_of_run(&run).next().ok_or("the run has no task")?.id.clone();
        let extends = sent.iter().rfind(|(_, save)| !save.files.is_checkpoint).map(|(_, save)| save.key.tree);
        sent.push((
            current.clone(),
            SaveTree { extends, ..saved_tree(&current, cluster.agent(0), step, rng.bool()) },
        ));
        let (task, save) = sent[sent.len().saturating_sub(rng.usize(1..4))].clone();
        if !save.files.is_checkpoint {
            with_results.insert(task);
        } else if task == current && !cluster.state.store.trees.contains_key(&save.key) {
            checkpoint = Some(save.key.tree);
        }
        cluster.run(Command::Store(StoreCommand::Save(Box::new(save))));
        if rng.u32(..4) == 0 {
            cluster.report_state(&current, TaskState::Failed);
        }
        let trees = cluster.state.unused_trees(Timestamp::from_millis(cluster.at));
        cluster.run(Command::Store(StoreCommand::Forget { trees }));
        if cluster.state.checkpoint_for(&current) != checkpoint {
            return Err(format!("the successor of {current} would not get the checkpoint {checkpoint:?}"));
        }
    }
    cluster.run_job(JobCommand::Stop { run: run.clone(), reason: StopReason::Requested });
    for task in cluster.state.tasks_of_run(&run).cloned().collect::<Vec<_>>() {
        cluster.report_state(&task.id, TaskState::Killed);
    }
    crate::replay::check(state::State::default(), &mut cluster)?;
    let saved = cluster.state.saved_of_run(&run);
    let results = saved.iter().map(|(.., files)| *files).filter(|files| !files.is_checkpoint);
    let kept: BTreeSet<TaskId> =
        results.flat_map(|files| files.tasks.iter().map(|task| files.id_of(task))).collect();
    let keep_seconds = u64::from(sent[0].1.files.keep_seconds);
    let expired = [keep_seconds - 1, keep_seconds]
        .map(|seconds| cluster.state.unused_trees(cluster.state.now.plus_seconds(seconds)).len());
    (kept == with_results && expired == [0, saved.len()]).then_some(()).ok_or_else(|| {
        format!(
            "{} of {} results are kept, and {expired:?} of {} trees expire",
            kept.len(),
            with_results.len(),
            saved.len()
        )
    })
}
