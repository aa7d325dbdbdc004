//! I76: a run that waits for another starts exactly if that has ended as required. I77: a doubtful checkpoint never displaces the
//! previous one, and a resumed run has both, the definition and the variables of the run that it continues.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::{RunId, TreeId};
use serde_json::json;
use spec::app::EnvValue;
use state::testing::fixture::job;
use state::testing::runs::{job_id, saved_tree};
use state::{
    AwaitedRuns, CheckpointChoice, Command, JobCommand, Outcome, RunCondition, RunMilestone, RunOutcome,
    RunRequest, SaveTree, State, StopReason, StoreCommand,
};

use super::{Checked, Workload, World, require};

const STAGES_MAX: usize = 6;
const TRAINING: &str = "pipeline.training";

/// A chain of runs of which some fail, beside a training that is stopped and resumed.
#[derive(Default)]
pub(super) struct Pipeline {
    /// Each with what it requires of the one before.
    stages: Vec<(RunId, RunMilestone)>,
    saves: u8,
    /// The value of a variable in the definition with which each run of the training has begun.
    rates: BTreeMap<RunId, EnvValue>,
}

fn checkpoints(state: &State, run: &RunId) -> BTreeSet<(bool, TreeId)> {
    state.saved_of_run(run).iter().map(|(key, _, files)| (files.is_previous, key.tree)).collect()
}

impl Pipeline {
    fn add_stage(&mut self, world: &mut World<'_>) -> Checked {
        let name = format!("pipeline.stage-{}", self.stages.len());
        world.run(Command::Job(JobCommand::Create { job: job(&name, json!({}), json!({"cpus": 0.01})) }))?;
        let milestone =
            [RunMilestone::Success, RunMilestone::Failure, RunMilestone::End][world.rng.usize(..3)];
        let runs = Vec::from_iter(
            self.stages.last().map(|(run, _)| (run.clone(), RunCondition { milestone, index: None })),
        );
        let request =
            RunRequest { awaits: AwaitedRuns { runs, needs_one: false }, ..RunRequest::of(job_id(&name)) };
        if let Outcome::RunStarted { id } = world.run(Command::Job(request.into()))? {
            self.stages.push((id, milestone));
        }
        Ok(())
    }

    fn check_stages(&self, state: &State) -> Checked {
        let outcome = |run: &RunId| Some(state.job(&run.job)?.ended_run(run)?.outcome);
        for ((before, _), (run, milestone)) in self.stages.iter().zip(self.stages.iter().skip(1)) {
            let is_met = outcome(before).map(|it| {
                *milestone == RunMilestone::End
                    || (it == RunOutcome::Succeeded) == (*milestone == RunMilestone::Success)
            });
            let has_started = state.run_info(run).is_some_and(|info| info.attempts_count > 0);
            require(is_met == Some(has_started) || !has_started && outcome(run).is_none(), "I76", || {
                format!(
                    "{run} needs {milestone:?} of {before}, which is {:?}; has it started: {has_started}",
                    outcome(before)
                )
            })?;
        }
        Ok(())
    }

