//! Tests of the control loop. This file has a simulated cluster: the real `reconcile`, the real
//! `State::apply`, and agents that answer as the test configures them.

mod autoscaling;
mod backup_tasks;
mod causes;
mod convergence;
mod elastic;
mod gangs;
mod indexed;
mod machines;
mod members;
mod migrate;
mod outcomes;
mod per_agent;
mod pods;
mod pre_pulls;
mod preemption;
mod problems;
mod projects;
mod properties;
mod queue;
mod quotas;
mod reasons;
mod releases;
mod restart_policies;
mod room;
mod runs;
mod set_aside;
mod settled;
mod shared_volumes;
mod single;
mod submitters;
mod unreachable;
mod volumes;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::{AgentId, AppId, DeploymentId, TaskId};
use base::time::Timestamp;
use gantry_planner::control::{ControlSettings, LeaderMemory, PrePullRequest, ReconcileResult, reconcile};
use spec::app::App;
use spec::task::runtime::Runtimes;
use spec::wire::{AgentInfo, HealthReport, ReadinessReport, StreamError, TaskReport, TaskState};
use state::testing::fixture::info;
use state::*;
use uuid::Uuid;

/// Number of rounds after which a loop that still proposes commands counts as stuck.
const ROUNDS_MAX: usize = 3_000;
/// Time that a round takes, in milliseconds.
const ROUND_MILLIS: u64 = 10;

/// A cluster with a control loop and simulated agents.
pub(crate) struct TestCluster {
    pub(crate) state: State,
    pub(crate) memory: LeaderMemory,
    pub(crate) now: Timestamp,
    seed: u64,
    seq: u64,
    /// Apps whose tasks fail as soon as they run.
    pub(crate) failing: BTreeSet<AppId>,
    /// What agents say about tasks that fail.
    pub(crate) failure_message: String,
    /// Commands of tasks that fail as soon as they run, whatever other tasks of their app do.
    pub(crate) failing_commands: BTreeSet<String>,
    /// Commands of tasks that run, and fail their health checks.
    pub(crate) unhealthy_commands: BTreeSet<String>,
    /// Names of the ports on which no task listens.
    pub(crate) closed_ports: BTreeSet<String>,
    /// Apps whose tasks never get past staging.
    pub(crate) hanging: BTreeSet<AppId>,
    /// Apps whose tasks run but fail their health checks.
    pub(crate) unhealthy: BTreeSet<AppId>,
    /// Apps whose tasks run but never pass their readiness checks.
    pub(crate) unready: BTreeSet<AppId>,
    /// Apps whose tasks do not end when they are killed.
    pub(crate) ignoring_kills: BTreeSet<AppId>,
    /// Whether agents answer pre-pulls at once. The images of hanging apps they cannot pull now.
    pub(crate) answers_pre_pulls: bool,
    /// Agents that do not answer.
    pub(crate) away: BTreeSet<AgentId>,
    /// Events of the last run.
    pub(crate) events: Vec<Event>,
    /// For each round and app: the number of active tasks, and of healthy ones.
    pub(crate) counts: Vec<BTreeMap<AppId, (usize, usize)>>,
}

impl TestCluster {
    /// Creates a cluster with agents named `a0`, `a1`, ... of the fixture's size.
    pub(crate) fn new(agents: usize, seed: u64) -> Self {
        let mut cluster = Self {
            state: State::default(),
            memory: LeaderMemory::default(),
            now: Timestamp::from_millis(1_000_000),
            seed,
            seq: 0,
            failing: BTreeSet::new(),
            failure_message: String::new(),
            failing_commands: BTreeSet::new(),
            unhealthy_commands: BTreeSet::new(),
            closed_ports: BTreeSet::new(),
            hanging: BTreeSet::new(),
            unhealthy: BTreeSet::new(),
            unready: BTreeSet::new(),
            ignoring_kills: BTreeSet::new(),
            answers_pre_pulls: false,
            away: BTreeSet::new(),
            events: Vec::new(),
            counts: Vec::new(),
        };
        cluster.apply(vec![Command::Bootstrap { cluster_id: Uuid::from_u128(7) }]);
        for n in 0..agents {
            let mut info = info(&format!("a{n}"), "");
            info.ports = vec![(31_000, 31_999)];
            cluster.apply(vec![Command::RegisterAgent { id: None, info }]);
        }
        cluster
    }

