//! Random histories of commands, and the states that they lead to.

use base::ids::{AgentId, DeploymentId, GroupId, TaskId};
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use spec::app::App;
use spec::app::group::GroupDefinition;
use spec::wire::{HealthReport, ReadinessReport, TaskReport, TaskState};

use crate::testing::cluster::*;
use crate::*;

/// One step of a history. Numbers select one of the objects that exist when the step is applied.
#[derive(Clone, Debug)]
pub enum HistoryStep {
    Wait(u64),
    Put { app: usize, instances: u32, command: u8, over: u8, depends: usize, force: bool },
    PutAll { command: u8, force: bool },
    Remove { app: usize, force: bool },
    Restart { app: usize, force: bool },
    KillAndScale { task: usize },
    Cancel(usize),
    Revert(usize),
    Retry(usize),
    Promote(usize),
    EndWatch(usize),
    Complete { deployment: usize, ahead: bool },
    Place { app: usize, agent: usize, ports: Vec<u16> },
    Kill { task: usize, wipe: bool, unhealthy: bool },
    Decommission(usize),
    DelayKill(usize),
    Inactive(usize),
    Expunge(usize),
    Reset(usize),
    Join(usize),
    Lose(usize),
    Forget(usize),
    Schedule { agent: usize, change: SchedulingChange },
    Names { agent: usize, withdrawn: bool },
    Group { group: usize, request: u8, variant: usize, force: bool },
    Report { task: usize, state: TaskState, back: u64, elsewhere: bool, unhealthy: bool, failures: u32 },
    ReportAll { agent: usize, named: usize },
}

pub const PATHS: [&str; 5] = ["/a", "/a/b", "/c", "/g/x", "/g/y"];
/// The states that agents report. Running comes up more often, so that histories have tasks to replace.
pub const STATES: [TaskState; 15] = [
    TaskState::Staging,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Running,
    TaskState::Running,
    TaskState::Running,
    TaskState::Running,
    TaskState::Running,
    TaskState::Killing,
    TaskState::Finished,
    TaskState::Failed,
    TaskState::Killed,
    TaskState::Error,
    TaskState::Gone,
    TaskState::Dropped,
];

pub fn history_steps() -> impl Strategy<Value = HistoryStep> {
    let n = || 0..8usize;
    let force = prop::bool::weighted(0.6);
    let put = (0..5usize, 0..5u32, 0..3u8, 0..3u8, 0..7usize, force);
    let report = (n(), 0..STATES.len(), 0..3u64, prop::bool::weighted(0.1), any::<bool>(), 0..4u32);
    prop_oneof![
        2 => (0..200_000u64).prop_map(HistoryStep::Wait),
        6 => put.prop_map(|(app, instances, command, over, depends, force)| {
            HistoryStep::Put { app, instances, command, over, depends, force }
        }),
        2 => (0..3u8, force).prop_map(|(command, force)| HistoryStep::PutAll { command, force }),
        2 => (n(), force).prop_map(|(app, force)| HistoryStep::Remove { app, force }),
        1 => (n(), force).prop_map(|(app, force)| HistoryStep::Restart { app, force }),
        1 => n().prop_map(|task| HistoryStep::KillAndScale { task }),
        1 => n().prop_map(HistoryStep::Cancel),
        1 => n().prop_map(HistoryStep::Revert),
        1 => n().prop_map(HistoryStep::Retry),
        1 => n().prop_map(HistoryStep::Promote),
        3 => n().prop_map(HistoryStep::EndWatch),
        6 => (n(), prop::bool::weighted(0.1))
            .prop_map(|(deployment, ahead)| HistoryStep::Complete { deployment, ahead }),
        12 => (0..5usize, n(), vec(31_000..31_012u16, 1..4))
            .prop_map(|(app, agent, ports)| HistoryStep::Place { app, agent, ports }),
        2 => (n(), any::<bool>(), any::<bool>())
            .prop_map(|(task, wipe, unhealthy)| HistoryStep::Kill { task, wipe, unhealthy }),
        2 => n().prop_map(HistoryStep::Decommission),
        2 => n().prop_map(HistoryStep::DelayKill),
        2 => n().prop_map(HistoryStep::Inactive),
        1 => n().prop_map(HistoryStep::Expunge),
        1 => n().prop_map(HistoryStep::Reset),
        2 => n().prop_map(HistoryStep::Join),
        1 => n().prop_map(HistoryStep::Lose),
        1 => n().prop_map(HistoryStep::Forget),
        2 => (n(), 0..8u8).prop_map(|(agent, change)| {
            let change = match change {
                0 => SchedulingChange::Cordon,
                1 => SchedulingChange::Drain { timeout_millis: None },
                2 => SchedulingChange::Drain { timeout_millis: Some(50_000) },
                _ => SchedulingChange::Resume,
            };
            HistoryStep::Schedule { agent, change }
        }),
        1 => (n(), any::<bool>()).prop_map(|(agent, withdrawn)| HistoryStep::Names { agent, withdrawn }),
        2 => (n(), 0..8u8, n(), prop::bool::weighted(0.6)).prop_map(|(group, request, variant, force)| {
            HistoryStep::Group { group, request, variant, force }
        }),
        16 => report.prop_map(|(task, state, back, elsewhere, unhealthy, failures)| {
            HistoryStep::Report { task, state: STATES[state], back, elsewhere, unhealthy, failures }
        }),
        2 => (n(), n()).prop_map(|(agent, named)| HistoryStep::ReportAll { agent, named }),
    ]
}

