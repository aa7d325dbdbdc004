//! Clusters with jobs and their runs.

use std::sync::Arc;

use base::ids::{JobId, RunId};
use serde_json::{Value, json};
use spec::job::Job;
use spec::wire::AgentInfo;

use crate::testing::cluster::*;
use crate::testing::fixture::job;
use crate::*;

/// Returns a job with a server, and two workers that complete its runs.
pub fn train(run: Value) -> Arc<Job> {
    let server = json!({"name": "server", "portDefinitions": [{"port": 18_001}]});
    let workers = json!({"name": "worker", "instances": 2, "completes": true});
    job("train", json!({"roles": [server, workers]}), run)
}

/// Returns a state with a run of the job `train`: its server starts, and its two workers wait for it.
pub fn with_places() -> State {
    let (mut test, run) = TestState::with_gang(json!({}));
    let places = test.places(&run);
    test.place_gang(&run, places);
    test.state
}

impl TestState {
    /// Creates a cluster with two agents and a run of [`train`].
    pub fn with_gang(run: Value) -> (Self, RunId) {
        let mut test = Self::with_jobs([train(run)]);
        test.run(Command::RegisterAgent { id: None, info: newer_info() });
        let run = test.start("train");
        (test, run)
    }

    /// Returns a place for each instance that needs one. The agents take turns.
    pub fn places(&self, run: &RunId) -> Vec<InstancePlace> {
        let run = &self.state.runs[run];
        let is_missing = |rank: &u32| {
            let has_succeeded = run.gang.as_ref().is_some_and(|gang| gang.instance(*rank).has_succeeded);
            !has_succeeded && !self.state.tasks.contains_key(&run.task_id(*rank))
        };
        let place = |rank: u32| InstancePlace {
            rank,
            agent: self.some_agent(rank as usize),
            host_ports: if rank == 0 { vec![18_001] } else { vec![] },
            devices: vec![],
        };
        (0..run.job.instances()).filter(is_missing).map(place).collect()
    }

    pub fn place_gang(&mut self, run: &RunId, places: Vec<InstancePlace>) {
        self.run_job(JobCommand::PlaceGang(GangPlacement { run: run.clone(), places }));
    }

    /// Creates a cluster with one agent that runs jobs.
    pub fn with_jobs(jobs: impl IntoIterator<Item = Arc<Job>>) -> Self {
        let mut test = Self::new(0);
        test.run(Command::RegisterAgent { id: None, info: newer_info() });
        for job in jobs {
            assert_eq!(test.run_job(JobCommand::Create { job }), Outcome::Done);
        }
        test
    }

    pub fn run_job(&mut self, command: JobCommand) -> Outcome {
        self.run(Command::Job(command))
    }

    pub fn start(&mut self, id: &str) -> RunId {
        match self.run_job(JobCommand::Start { job: job_id(id), planned_for: None }) {
            Outcome::RunStarted { id } => id,
            other => panic!("{other:?}"),
        }
    }
}

/// Returns an agent that knows tasks of runs.
pub fn newer_info() -> AgentInfo {
    AgentInfo { version: "0.3.0".to_owned(), ..info(10_000) }
}

pub fn job_id(id: &str) -> JobId {
    JobId::parse(id).unwrap()
}

/// Returns what an agent saves of a task, as the tree with this number.
pub fn saved_tree(
    task: &base::ids::TaskId,
    agent: base::ids::AgentId,
    number: u8,
    is_checkpoint: bool,
) -> SaveTree {
    use base::ids::{GroupId, TreeId, TreeKey};
    let run = task.run().unwrap().clone();
    let key = TreeKey { group: GroupId::parse(&run.job.path()).unwrap(), tree: TreeId([number; 32]) };
    let tasks = vec![SavedTask { instance: task.instance.uuid, attempt: task.incarnation, name: None }];
    let files = SavedFiles {
        run,
        is_checkpoint,
        paths: vec!["out".to_owned()],
        keep_seconds: 600,
        tasks,
        generation: 0,
        is_previous: false,
    };
    SaveTree { key, bytes: 1, holders: vec![agent], files, extends: None, is_doubtful: false }
}
