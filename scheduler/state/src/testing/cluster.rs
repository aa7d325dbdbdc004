//! A small cluster, and functions that apply commands to it.

use std::net::{IpAddr, Ipv4Addr};

use base::ids::{AgentId, AppId, DeploymentId, TaskId};
use base::time::Timestamp;
use serde_json::{Value, json};
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::wire::{AgentInfo, TaskReport, TaskState};
use uuid::Uuid;

use crate::*;

/// Returns a canonical definition: 0.1 cores, one dynamic port, 3 instances, no surplus and no shortage
/// allowed in upgrades. `fields` replace those of the same name.
pub fn app(id: &str, fields: Value) -> App {
    let mut document = json!({
        "id": id, "backoffFactor": 2, "backoffSeconds": 10, "cmd": "sleep 1000", "cpus": 0.1, "disk": 0,
        "executor": "", "gpus": 0, "instances": 3, "killSelection": "YOUNGEST_FIRST", "labels": {},
        "maxLaunchDelaySeconds": 300, "mem": 32, "networks": [{"mode": "host"}],
        "portDefinitions": [{"labels": {}, "port": 0, "protocol": "tcp"}], "requirePorts": false,
        "role": "*", "unreachableStrategy": {"inactiveAfterSeconds": 60, "expungeAfterSeconds": 120},
        "upgradeStrategy": {"maximumOverCapacity": 0, "minimumHealthCapacity": 1},
        "version": "1970-01-01T00:00:00.000Z"
    });
    let fields = fields.as_object().expect("an object").clone();
    document.as_object_mut().expect("an object").extend(fields);
    serde_json::from_value(document).expect("a canonical definition")
}

pub fn id(path: &str) -> AppId {
    AppId::parse(path).unwrap()
}

pub fn deployment(n: u128) -> DeploymentId {
    DeploymentId(Uuid::from_u128(n))
}

pub fn info(cpus_milli: u64) -> AgentInfo {
    AgentInfo {
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        hostname: "10.0.0.1".to_owned(),
        ip: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
        capacity: Resources { cpus_milli, mem_mib: 8192, disk_mib: 0, gpus: 0 },
        ports: vec![(31_000, 32_000)],
        attributes: [("rack".to_owned(), "r1".to_owned())].into(),
        runtimes: Runtimes::default(),
        version: "0.1.0".to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    }
}

/// Returns the properties of an agent with 10 cores and room for persistent volumes.
pub fn info_with_disk() -> AgentInfo {
    let info = info(10_000);
    let capacity = Resources { disk_mib: 100, ..info.capacity };
    AgentInfo { capacity, version: "0.3.0".to_owned(), ..info }
}

/// A state under test. Time only moves through `advance`.
pub struct TestState {
    pub state: State,
    pub at: u64,
    pub events: Vec<Event>,
    /// The log entries that [`Self::run`] has applied.
    pub log: Vec<CommandEntry>,
    pub deployments: u128,
}

impl TestState {
    /// Creates a cluster with this number of agents, each with 10 cores.
    pub fn new(agents: usize) -> Self {
        let state = State::default();
        let mut test = Self { state, at: 1_000_000, events: vec![], log: vec![], deployments: 0 };
        test.run(Command::Bootstrap { cluster_id: Uuid::from_u128(7) });
        for _ in 0..agents {
            test.run(Command::RegisterAgent { id: None, info: info(10_000) });
        }
        test
    }

    /// Creates a cluster with this number of agents, and with apps whose deployment is complete.
    #[cfg(test)]
    pub(crate) fn with_settled(agents: usize, apps: Vec<App>) -> Self {
        let mut test = Self::new(agents);
        test.settle(apps);
        test
    }

    /// Applies one command and keeps its events.
    pub fn run(&mut self, command: Command) -> Outcome {
        let batch = CommandEntry { at: Timestamp::from_millis(self.at), seed: 1, commands: vec![command] };
        self.log.push(batch.clone());
        let (mut outcomes, applied) = self.state.apply(self.state.index + 1, batch);
        assert_eq!(applied.index, self.state.index);
        self.events = applied.events;
        outcomes.remove(0)
    }