    /// Starts from nothing, from the latest checkpoint, or from that of a named run.
    fn start_training(&mut self, world: &mut World<'_>) -> Checked {
        // Each run is started from another definition.
        let rate = world.rng.u32(..).to_string();
        let job = job(
            TRAINING,
            json!({"checkpoint": {"path": "out"}}),
            json!({"cpus": 0.01, "cmd": "sleep", "env": {"RATE": rate}, "taskKillGracePeriodSeconds": 1}),
        );
        world.run(Command::Job(JobCommand::Create { job: job.clone() }))?;
        world.run(Command::Job(JobCommand::Update { job: job.clone(), keeps_schedules: true }))?;
        let (state, is_named) = (world.state(), world.rng.bool());
        let ended = state.job(&job_id(TRAINING)).map(|job| job.ended_runs()).unwrap_or_default();
        let mut saved = ended.iter().filter(|run| !checkpoints(&state, &run.info.id).is_empty());
        let earlier =
            if is_named { saved.next_back() } else { saved.next() }.filter(|_| world.rng.u8(..3) > 0);
        let number = ended.len();
        let own = ["RUN".to_owned(), format!("SET_{number}")].map(|name| (name, number.to_string()));
        let request = RunRequest {
            resumes: earlier.map(|_| CheckpointChoice::Latest),
            resumed_run: earlier.filter(|_| is_named).map(|run| run.info.id.clone()),
            env: own.clone().into(),
            ..RunRequest::of(job_id(TRAINING))
        };
        let (mut left, mut env) =
            earlier.map(|run| (checkpoints(&state, &run.info.id), run.info.env.clone())).unwrap_or_default();
        // A success keeps only its last checkpoint, although the store lists the previous one until it cleans up.
        if earlier.is_some_and(|run| run.outcome == RunOutcome::Succeeded) {
            left.retain(|(is_previous, _)| !is_previous);
        }
        env.extend(own);
        let Outcome::RunStarted { id } = world.run(Command::Job(request.into()))? else { return Ok(()) };
        let state = world.state();
        if let Some(run) = state.runs.get(&id) {
            let expected = match earlier {
                Some(earlier) => self.rates.get(&earlier.info.id),
                None => job.run.env.get("RATE"),
            };
            let rate = &run.job.run.env["RATE"];
            require(expected.is_none_or(|expected| expected == rate), "I77", || {
                format!("{id} has the rate {rate:?}, not {expected:?}")
            })?;
            self.rates.insert(id.clone(), rate.clone());
        }
        let has_env = state.run_info(&id).is_some_and(|info| info.env.iter().eq(&env));
        require(checkpoints(&state, &id) == left && has_env, "I77", || {
            format!("{id} lacks {left:?} or {env:?}")
        })
    }

    fn train(&mut self, world: &mut World<'_>) -> Checked {
        let (state, id) = (world.state(), job_id(TRAINING));
        let Some(run) = state.runs_of(&id).next().map(|run| run.info.id.clone()) else {
            return self.start_training(world);
        };
        let Some(task) = state.tasks_of_run(&run).next() else { return Ok(()) };
        if world.rng.u8(..3) == 0 {
            return world
                .run(Command::Job(JobCommand::Stop { run, reason: StopReason::Requested }))
                .map(drop);
        }
        self.saves += 1;
        let is_doubtful = world.rng.bool();
        let save = SaveTree { is_doubtful, ..saved_tree(&task.id, task.agent.clone(), self.saves, true) };
        world.run(Command::Store(StoreCommand::Save(save.into())))?;
        let (before, after) = (checkpoints(&state, &run), checkpoints(&world.state(), &run));
        let kept = if is_doubtful { before.last() } else { before.first() };
        require(
            after.len() <= 2 && kept.is_none_or(|kept| after.iter().any(|it| it.1 == kept.1)),
            "I77",
            || format!("{before:?} have become {after:?}"),
        )
    }
}

impl Workload for Pipeline {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        match world.rng.u8(..16) {
            0 if self.stages.len() < STAGES_MAX => self.add_stage(world)?,
            1 | 2 if self.saves < u8::MAX => self.train(world)?,
            _ => {}
        }
        self.check_stages(&world.state())
    }

    fn settle(&mut self, world: &mut World<'_>) -> Checked {
        world.run(Command::Job(JobCommand::Remove { job: job_id(TRAINING), stops_runs: true }))?;
        world.expect(600_000, "I76", "no run waits for one that has ended", |world| {
            let state = world.state();
            state
                .runs
                .values()
                .flat_map(|run| &run.info.awaits.runs)
                .all(|(other, _)| state.runs.contains_key(other))
        })?;
        self.check_stages(&world.state())?;
        self.stages.iter().try_for_each(|(run, _)| {
            world.run(Command::Job(JobCommand::Remove { job: run.job.clone(), stops_runs: true })).map(drop)
        })
    }
}