pub fn pick<'a, T>(items: impl Iterator<Item = &'a T>, n: usize) -> Option<&'a T> {
    let items: Vec<&T> = items.collect();
    items.get(n.checked_rem(items.len())?).copied()
}

impl TestState {
    pub fn some_task(&self, n: usize) -> Vec<TaskId> {
        pick(self.state.tasks.keys(), n).cloned().into_iter().collect()
    }

    pub(crate) fn some_agent(&self, n: usize) -> AgentId {
        pick(self.state.agents.keys(), n).cloned().unwrap_or_else(|| AgentId::new("nobody"))
    }

    pub(crate) fn some_deployment(&self, n: usize) -> (DeploymentId, usize) {
        pick(self.state.deployments.values(), n).map_or((deployment(1 << 99), 0), |d| (d.id, d.current_step))
    }

    pub(crate) fn changed_app(
        &self,
        app: usize,
        instances: u32,
        command: u8,
        over: u8,
        depends: usize,
    ) -> App {
        let depends: Vec<&str> = ["/a", "/c", "/g"].get(depends).copied().into_iter().collect();
        // Only the last of the three commands has checks.
        let checks = if command == 2 { json!([check()]) } else { json!([]) };
        let readiness = if command == 2 { json!([readiness_check()]) } else { json!([]) };
        let fields = json!({
            "instances": instances, "cmd": format!("c{command}"), "cpus": 1.5, "dependencies": depends,
            "healthChecks": checks, "readinessChecks": readiness,
            "upgradeStrategy": {"maximumOverCapacity": f64::from(over) / 2.0, "minimumHealthCapacity": 1,
                "canary": u32::from(command == 1)}
        });
        // The last one has a persistent volume.
        if app == PATHS.len() - 1 {
            return App { id: id(PATHS[app]), ..resident(fields) };
        }
        super::cluster::app(PATHS[app], fields)
    }

    pub(crate) fn kill_and_scale(&mut self, task: usize) -> Option<Deploy> {
        let kill = self.some_task(task);
        let entry = self.state.app_of(kill.first()?)?.clone();
        let instances = entry.app.instances.saturating_sub(1);
        let app = App { instances, ..App::clone(&entry.app) };
        Some(Deploy { kill, ..self.change(vec![app]) })
    }