    /// Creates a cluster whose agents have Docker.
    pub(crate) fn with_docker(agents: usize, seed: u64) -> Self {
        let mut cluster = Self::new(0, seed);
        for n in 0..agents {
            let (ports, runtimes) = (vec![(31_000, 31_999)], Runtimes::default());
            let info = AgentInfo { ports, runtimes, ..info(&format!("a{n}"), "") };
            cluster.apply(vec![Command::RegisterAgent { id: None, info }]);
        }
        cluster
    }

    pub(crate) fn apply(&mut self, commands: Vec<Command>) -> Vec<Outcome> {
        let batch = CommandEntry { at: self.now, seed: self.seed, commands };
        let (outcomes, applied) = self.state.apply(self.state.index + 1, batch);
        assert_eq!(broken_invariants_after(&self.state, &applied), [""; 0]);
        self.memory.on_applied(&applied);
        self.events.extend(applied.events);
        outcomes
    }

    /// Deploys new or changed definitions, as the API does.
    pub(crate) fn deploy(&mut self, apps: Vec<App>) -> Outcome {
        self.change(apps, |_| {})
    }

    pub(crate) fn change(&mut self, apps: Vec<App>, adjust: impl FnOnce(&mut Deploy)) -> Outcome {
        let put = apps.into_iter().map(|app| PutApp::replacing_current(&self.state, app));
        let id = DeploymentId(Uuid::from_u128(u128::from(self.state.index) + 1));
        let mut deploy = Deploy { put: put.collect(), ..Deploy::new(id) };
        adjust(&mut deploy);
        self.apply(vec![Command::Deploy(deploy)]).remove(0)
    }

    /// Lets another master lead, which knows only the state.
    pub(crate) fn change_leader(&mut self) {
        self.memory = LeaderMemory::default();
        self.memory.mark_all_dirty(&self.state);
    }

    /// Runs the loop until `millis` have passed and it proposes nothing more.
    pub(crate) fn run(&mut self, millis: u64) {
        let end = self.now.plus_millis(millis);
        (self.events, self.counts) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS_MAX {
            let (has_applied, next_due) = self.round();
            self.now = self.now.plus_millis(ROUND_MILLIS);
            match next_due.map(|due| due.max(self.now)) {
                _ if has_applied => {}
                Some(due) if due < end => self.now = due,
                _ => {
                    self.now = self.now.max(end);
                    return;
                }
            }
        }
        panic!("still busy: {:?}", self.step());
    }

    /// Runs `count` rounds, also if there is nothing left to do.
    pub(crate) fn rounds(&mut self, count: usize) {
        for _ in 0..count {
            self.round();
            self.now = self.now.plus_millis(ROUND_MILLIS);
        }
    }

    fn step(&mut self) -> ReconcileResult {
        settled::assert_settled_ignored(&self.state, self.now);
        let seed = self.seed ^ self.state.index;
        reconcile(&self.state, &mut self.memory, self.now, seed, &ControlSettings::default())
    }

    /// Runs one pass of the control loop and lets every agent answer once. Returns whether anything was
    /// applied, and when the loop is due again.
    fn round(&mut self) -> (bool, Option<Timestamp>) {
        let result = self.step();
        let before = self.state.index;
        if !result.commands.is_empty() {
            self.assert_within_duty(&result.commands);
            self.assert_enough_stay(&result.commands);
            let proposed = result.commands.clone();
            let before = self.events.len();
            self.apply(result.commands);
            assert_all_taken(&proposed, &self.events[before..]);
        }
        if self.answers_pre_pulls {
            self.answer_pre_pulls();
        }
        self.answer();
        self.assert_sound();
        let counts = self.state.apps.keys().map(|app| (app.clone(), self.count(app)));
        self.counts.push(counts.collect());
        (self.state.index > before, result.next_due)
    }