    pub fn advance(&mut self, millis: u64) {
        self.at += millis;
    }

    /// Returns a change with the next deployment id that expects the current versions.
    pub fn change(&mut self, put: Vec<App>) -> Deploy {
        self.deployments += 1;
        let put = put.into_iter().map(|app| PutApp::replacing_current(&self.state, app));
        Deploy { put: put.collect(), ..Deploy::new(deployment(self.deployments)) }
    }

    pub fn deploy(&mut self, put: Vec<App>) -> Outcome {
        let deploy = self.change(put);
        self.run(Command::Deploy(deploy))
    }

    /// Deploys and completes the deployment's steps.
    pub fn settle(&mut self, put: Vec<App>) {
        let outcome = self.deploy(put);
        assert!(matches!(outcome, Outcome::Deployed { .. }), "{outcome:?}");
        self.complete_all();
    }

    /// Applies a change that removes an app.
    pub fn remove(&mut self, path: &str) -> Outcome {
        let remove = Deploy { remove: vec![id(path)], ..self.change(vec![]) };
        self.run(Command::Deploy(remove))
    }

    pub fn complete_all(&mut self) {
        while let Some((id, step)) = self.state.deployments.values().next().map(|d| (d.id, d.current_step)) {
            self.run(Command::CompleteStep { id, step });
        }
    }

    pub fn agent(&self, n: usize) -> AgentId {
        self.state.agents.keys().nth(n).unwrap().clone()
    }

    pub fn entry(&self, path: &str) -> &AppEntry {
        self.state.apps.get(&id(path)).unwrap()
    }

    /// Returns the version that a rollback of `/web` goes back to.
    pub fn rollback_target(&self) -> Option<Timestamp> {
        self.state.rollback_target(self.entry("/web"), Timestamp::from_millis(self.at))
    }

    pub fn placement(&self, path: &str, agent: usize, port: u16) -> Placement {
        let version = self.entry(path).app.version;
        let (app, agent, host_ports) = (id(path), self.agent(agent), vec![port]);
        Placement { app, version, agent, host_ports, devices: Vec::new() }
    }

    /// Places `ports.len()` tasks of the app on an agent and returns all tasks of the app.
    pub fn place(&mut self, path: &str, agent: usize, ports: &[u16]) -> Vec<TaskId> {
        let placements = ports.iter().map(|port| self.placement(path, agent, *port)).collect();
        self.run(Command::Place(placements));
        self.tasks(path)
    }

    /// Places a task of the app on an agent. The first task of the app then reports that it runs, and is returned.
    pub fn start_task(&mut self, path: &str, agent: usize, port: u16) -> TaskId {
        let task = self.place(path, agent, &[port]).remove(0);
        self.report_state(&task, TaskState::Running);
        task
    }

    pub fn tasks(&self, path: &str) -> Vec<TaskId> {
        self.state.tasks_of(&id(path)).map(|task| task.id.clone()).collect()
    }

    pub fn task(&self, id: &TaskId) -> &Task {
        &self.state.tasks[id]
    }

    pub fn task_report(&self, task: &TaskId, seq: u64, state: TaskState) -> TaskReport {
        let report = TaskReport::new(task.clone(), seq, state, Timestamp::from_millis(self.at));
        TaskReport { message: "so it is".to_owned(), ..report }
    }

    pub fn report(&mut self, report: TaskReport) -> Outcome {
        let agent = match self.state.tasks.get(&report.task) {
            Some(task) => task.agent.clone(),
            None => self.agent(0),
        };
        self.run(Command::Report { agent, complete: false, reports: vec![report] })
    }