    /// Returns the command of a step in the current state; `None` if there is nothing to propose.
    pub fn command(&mut self, step: &HistoryStep) -> Option<Command> {
        let reason = KillReason::Surplus;
        Some(match step.clone() {
            HistoryStep::Wait(millis) => {
                self.advance(millis);
                return None;
            }
            HistoryStep::Put { app, instances, command, over, depends, force } => {
                let put = vec![self.changed_app(app, instances, command, over, depends)];
                Command::Deploy(Deploy { force, ..self.change(put) })
            }
            HistoryStep::PutAll { command, force } => {
                let apps = self.state.apps.values().filter(|entry| !entry.is_removed);
                let command = Some(format!("c{command}"));
                let put = apps.map(|entry| App { cmd: command.clone(), ..App::clone(&entry.app) }).collect();
                Command::Deploy(Deploy { force, ..self.change(put) })
            }
            HistoryStep::Remove { app, force } => {
                Command::Deploy(Deploy { force, remove: vec![id(PATHS[app % 5])], ..self.change(vec![]) })
            }
            HistoryStep::Restart { app, force } => {
                Command::Deploy(Deploy { force, restart: vec![id(PATHS[app % 5])], ..self.change(vec![]) })
            }
            HistoryStep::KillAndScale { task } => Command::Deploy(self.kill_and_scale(task)?),
            HistoryStep::Cancel(n) => Command::CancelDeployment { id: self.some_deployment(n).0 },
            HistoryStep::Revert(n) => {
                let deployment = self.change(vec![]).id;
                Command::RevertDeployment { id: self.some_deployment(n).0, deployment }
            }
            HistoryStep::Retry(n) => Command::RetryDeployment { id: self.some_deployment(n).0 },
            HistoryStep::Promote(n) => Command::PromoteCanaries { app: id(PATHS[n % 5]) },
            HistoryStep::EndWatch(n) => Command::EndWatch { tasks: self.some_task(n) },
            HistoryStep::Complete { deployment, ahead } => {
                let (id, step) = self.some_deployment(deployment);
                Command::CompleteStep { id, step: step + usize::from(ahead) }
            }
            HistoryStep::Place { app, agent, ports } => Command::Place(self.placements(app, agent, &ports)?),
            HistoryStep::Kill { task, wipe, unhealthy } => {
                let reason = if unhealthy { KillReason::Unhealthy } else { KillReason::Requested };
                Command::KillTasks { tasks: self.some_task(task), wipe, reason }
            }
            HistoryStep::Decommission(n) => Command::Decommission { tasks: self.some_task(n), reason },
            HistoryStep::DelayKill(n) => Command::DelayKill { tasks: self.some_task(n) },
            HistoryStep::Inactive(n) => Command::MarkInactive { tasks: self.some_task(n) },
            HistoryStep::Expunge(n) => Command::Expunge { tasks: self.some_task(n) },
            HistoryStep::Reset(n) => Command::ResetDelay { app: id(PATHS[n % 5]) },
            HistoryStep::Join(n) => {
                let known = (n < 6).then(|| self.some_agent(n));
                Command::RegisterAgent { id: known, info: info_with_disk() }
            }
            HistoryStep::Lose(n) => Command::MarkAgentLost { id: self.some_agent(n) },
            HistoryStep::Forget(n) => Command::ForgetAgent { id: self.some_agent(n) },
            HistoryStep::Schedule { agent, change } => {
                Command::SetScheduling { agent: self.some_agent(agent), change }
            }
            HistoryStep::Names { agent, withdrawn } => {
                Command::WithdrawNames { agents: vec![self.some_agent(agent)], withdrawn }
            }
            HistoryStep::Group { group, request, variant, force } => {
                Command::Group(self.group_command(group, request, variant, force))
            }
            HistoryStep::Report { .. } | HistoryStep::ReportAll { .. } => return self.report_of(step),
        })
    }