    /// Returns the number of active tasks of an app, and of healthy ones.
    pub(crate) fn count(&self, app: &AppId) -> (usize, usize) {
        let active = self.state.tasks_of(app).filter(|task| task.is_active()).count();
        (active, self.state.tasks_of(app).filter(|task| task.is_healthy()).count())
    }

    fn answer_pre_pulls(&mut self) {
        for request in self.take_pre_pulls() {
            let hangs = self.hanging.contains(&request.app.id) || self.away.contains(&request.agent);
            let unavailable = || StreamError::Unavailable("Docker does not answer".to_owned());
            self.answer_pre_pull(&request, if hangs { Err(unavailable()) } else { Ok(()) });
        }
    }

    pub(crate) fn take_pre_pulls(&mut self) -> Vec<PrePullRequest> {
        self.memory.successors.take_requests()
    }

    pub(crate) fn answer_pre_pull(&mut self, request: &PrePullRequest, answer: Result<(), StreamError>) {
        gantry_planner::control::successors::on_answer(&mut self.memory, request, answer);
    }

    /// Applies the reports of all agents that are neither lost nor away.
    fn answer(&mut self) {
        let answering = self
            .state
            .agents
            .values()
            .filter(|agent| agent.presence == Presence::NotLost && !self.away.contains(&agent.id));
        for agent in answering.cloned().collect::<Vec<_>>() {
            let tasks: Vec<_> = self.state.tasks_on(&agent.id).cloned().collect();
            let reports: Vec<_> = tasks.iter().filter_map(|task| self.report(task)).collect();
            if !reports.is_empty() {
                self.apply(vec![Command::Report { agent: agent.id.clone(), complete: false, reports }]);
            }
        }
    }

    /// Returns the report of the agent on a task, if there is anything new.
    fn report(&mut self, task: &Task) -> Option<TaskReport> {
        let app = &task.app.id;
        let has_sick_command = task.app.cmd.as_ref().is_some_and(|it| self.unhealthy_commands.contains(it));
        let sick = self.unhealthy.contains(app) || has_sick_command;
        let next = match task.condition {
            Condition::Provisioned if task.waits_to_start => return None,
            Condition::Provisioned => TaskState::Staging,
            Condition::Staging if self.hanging.contains(app) => return None,
            Condition::Staging => TaskState::Running,
            Condition::Running if self.failing.contains(app) || self.is_failing_command(task) => {
                TaskState::Failed
            }
            Condition::Running if task.app.cmd.as_deref() == Some("set up") => TaskState::Finished,
            Condition::Running if task.id.run().is_some() && task.app.cmd.as_deref() != Some("sleep") => {
                TaskState::Finished
            }
            Condition::Running if !task.app.health_checks.is_empty() && (sick || !task.is_healthy()) => {
                TaskState::Running
            }
            Condition::Running => return None,
            Condition::Killing if task.kill_delayed || self.ignoring_kills.contains(app) => return None,
            Condition::Killing => TaskState::Killed,
            Condition::Starting | Condition::Unreachable | Condition::UnreachableInactive => {
                return None;
            }
        };
        Some(self.report_of(task, next, !sick))
    }

    fn is_failing_command(&self, task: &Task) -> bool {
        task.app.cmd.as_ref().is_some_and(|command| self.failing_commands.contains(command))
    }