    /// Reports a state of a task, by its agent, with the next sequence number.
    pub fn report_state(&mut self, task: &TaskId, state: TaskState) {
        let seq = self.state.tasks.get(task).map_or(1, |task| task.seq + 1);
        let report = self.task_report(task, seq, state);
        self.report(report);
    }

    /// Creates a cluster with a running app whose tasks are all on agent 0.
    pub fn with_running(app: App) -> (Self, Vec<TaskId>) {
        let mut test = Self::new(2);
        let tasks = test.run_app(app);
        (test, tasks)
    }

    /// Creates an app whose tasks all run on agent 0.
    pub fn run_app(&mut self, app: App) -> Vec<TaskId> {
        let (path, instances) = (app.id.to_string(), app.instances as u16);
        self.settle(vec![app]);
        let ports: Vec<u16> = (31_000..31_000 + instances).collect();
        let tasks = self.place(&path, 0, &ports);
        assert_eq!(tasks.len(), instances as usize, "{:?}", self.events);
        tasks.iter().for_each(|task| self.report_state(task, TaskState::Running));
        tasks
    }
}

pub fn resident(fields: Value) -> App {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    let mut all = json!({
        "container": {"type": "MESOS", "volumes": [volume]},
        "residency": {"relaunchEscalationTimeoutSeconds": 3600, "taskLostBehavior": "WAIT_FOREVER"},
        "unreachableStrategy": "disabled",
    });
    all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    app("/db", all)
}

/// Returns the app `/db`, with three members and a primary. `fields` replace those of the same name.
pub fn members(fields: Value) -> App {
    let mut document = json!({"id": "/db", "cmd": "db", "cpus": 0.1, "mem": 32, "instances": 3, "members": true,
        "primaryCheck": {"path": "/primary"}, "portDefinitions": [{"port": 0, "labels": {"VIP_0": "/members:1"}}],
        "container": {"type": "MESOS", "volumes": [{"containerPath": "data", "mode": "RW", "persistent": {"size": 10}}]}});
    fields.as_object().into_iter().flatten().for_each(|(key, value)| document[key] = value.clone());
    spec::app::create(&document, &spec::validation::features::Features::default()).expect("it is valid")
}

/// Returns the report of a running task with this result of its `primaryCheck`.
pub fn primary_report(task: &Task, passes: bool) -> TaskReport {
    let name = spec::app::PrimaryCheck::RESULT.to_owned();
    let readiness = Vec::from_iter(passes.then_some(spec::wire::ReadinessReport {
        name,
        ready: true,
        last_response: None,
    }));
    TaskReport {
        readiness,
        ..TaskReport::new(task.id.clone(), task.seq + 1, TaskState::Running, task.staged_at)
    }
}

/// Returns the app `/shop/web`, which mounts the shared volume `/shop/cache` and may exclude it from backups.
pub fn with_cache(is_excluded: bool) -> App {
    let document = json!({"id": "/shop/web", "container": {"docker": {"image": "shop"}},
        "sharedVolumes": [{"name": "cache", "target": "/cache"}], "backupExclude": Vec::from_iter(is_excluded.then_some("cache"))});
    spec::app::create(&document, &spec::validation::features::Features::default()).expect("it is valid")
}

/// Returns `/site/db` as Compose deploys it on `machine` with `/srv/db:/data`.
pub fn with_host_path(machine: &str) -> App {
    let volumes = json!([{"hostPath": "/srv/db", "containerPath": "/data", "mode": "RW"}]);
    let document = json!({"id": "/site/db", "cpus": 0.1, "mem": 32, "portDefinitions": [{"port": 0}],
        "container": {"docker": {"image": "db"}, "volumes": volumes},
        "sharedVolumes": [{"name": "host.srv--db", "target": "/.gantry/host.srv--db"}],
        "labels": {"gantry.hostPaths.machines": machine}, "constraints": [["hostname", "LIKE", machine]]});
    spec::app::create(&document, &spec::validation::features::Features::default()).expect("it is valid")
}
