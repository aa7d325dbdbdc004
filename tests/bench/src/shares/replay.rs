//! Replays tasks through the real state machine and control loop, in virtual time. Agents start and end tasks at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use base::ids::{DeploymentId, GroupId, Owner};
use base::time::Timestamp;
use planner::control::{ControlLoop, ControlSettings, NextAction};
use serde_json::{Value, json};
use spec::primitives::resources::Resources;
use spec::quota::Quota;
use spec::wire::{AgentInfo, ResourceUsage, TaskReport, TaskState, Usage};
use state::{AccessCommand, Command, Deploy, Event, JobCommand, Outcome, PutApp, Task};
use uuid::Uuid;

use super::statistics::Stays;
use super::workload::{ReplayTask, TaskClass};
use crate::place::bench_cluster::{BenchCluster, app_document};

/// How much of its reservation a service uses. Runs use all of it.
pub(super) const SERVICE_USE_PERCENT: u64 = 40;
/// Time between two measurements of the agents, if there are services.
const USAGE_MILLIS: u64 = 20_000;
/// While nothing happens, each pause of the control loop is at least so much longer than the one before. At its own pace it
/// would decide millions of times in the months of a trace.
const PAUSE_FACTOR: u64 = 4;
/// A pause after which nothing more is expected of the control loop.
const STUCK_MILLIS: u64 = 86_400_000;
/// Decisions in a row that propose commands, beyond which the control loop is taken to go in circles.
const DECISIONS_MAX: usize = 1000;
/// Real time between two lines of output.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// What to replay.
#[derive(Clone)]
pub(super) struct ReplayPlan {
    pub(super) name: &'static str,
    pub(super) agents: Vec<AgentInfo>,
    /// In the order of their arrival.
    pub(super) tasks: Vec<ReplayTask>,
    /// By group. Without any, all tasks are in one group.
    pub(super) guarantees: BTreeMap<String, Resources>,
    /// Further runs are submitted only while fewer than these wait. With 1, none can pass another.
    pub(super) waiting_max: usize,
    /// The end of the replay, if that is before all tasks are complete.
    pub(super) until: Option<u64>,
    /// Maximum real duration.
    pub(super) patience: Duration,
}

/// What has happened in a replay.
#[derive(Default)]
pub(super) struct ReplayResult {
    /// By the number of the task.
    pub(super) stays: Vec<Stays>,
    /// The numbers of the tasks that have run for their whole time.
    pub(super) completed: BTreeSet<usize>,
    pub(super) evicted_runs: usize,
    pub(super) killed_services: usize,
    /// The largest fraction of its memory that was ever measured in use on an agent.
    pub(super) fullest_memory: f64,
}

struct TraceReplay<'a> {
    plan: &'a ReplayPlan,
    cluster: BenchCluster,
    control: ControlLoop,
    /// The numbers of the submitted tasks, by the path of their app or job.
    numbers: BTreeMap<String, usize>,
    /// Runs that have arrived and are not submitted yet.
    held_back: VecDeque<usize>,
    /// The running tasks, by their end and their number.
    running: BTreeMap<(u64, usize), Arc<Task>>,
    result: ReplayResult,
}

/// Runs a replay.
pub(super) fn run(plan: &ReplayPlan) -> anyhow::Result<ReplayResult> {
    let cluster = BenchCluster::with(plan.agents.iter().cloned());
    let mut replay = TraceReplay {
        plan,
        control: ControlLoop::new(&cluster.state, ControlSettings::default()),
        cluster,
        numbers: BTreeMap::new(),
        held_back: VecDeque::new(),
        running: BTreeMap::new(),
        result: ReplayResult { stays: vec![Vec::new(); plan.tasks.len()], ..ReplayResult::default() },
    };
    replay.run().with_context(|| replay.progress())?;
    Ok(replay.result)
}