    pub(crate) fn report_of(&mut self, task: &Task, state: TaskState, alive: bool) -> TaskReport {
        self.seq += 1;
        let checks = 0..task.app.health_checks.len();
        let failures = |check: usize| {
            task.health.get(check).map_or(0, |result: &HealthReport| result.consecutive_failures)
        };
        let health = |check: usize| HealthReport {
            check: u32::try_from(check).expect("few checks"),
            alive,
            consecutive_failures: if alive { 0 } else { failures(check) + 1 },
            first_success: None,
            last_success: None,
            last_failure: None,
            last_failure_cause: None,
        };
        let is_ready = !self.unready.contains(&task.app.id);
        let ready =
            |name: &str| ReadinessReport { name: name.to_owned(), ready: is_ready, last_response: None };
        let is_up = state == TaskState::Running;
        let message = if state == TaskState::Failed { self.failure_message.clone() } else { String::new() };
        TaskReport {
            message,
            health: if is_up { checks.map(health).collect() } else { Vec::new() },
            readiness: if is_up {
                let ports = task.app.ports().into_iter().enumerate();
                let closed =
                    ports.filter(|(_, port)| port.name.is_some_and(|it| self.closed_ports.contains(it)));
                let closed = closed.map(|(index, _)| ReadinessReport::of_closed_port(index));
                task.app.readiness_checks.iter().map(|check| ready(&check.name)).chain(closed).collect()
            } else {
                Vec::new()
            },
            ..TaskReport::new(task.id.clone(), self.seq, state, self.now)
        }
    }

    /// Checks that no agent has more tasks than fit, and no port two tasks.
    fn assert_sound(&self) {
        for agent in self.state.agents.values() {
            assert!(agent.reserved.fits(&agent.info.capacity), "overfilled: {agent:?}");
            let ports: usize = self.state.tasks_on(&agent.id).map(|task| task.host_ports.len()).sum();
            assert_eq!(agent.ports.len(), ports, "a port given twice: {agent:?}");
        }
    }

    /// Checks that a replacement or a drain leaves as many healthy tasks as it must. New ones count when they are not
    /// watched any more.
    fn assert_enough_stay(&self, commands: &[Command]) {
        let mut replaced: BTreeMap<&AppId, BTreeSet<&TaskId>> = BTreeMap::new();
        for command in commands {
            let (tasks, is_delayed) = match command {
                Command::Decommission { tasks, reason: KillReason::Outdated | KillReason::Drained } => {
                    (tasks, false)
                }
                Command::DelayKill { tasks } => (tasks, true),
                _ => continue,
            };
            for task in tasks.iter().filter(|task| !is_delayed || self.is_replaced(task)) {
                replaced.entry(task.app().unwrap()).or_default().insert(task);
            }
        }
        for (id, ended) in replaced {
            let Some(entry) = self.state.app(id) else { continue };
            let counts = |task: &&Arc<Task>| {
                task.goal == Goal::Running
                    && task.is_healthy()
                    && (task.watched_since.is_none() || task.is_outdated(&entry.app))
            };
            let healthy: Vec<_> = self.state.tasks_of(id).filter(counts).collect();
            let left = healthy.iter().filter(|task| !ended.contains(&task.id)).count();
            let effective = self.state.effective_definition(entry);
            let unfinished = effective.instances.saturating_sub(entry.finished().total());
            let minimum = self.state.healthy_tasks_left_by_rollout(&effective).min(unfinished) as usize;
            let is_enough = left == healthy.len() || left >= minimum;
            assert!(is_enough, "{id}: {left} of {} healthy tasks are left: {commands:?}", healthy.len());
        }
    }

    /// Whether a rolling replacement or, without a deployment, the drain of an agent ends the task. Other tasks whose end is
    /// delayed are surplus.
    fn is_replaced(&self, id: &TaskId) -> bool {
        let (state, task) = (&self.state, &self.state.tasks[id]);
        let Some(app) = state.app_of(id).map(|entry| &entry.app) else { return false };
        let is_drained = !state.locks.contains_key(&app.id) && task.must_migrate();
        state.is_restarting(&app.id) && task.needs_replacement(app) || is_drained
    }

