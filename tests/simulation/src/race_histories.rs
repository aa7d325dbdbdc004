//! I86: in an array with backup tasks, each index that succeeds has exactly one listed result, which is that of its first success. No
//! index has two tasks on one agent, and a task that fails beside its rival costs no retry.
//!
//! Simulated containers save no results, so these histories play the tasks against one state. Commands are repeated and delayed, as
//! those of a leader that has lost an election are.

use std::collections::BTreeMap;

use base::ids::{InstanceId, RunId, TaskId};
use fastrand::Rng;
use serde_json::json;
use spec::wire::{AgentInfo, TaskState};
use state::testing::cluster::{TestState, info_with_disk};
use state::testing::fixture::job;
use state::testing::runs::saved_tree;
use state::{Command, JobCommand, Outcome, RunOutcome, RunPlacement, RunRequest, StoreCommand};

const INDEXES: usize = 6;
const AGENTS: usize = 3;
const STEPS_MAX: u8 = 250;

struct Race {
    cluster: TestState,
    run: RunId,
    rng: Rng,
    /// The first success of each index.
    winners: BTreeMap<InstanceId, TaskId>,
    /// What leaders have proposed so far.
    proposed: Vec<JobCommand>,
}

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut race = Race::begin(seed)?;
    for step in 0..STEPS_MAX {
        if !race.cluster.state.runs.contains_key(&race.run) {
            return race.check_end();
        }
        race.cluster.advance(500);
        race.place();
        race.check_agents()?;
        race.move_a_task(step);
    }
    Err("the run does not end".to_owned())
}

impl Race {
    fn begin(seed: u64) -> Result<Self, String> {
        let mut cluster = TestState::new(0);
        for number in 0..AGENTS {
            let info =
                AgentInfo { hostname: format!("n{number}"), version: "0.6.0".to_owned(), ..info_with_disk() };
            cluster.run(Command::RegisterAgent { id: None, info });
        }
        let array = json!({"indexes": format!("0-{}", INDEXES - 1), "backupTasks": true});
        let job = job("sweep", json!({"array": array, "results": {"paths": ["out"]}}), json!({"cpus": 0.01}));
        let start = JobCommand::StartWith(RunRequest::of(job.id.clone()));
        cluster.run_job(JobCommand::Create { job });
        let Outcome::RunStarted { id } = cluster.run_job(start) else {
            return Err("no run starts".to_owned());
        };
        Ok(Self {
            cluster,
            run: id,
            rng: Rng::with_seed(seed),
            winners: BTreeMap::new(),
            proposed: Vec::new(),
        })
    }

    fn some_task(&mut self) -> Option<TaskId> {
        self.rng
            .choice(Vec::from_iter(self.cluster.state.tasks_of_run(&self.run).map(|task| task.id.clone())))
    }

    fn place(&mut self) {
        let agent = self.cluster.agent(self.rng.usize(..AGENTS));
        let placement = RunPlacement { run: self.run.clone(), agent, host_ports: vec![], devices: vec![] };
        self.cluster.run_job(JobCommand::Place(vec![placement.clone(); 2]));
        if let Some(slow) = self.some_task() {
            self.proposed.push(JobCommand::PlaceBackupTask { slow, placement });
        }
        let latest = self.proposed.last().cloned();
        for command in latest.into_iter().chain(self.rng.choice(&self.proposed).cloned()) {
            self.cluster.run_job(command);
        }
    }

    /// Has a task save its results, and perhaps end. It only fails beside a rival, so that the array has to succeed without retries.
    fn move_a_task(&mut self, tree: u8) {
        let Some(id) = self.some_task() else { return };
        let state = &self.cluster.state;
        let has_rival = state.tasks.keys().any(|other| other.instance == id.instance && *other != id);
        let is_listed = self.listed().contains(&id);
        if !is_listed {
            let save = saved_tree(&id, state.tasks[&id].agent.clone(), tree, false);
            self.cluster.run(Command::Store(StoreCommand::Save(save.into())));
        }
        match self.rng.u32(..4) {
            0 => {
                self.winners.entry(id.instance.clone()).or_insert_with(|| id.clone());
                self.cluster.report_state(&id, TaskState::Finished);
            }
            1 if has_rival => self.cluster.report_state(&id, TaskState::Failed),
            _ => {}
        }
    }

    fn listed(&self) -> Vec<TaskId> {
        let saved = self.cluster.state.saved_of_run(&self.run).into_iter();
        let mut listed =
            Vec::from_iter(saved.flat_map(|(.., files)| files.tasks.iter().map(|task| files.id_of(task))));
        listed.sort();
        listed
    }

    fn check_agents(&self) -> Result<(), String> {
        let tasks = Vec::from_iter(self.cluster.state.tasks_of_run(&self.run));
        let together = tasks
            .windows(2)
            .find(|pair| pair[0].id.instance == pair[1].id.instance && pair[0].agent == pair[1].agent);
        together.map_or(Ok(()), |pair| Err(format!("{} runs beside its rival", pair[1].id)))
    }

    fn check_end(mut self) -> Result<(), String> {
        crate::replay::check(state::State::default(), &mut self.cluster)?;
        let outcome = self.cluster.state.past_run(&self.run).map(|run| run.outcome);
        let (listed, winners) = (self.listed(), Vec::from_iter(self.winners.into_values()));
        if outcome != Some(RunOutcome::Succeeded) || winners.len() != INDEXES || listed != winners {
            return Err(format!(
                "the run ends as {outcome:?} with the results {listed:?}, and not {winners:?}"
            ));
        }
        Ok(())
    }
}