/// Returns amounts as the fields of an app, a job or a quota.
fn amounts(of: &Resources) -> Value {
    json!({"cpus": of.cpus_milli as f64 / 1000.0, "mem": of.mem_mib, "gpus": of.gpus})
}

impl TraceReplay<'_> {
    fn run(&mut self) -> anyhow::Result<()> {
        let (plan, began) = (self.plan, Instant::now());
        for (group, guarantee) in &plan.guarantees {
            let quota = Some(Quota::create(&json!({"guarantee": amounts(guarantee)}))?);
            let group = GroupId::parse(&format!("/{group}"))?;
            self.apply(vec![Command::Access(AccessCommand::SetQuota { group, quota })])?;
        }
        let has_services = plan.tasks.iter().any(|task| task.class == TaskClass::Service);
        let mut measures_at = plan.tasks.first().filter(|_| has_services).map(|task| task.arrives);
        let (mut arrived, mut pause, mut prints_after) = (0, 0, PROGRESS_INTERVAL);
        while self.result.completed.len() < plan.tasks.len() && plan.until.is_none_or(|end| self.now() < end)
        {
            let index = self.cluster.state.index;
            while let Some(entry) =
                self.running.first_entry().filter(|entry| entry.key().0 <= self.cluster.now().millis())
            {
                let ((_, number), task) = entry.remove_entry();
                self.complete(number, &task)?;
            }
            while let Some(task) = plan.tasks.get(arrived).filter(|task| task.arrives <= self.now()) {
                match task.class {
                    TaskClass::Service => self.submit(arrived)?,
                    TaskClass::Run | TaskClass::BestEffort => self.held_back.push_back(arrived),
                }
                arrived += 1;
            }
            if measures_at.is_some_and(|at| at <= self.now()) {
                self.measure();
                measures_at = Some(self.now() + USAGE_MILLIS);
            }
            let wanted = self.settle()?;
            pause = wanted.max(if index == self.cluster.state.index { pause * PAUSE_FACTOR } else { 1 });
            let next_end = self.running.keys().next().map(|(end, _)| *end);
            let next = [next_end, plan.tasks.get(arrived).map(|task| task.arrives), measures_at]
                .into_iter()
                .flatten()
                .min();
            pause = pause.min(STUCK_MILLIS);
            ensure!(
                next.is_some() || pause < STUCK_MILLIS,
                "the cluster is empty, and the waiting tasks do not start"
            );
            self.cluster.advance_to(Timestamp::from_millis(next.unwrap_or(u64::MAX).min(self.now() + pause)));
            ensure!(
                began.elapsed() < plan.patience,
                "not done within {} s: see --patience",
                plan.patience.as_secs()
            );
            if began.elapsed() > prints_after {
                prints_after += PROGRESS_INTERVAL;
                println!("  {}", self.progress());
            }
        }
        println!("  {}, after {:.1} s", self.progress(), began.elapsed().as_secs_f64());
        Ok(())
    }

    fn now(&self) -> u64 {
        self.cluster.now().millis()
    }

    fn waiting_runs(&self) -> usize {
        self.cluster.state.runs.len() - self.running.values().filter(|task| task.id.run().is_some()).count()
    }

    fn progress(&self) -> String {
        let (day, completed) = (self.now() / 86_400_000, self.result.completed.len());
        let (running, waiting) = (self.running.len(), self.waiting_runs() + self.held_back.len());
        format!(
            "{}: day {day}, {completed} tasks complete, {running} running, {waiting} runs waiting",
            self.plan.name
        )
    }

    /// Submits runs and lets the control loop decide until it has no more to do. Returns the pause that it asks for.
    fn settle(&mut self) -> anyhow::Result<u64> {
        let mut last = Vec::new();
        for _ in 0..DECISIONS_MAX {
            while self.waiting_runs() < self.plan.waiting_max
                && let Some(number) = self.held_back.pop_front()
            {
                self.submit(number)?;
            }
            let state = &self.cluster.state;
            last = match self.control.decide(state, self.cluster.now(), state.index) {
                NextAction::Wait(pause) => return Ok(pause.as_millis() as u64),
                NextAction::Propose(commands) => commands,
            };
            self.apply(last.clone())?;
            for _ in &last {
                self.control.on_outcome(true);
            }
        }
        bail!("the control loop does not come to rest; its last commands: {last:?}")
    }

    /// Creates an app, or a job with one run.
    fn submit(&mut self, number: usize) -> anyhow::Result<()> {
        let task = &self.plan.tasks[number];
        let group = if self.plan.guarantees.is_empty() { "all" } else { &task.group };
        let (path, mut fields) = (format!("/{group}/t{number}"), amounts(&task.needs));
        let commands = if task.class == TaskClass::Service {
            fields["portDefinitions"] = json!([]);
            let app: spec::App = serde_json::from_value(app_document(&path, 1, fields))?;
            let put = vec![PutApp::replacing_current(&self.cluster.state, app)];
            vec![Command::Deploy(Deploy { put, ..self.empty_change() })]
        } else {
            (fields["disk"], fields["cmd"]) = (json!(0), json!("true"));
            fields["bestEffort"] = json!(task.class == TaskClass::BestEffort);
            let job =
                Arc::new(spec::job::create(&json!({"id": format!("{group}.t{number}"), "run": fields}))?);
            let start = JobCommand::Start { job: job.id.clone(), planned_for: None };
            vec![Command::Job(JobCommand::Create { job }), Command::Job(start)]
        };
        self.numbers.insert(path, number);
        self.apply(commands)
    }

    fn empty_change(&self) -> Deploy {
        Deploy { force: true, ..Deploy::new(DeploymentId(Uuid::from_u128(self.cluster.state.index.into()))) }
    }

    /// Ends a task that has run for its whole time, and removes its app or job.
    fn complete(&mut self, number: usize, task: &Task) -> anyhow::Result<()> {
        self.result.completed.insert(number);
        let commands = match &task.id.instance.owner {
            Owner::App(app) => {
                vec![Command::Deploy(Deploy { remove: vec![app.clone()], ..self.empty_change() })]
            }
            Owner::Run(run) => {
                let job = run.job.clone();
                vec![
                    self.report(task, TaskState::Finished),
                    Command::Job(JobCommand::Remove { job, stops_runs: false }),
                ]
            }
        };
        self.apply(commands)
    }

    fn report(&self, task: &Task, state: TaskState) -> Command {
        let report = TaskReport::new(task.id.clone(), self.cluster.state.index, state, self.cluster.now());
        Command::Report { agent: task.agent.clone(), complete: false, reports: vec![report] }
    }

    /// Applies commands, and then the reports with which the agents answer.
    fn apply(&mut self, mut commands: Vec<Command>) -> anyhow::Result<()> {
        while !commands.is_empty() {
            let (outcomes, applied) = self.cluster.apply(std::mem::take(&mut commands));
            if let Some(refused) = outcomes.iter().find(|outcome| matches!(outcome, Outcome::Refused(_))) {
                bail!("a command was refused: {refused:?}");
            }
            self.control.on_applied(&applied);
            for event in &applied.events {
                match event {
                    Event::TaskPlaced { task } => commands.push(self.on_placed(task)?),
                    Event::TaskKill { task, .. } => commands.push(self.on_killed(task)?),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn number_of(&self, task: &Task) -> anyhow::Result<usize> {
        let path = task.id.instance.owner.path();
        self.numbers.get(&path).copied().with_context(|| format!("{path} was not submitted"))
    }

    fn on_placed(&mut self, task: &Arc<Task>) -> anyhow::Result<Command> {
        let (number, now) = (self.number_of(task)?, self.now());
        let end = now + self.plan.tasks[number].millis;
        self.result.stays[number].push(now..end);
        self.running.insert((end, number), task.clone());
        Ok(self.report(task, TaskState::Running))
    }

    fn on_killed(&mut self, task: &Task) -> anyhow::Result<Command> {
        let (number, now) = (self.number_of(task)?, self.now());
        if let Some(stay) = self.result.stays[number].last_mut()
            && self.running.remove(&(stay.end, number)).is_some()
        {
            stay.end = now;
            match self.plan.tasks[number].class {
                TaskClass::Service => self.result.killed_services += 1,
                TaskClass::Run | TaskClass::BestEffort => self.result.evicted_runs += 1,
            }
        }
        Ok(self.report(task, TaskState::Killed))
    }

    /// Tells the control loop what the tasks on each agent use.
    fn measure(&mut self) {
        let (state, at) = (&self.cluster.state, self.cluster.now());
        let used = |task: &Arc<Task>| {
            let percent = if task.id.app().is_some() { SERVICE_USE_PERCENT } else { 100 };
            let Resources { cpus_milli, mem_mib, .. } = task.app.resources();
            let usage = ResourceUsage {
                cpus_milli: cpus_milli * percent / 100,
                mem_bytes: (mem_mib << 20) * percent / 100,
            };
            (task.id.clone(), usage)
        };
        for agent in state.agents.values() {
            let usage =
                Usage { at, tasks: state.tasks_on(&agent.id).map(used).collect(), ..Usage::default() };
            let bytes: u64 = usage.tasks.iter().map(|(_, used)| used.mem_bytes).sum();
            let fullness = bytes as f64 / (agent.info.capacity.mem_mib << 20) as f64;
            self.result.fullest_memory = self.result.fullest_memory.max(fullness);
            self.control.on_usage(state, &agent.id, &usage, at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::place::bench_cluster::agent_info;

    fn cpus(cpus: u64) -> Resources {
        Resources { cpus_milli: cpus * 1000, mem_mib: cpus * 100, disk_mib: 0, gpus: 0 }
    }

    /// Returns a task that needs the whole agent for 100 s.
    fn task(group: &str, class: TaskClass, second: u64) -> ReplayTask {
        ReplayTask { group: group.to_owned(), class, arrives: second * 1000, millis: 100_000, needs: cpus(4) }
    }

    fn plan(tasks: Vec<ReplayTask>) -> ReplayPlan {
        let (agents, patience) = (vec![agent_info(0, cpus(4))], harness::WAIT_TIMEOUT);
        ReplayPlan {
            name: "test",
            agents,
            tasks,
            guarantees: BTreeMap::new(),
            waiting_max: 9,
            until: None,
            patience,
        }
    }

    /// Returns the tens of seconds at which each task was started.
    fn starts(plan: &ReplayPlan) -> Vec<Vec<u64>> {
        let stays = run(plan).unwrap().stays;
        stays.iter().map(|stays| stays.iter().map(|stay| stay.start / 10_000).collect()).collect()
    }

    #[test]
    fn a_run_waits_for_an_earlier_one_unless_its_guarantee_evicts_that() {
        let mut plan = plan(vec![task("a", TaskClass::Run, 10), task("b", TaskClass::Run, 20)]);
        assert_eq!(starts(&plan), [[1], [11]]);
        plan.guarantees.insert("b".to_owned(), cpus(4));
        assert_eq!(starts(&plan), [vec![1, 12], vec![2]]);
    }

    #[test]
    fn only_a_best_effort_run_starts_beside_a_service_that_has_reserved_everything() {
        for (class, is_beside) in [(TaskClass::Run, false), (TaskClass::BestEffort, true)] {
            let run = ReplayTask { needs: cpus(1), ..task("b", class, 20) };
            let starts = starts(&plan(vec![task("a", TaskClass::Service, 10), run]));
            assert_eq!(starts[1][0] < 11, is_beside, "{starts:?}");
        }
    }
}