    /// Checks that the loop starts no task of a new app before it is the app's turn.
    fn assert_within_duty(&self, commands: &[Command]) {
        let may = |app: &AppId| {
            let is_paused = matches!(self.state.phase(app), AppPhase::Paused(_));
            self.state.app(app).is_none_or(|entry| !is_paused || entry.stable_version.is_some())
        };
        for command in commands {
            match command {
                Command::Place(placements) => placements.iter().for_each(|p| assert!(may(&p.app), "{p:?}")),
                Command::Decommission { tasks, .. } | Command::DelayKill { tasks } => {
                    // What has begun to end is ended in any case.
                    let begins = |task: &&TaskId| !self.state.tasks[*task].kill_delayed;
                    let begin = tasks.iter().filter(begins);
                    begin.for_each(|task| assert!(task.app().is_some_and(may), "{task:?}"));
                }
                _ => {}
            }
        }
    }

    /// Marks an agent lost; it sends no more reports.
    pub(crate) fn lose(&mut self, agent: &AgentId) {
        self.away.insert(agent.clone());
        self.apply(vec![Command::MarkAgentLost { id: agent.clone() }]);
    }

    /// Registers a lost agent again, with all its tasks still running.
    pub(crate) fn bring_back(&mut self, agent: &AgentId) {
        self.away.remove(agent);
        let info = self.state.agents[agent].info.as_ref().clone();
        let tasks: Vec<_> = self.state.tasks_on(agent).cloned().collect();
        let reports = tasks.iter().map(|task| self.report_of(task, TaskState::Running, true)).collect();
        self.apply(vec![
            Command::RegisterAgent { id: Some(agent.clone()), info },
            Command::Report { agent: agent.clone(), complete: true, reports },
        ]);
    }

    /// Runs the loop for `millis`, and then checks the app as [`Self::assert_settled`] does.
    pub(crate) fn assert_settles_within(&mut self, millis: u64, app: &AppId, count: usize) {
        self.run(millis);
        self.assert_settled(app, count);
    }

    /// Returns the ids of the tasks of an app, sorted.
    pub(crate) fn ids(&self, app: &AppId) -> Vec<TaskId> {
        self.state.tasks_of(app).map(|task| task.id.clone()).collect()
    }

    /// Checks that the app has exactly `count` tasks, all of the current definition, healthy and wanted, and
    /// that no deployment is running.
    pub(crate) fn assert_settled(&self, app: &AppId, count: usize) {
        let tasks: Vec<_> = self.state.tasks_of(app).collect();
        let current = self.state.app(app).map(|entry| entry.app.clone());
        let is_right = |task: &&Arc<Task>| {
            task.goal == Goal::Running
                && task.is_healthy()
                && current.as_ref().is_some_and(|app| !task.is_outdated(app))
        };
        assert!(tasks.iter().all(is_right), "{tasks:#?}");
        assert_eq!(tasks.len(), count, "tasks of {app}");
        assert!(self.state.deployments.is_empty(), "{:#?}", self.state.deployments);
    }
}

/// Checks that `apply` has accepted all proposals, since the state has not changed in between.
fn assert_all_taken(commands: &[Command], events: &[Event]) {
    let wanted: usize = commands
        .iter()
        .map(|command| match command {
            Command::Place(placements) => placements.len(),
            Command::Job(JobCommand::Place(placements)) => placements.len(),
            Command::Job(JobCommand::PlaceGang(placement) | JobCommand::GrowGang(placement)) => {
                placement.places.len()
            }
            Command::Job(JobCommand::PlaceBackupTask { .. }) => 1,
            _ => 0,
        })
        .sum();
    let placed = events.iter().filter(|event| matches!(event, Event::TaskPlaced { .. })).count();
    // An elastic run that starts also moves the places that it has.
    if commands.iter().any(|command| matches!(command, Command::Job(JobCommand::SizeGang(_)))) {
        assert!(!events.iter().any(|event| matches!(event, Event::PlacementDropped { .. })), "{commands:?}");
    } else {
        assert_eq!(placed, wanted, "placements refused: {commands:?}");
    }
    assert!(events.len() >= commands.len(), "a proposal changed nothing: {commands:?}");
}

/// Returns what people are told about a task.
fn task_text(state: &State, task: &Task) -> Option<String> {
    diagnosis::waits::task_reason(state, task).map(|reason| reason.to_string())
}
