//! `cargo xtask bench elastic`: a day of a service and a training on the same machines, replayed in simulated time through the real control
//! loop and state.
//!
//! The service follows a daily wave between 20 and 80 % of the cluster, with noise, and is scaled every ten minutes. An instance of the
//! training only counts as working from a while after its start until it is told to stop.

use std::collections::BTreeMap;
use std::f64::consts::TAU;
use std::sync::Arc;

use anyhow::{bail, ensure};
use base::ids::{DeploymentId, TaskId};
use base::time::Timestamp;
use planner::control::{ControlLoop, ControlSettings, NextAction};
use serde_json::{Value, json};
use spec::wire::{TaskReport, TaskState};
use state::{Command, Deploy, Event, JobCommand, Outcome, PutApp, Task};
use uuid::Uuid;

use crate::place::bench_cluster::{AGENT_CAPACITY, BenchCluster, app_document};

const AGENTS: usize = 10;
/// Tasks of both kinds have a quarter of a machine.
const SLOTS: u32 = 4 * AGENTS as u32;
const DAY_SECONDS: u64 = 86_400;
const SCALE_SECONDS: u64 = 600;
/// Time from the start of an instance until it trains, and from its notice until it has saved and ended.
const LOAD_SECONDS: u64 = 30;
const SAVE_SECONDS: u64 = 15;
const SHARE_MIN: f64 = 0.85;

/// Runs the benchmark.
pub fn run() -> anyhow::Result<()> {
    let (least, most) = (SLOTS / 5, SLOTS * 4 / 5);
    let elastic = Day::replay(&json!({"name": "worker", "instances": 2, "maxInstances": most}))?;
    println!("elastic, 2 to {most} instances: {:.1} % of what the service leaves", elastic * 100.0);
    for size in (least..=most).step_by(4) {
        let fixed = Day::replay(&json!({"name": "worker", "instances": size}))?;
        println!("fixed, {size} instances: {:.1} %", fixed * 100.0);
    }
    ensure!(elastic >= SHARE_MIN, "the elastic job gets less than {:.0} %", SHARE_MIN * 100.0);
    Ok(())
}

fn service_tasks(second: u64, rng: &mut fastrand::Rng) -> u32 {
    let wave = 0.5 - 0.3 * (TAU * second as f64 / DAY_SECONDS as f64).cos();
    let share = (wave + (rng.f64() - 0.5) * 0.1).clamp(0.2, 0.8);
    (share * f64::from(SLOTS)).round() as u32
}

struct Day {
    cluster: BenchCluster,
    control: ControlLoop,
    second: u64,
    /// The instances that run, with the second from which they train.
    working: BTreeMap<TaskId, u64>,
    /// The instances that save, with the second at which they end.
    saving: BTreeMap<TaskId, (u64, Arc<Task>)>,
}

impl Day {
    /// Returns the share of the processor time left by the service in which a job with this role trains.
    fn replay(role: &Value) -> anyhow::Result<f64> {
        let cluster = BenchCluster::of(AGENTS);
        let control = ControlLoop::new(&cluster.state, ControlSettings::default());
        let mut day = Self { cluster, control, second: 0, working: BTreeMap::new(), saving: BTreeMap::new() };
        let cpus = AGENT_CAPACITY.cpus_milli / 4_000;
        let run =
            json!({"cpus": cpus, "mem": 128, "disk": 0, "cmd": "train", "taskKillGracePeriodSeconds": 30});
        let job = Arc::new(spec::job::create(&json!({"id": "train", "run": run, "roles": [role]}))?);
        let start = JobCommand::Start { job: job.id.clone(), planned_for: None };
        day.apply(vec![Command::Job(JobCommand::Create { job }), Command::Job(start)])?;

        let (mut rng, mut wanted, mut left, mut trained) = (fastrand::Rng::with_seed(1), 0, 0, 0);
        for second in 0..DAY_SECONDS {
            day.second = second;
            day.cluster.advance_to(Timestamp::from_millis((second + 2) * 1000));
            if second % SCALE_SECONDS == 0 {
                wanted = service_tasks(second, &mut rng);
                day.scale(wanted, cpus)?;
            }
            day.settle()?;
            left += u64::from(SLOTS - wanted);
            trained += day.working.values().filter(|from| **from <= second).count();
        }
        Ok(trained as f64 / left as f64)
    }

    fn scale(&mut self, instances: u32, cpus: u64) -> anyhow::Result<()> {
        let fields = json!({"cpus": cpus, "priority": 10, "portDefinitions": []});
        let app: spec::App = serde_json::from_value(app_document("/web", instances as usize, fields))?;
        let put = vec![PutApp::replacing_current(&self.cluster.state, app)];
        let id = DeploymentId(Uuid::from_u128(self.cluster.state.index.into()));
        self.apply(vec![Command::Deploy(Deploy { put, force: true, ..Deploy::new(id) })])
    }

    /// Ends the instances that have saved, and lets the control loop decide until it has no more to do.
    fn settle(&mut self) -> anyhow::Result<()> {
        let saved = Vec::from_iter(self.saving.extract_if(.., |_, (end, _)| *end <= self.second));
        self.apply(saved.iter().map(|(_, (_, task))| self.report(task, TaskState::Killed)).collect())?;
        loop {
            let state = &self.cluster.state;
            let NextAction::Propose(commands) = self.control.decide(state, self.cluster.now(), state.index)
            else {
                return Ok(());
            };
            let count = commands.len();
            self.apply(commands)?;
            for _ in 0..count {
                self.control.on_outcome(true);
            }
        }
    }

    /// Applies commands, and then the reports with which the agents answer at once.
    fn apply(&mut self, mut commands: Vec<Command>) -> anyhow::Result<()> {
        while !commands.is_empty() {
            let (outcomes, applied) = self.cluster.apply(std::mem::take(&mut commands));
            if let Some(refused) = outcomes.iter().find(|outcome| matches!(outcome, Outcome::Refused(_))) {
                bail!("a command was refused: {refused:?}");
            }
            self.control.on_applied(&applied);
            for event in &applied.events {
                match event {
                    Event::TaskPlaced { task } if task.id.app().is_some() => {
                        commands.push(self.report(task, TaskState::Running))
                    }
                    Event::TaskKill { task, .. } if task.id.app().is_some() => {
                        commands.push(self.report(task, TaskState::Killed))
                    }
                    Event::TaskStartable { task } => {
                        self.working.insert(task.id.clone(), self.second + LOAD_SECONDS);
                        commands.push(self.report(task, TaskState::Running));
                    }
                    Event::TaskKill { task, .. } => {
                        self.working.remove(&task.id);
                        self.saving
                            .entry(task.id.clone())
                            .or_insert((self.second + SAVE_SECONDS, task.clone()));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn report(&self, task: &Task, state: TaskState) -> Command {
        let report = TaskReport::new(task.id.clone(), self.cluster.state.index, state, self.cluster.now());
        Command::Report { agent: task.agent.clone(), complete: false, reports: vec![report] }
    }
}