    pub(crate) fn group_command(
        &mut self,
        group: usize,
        request: u8,
        variant: usize,
        force: bool,
    ) -> GroupCommand {
        let group = GroupId::parse(["/", "/g", "/g/h", "/a", "/e", "/g/x"][group % 6]).unwrap();
        let put: Vec<App> = (0..PATHS.len())
            .filter(|app| GroupId::of_app(&id(PATHS[*app])) == group && variant & (1 << app) != 0)
            .map(|app| self.changed_app(app, 1, 0, 0, 9))
            .collect();
        let dependencies =
            [None, Some(vec![]), Some(vec!["/c"]), Some(vec!["/g/h", "/e"])][variant % 4].clone();
        let definition = GroupDefinition {
            id: group.clone(),
            dependencies: dependencies
                .map(|all| all.into_iter().map(|id| GroupId::parse(id).unwrap()).collect()),
            enforce_role: [None, Some(true), Some(false)][variant % 3],
            replaces_apps: variant.is_multiple_of(2),
            replaces_groups: variant > 4,
        };
        let (has_apps, groups) = (request < 4, vec![definition]);
        let request = match request {
            0 | 1 => GroupRequest::Put(groups),
            2 => GroupRequest::Create(groups),
            3 => GroupRequest::Apply { name: format!("n{}", variant % 2), prune: variant > 3, groups },
            4 => GroupRequest::Scale { group: group.clone(), factor: [0.0, 0.5, 2.0][variant % 3] },
            5 => {
                let versions = self.state.group_versions(&group);
                let version = versions.get(variant).copied().unwrap_or_default();
                GroupRequest::RollBack { group: group.clone(), version }
            }
            6 => GroupRequest::Remove { group: group.clone() },
            _ => return GroupCommand::EnforceRole { group, enforce_role: variant.is_multiple_of(2) },
        };
        let deploy = Deploy { force, ..self.change(if has_apps { put } else { Vec::new() }) };
        GroupCommand::Deploy(Box::new(GroupDeploy {
            parts: Default::default(),
            deploy,
            request,
            address: group,
            if_match: None,
            release: None,
        }))
    }

    pub fn placements(&self, app: usize, agent: usize, ports: &[u16]) -> Option<Vec<Placement>> {
        let version = self.state.apps.get(&id(PATHS[app]))?.app.version;
        let agent = self.some_agent(agent);
        let place = |port: &u16| Placement {
            app: id(PATHS[app]),
            version,
            agent: agent.clone(),
            host_ports: vec![*port],
            devices: Vec::new(),
        };
        Some(ports.iter().map(place).collect())
    }

    pub fn report_of(&self, step: &HistoryStep) -> Option<Command> {
        Some(match step {
            HistoryStep::Report { task, state, back, elsewhere, unhealthy, failures } => {
                let task = self.state.tasks.get(self.some_task(*task).first()?)?;
                let unknown_task = TaskId { incarnation: u32::MAX, ..task.id.clone() };
                let task_id = if *elsewhere && *unhealthy { &unknown_task } else { &task.id };
                let report = self.task_report(task_id, (task.seq + 1).saturating_sub(*back), *state);
                let agent = if *elsewhere { self.some_agent(0) } else { task.agent.clone() };
                let health = vec![health(0, *failures)];
                let readiness = vec![ready(*failures != 1)];
                let reports = vec![TaskReport { unhealthy_kill: *unhealthy, health, readiness, ..report }];
                Command::Report { agent, complete: false, reports }
            }
            HistoryStep::ReportAll { agent, named } => {
                let agent = self.some_agent(*agent);
                let known = self.state.tasks_on(&agent).take(*named);
                let reports =
                    known.map(|task| self.task_report(&task.id, task.seq, TaskState::Running)).collect();
                Command::Report { agent, complete: true, reports }
            }
            _ => return None,
        })
    }
}

pub fn check() -> Value {
    json!({"protocol": "HTTP", "delaySeconds": 0, "gracePeriodSeconds": 300, "timeoutSeconds": 5,
        "intervalSeconds": 60, "ipProtocol": "IPv4", "maxConsecutiveFailures": 2})
}

pub fn readiness_check() -> Value {
    json!({"name": "ready", "protocol": "HTTP", "path": "/", "portName": "web", "intervalSeconds": 30,
        "timeoutSeconds": 10, "httpStatusCodesForReady": [200], "preserveLastResponse": false})
}

/// Returns the result of a check that has failed this number of times in a row.
pub fn health(check: u32, failures: u32) -> HealthReport {
    HealthReport {
        check,
        alive: failures == 0,
        consecutive_failures: failures,
        first_success: None,
        last_success: None,
        last_failure: None,
        last_failure_cause: None,
    }
}

pub fn ready(ready: bool) -> ReadinessReport {
    ReadinessReport { name: "ready".to_owned(), ready, last_response: None }
}

/// Returns the state after each step of a history.
pub fn states(steps: &[HistoryStep]) -> Vec<State> {
    let mut test = TestState::new(2);
    let state = |step| {
        if let Some(command) = test.command(step) {
            test.run(command);
        }
        test.state.clone()
    };
    steps.iter().map(state).collect()
}
