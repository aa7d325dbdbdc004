//! Builds states for the tests of `feasibility`, `placement` and `control`.

use std::sync::Arc;

use base::ids::{AgentId, AppId, InstanceId, TaskId};
use base::time::Timestamp;
use serde_json::{Value, json};
use spec::app::App;
use spec::job::Job;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::wire::AgentInfo;
use uuid::Uuid;

use crate::model::{Agent, AppEntry, Condition, Goal, MostlyEmpty, Presence, Scheduling, State, Task};

/// Returns an app that runs a command with 0.1 cores and 32 MiB, without ports. `changes` are merged into its
/// definition.
pub fn app(id: &str, changes: Value) -> App {
    let mut document = json!({
        "id": id, "cmd": "sleep 1", "cpus": 0.1, "mem": 32, "disk": 0, "gpus": 0, "instances": 1,
        "backoffFactor": 1.15, "backoffSeconds": 1, "maxLaunchDelaySeconds": 300, "executor": "",
        "killSelection": "YOUNGEST_FIRST", "labels": {}, "networks": [{"mode": "host"}],
        "portDefinitions": [], "requirePorts": false, "role": "*",
        "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0},
        "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
        "version": "1970-01-01T00:00:01.000Z"
    });
    for (field, value) in changes.as_object().expect("an object") {
        document[field] = value.clone();
    }
    serde_json::from_value(document).expect("a valid app")
}

/// Returns a pod of two processes, `web` and `proxy`, after the init container `setup`. `changes` are merged into its document.
pub fn pod(id: &str, changes: Value) -> App {
    let container = |name| json!({"name": name, "exec": {"command": {"shell": name}}, "resources": {"cpus": 0.1, "mem": 32}});
    let mut document = json!({"id": id, "initContainers": [container("setup")], "containers": [container("web"), container("proxy")]});
    document["containers"][0]["endpoints"] = json!([{"name": "http", "hostPort": 0}]);
    for (field, value) in changes.as_object().expect("an object") {
        document[field] = value.clone();
    }
    spec::app::pod::create(&document, &spec::validation::features::Features::default()).expect("a valid pod")
}

/// Returns a job of 1 core and 32 MiB whose document has these fields, and whose `run` has those.
pub fn job(id: &str, fields: Value, run: Value) -> Arc<Job> {
    let mut document = json!({"id": id, "run": {"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"}});
    for (name, value) in run.as_object().expect("an object") {
        document["run"][name] = value.clone();
    }
    for (name, value) in fields.as_object().expect("an object") {
        document[name] = value.clone();
    }
    Arc::new(spec::job::create(&document).expect("a valid job"))
}

/// Returns `n` dynamic ports for host mode.
pub fn dynamic_ports(n: usize) -> Value {
    Value::Array(vec![json!({"port": 0, "protocol": "tcp"}); n])
}

/// Returns the properties of an agent with 4 cores, 1000 MiB and 10 ports from 31000 to 31014; attributes as
/// `rack=a zone=z`.
pub fn info(name: &str, attributes: &str) -> AgentInfo {
    AgentInfo {
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        hostname: name.to_owned(),
        ip: [127, 0, 0, 1].into(),
        capacity: Resources { cpus_milli: 4000, mem_mib: 1000, disk_mib: 10_000, gpus: 0 },
        ports: vec![(31_000, 31_004), (31_010, 31_014)],
        attributes: attributes
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        runtimes: Runtimes { docker: Some("no daemon".to_owned()), process: None, hollow: false },
        version: "test".to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    }
}

/// Adds an agent that is not lost.
pub fn add_agent(state: &mut State, info: AgentInfo) -> AgentId {
    let id = AgentId::new(info.hostname.clone());
    let agent = Agent {
        id: id.clone(),
        info: Arc::new(info),
        presence: Presence::NotLost,
        presence_since: Timestamp::default(),
        names_withdrawn: false,
        names_withdrawn_at: Timestamp::default(),
        scheduling: Scheduling::Eligible,
        scheduling_since: Timestamp::default(),
        former_backends: Default::default(),
        reserved: Resources::default(),
        best_effort: Resources::default(),
        unreserved_mib: 0,
        ports: Default::default(),
        devices: Default::default(),
        tasks: Default::default(),
    };
    if let Some(replaced) = state.agents.get(&id).cloned() {
        state.count_capacity(&replaced, false);
    }
    state.count_capacity(&agent, true);
    state.agents.insert(id.clone(), Arc::new(agent));
    id
}

/// Returns a state with these agents: `("a", "rack=r1")`.
pub fn cluster(agents: &[(&str, &str)]) -> State {
    let mut state = State::default();
    for (name, attributes) in agents {
        add_agent(&mut state, info(name, attributes));
    }
    state
}

/// Adds an app, or replaces its definition.
pub fn add_app(state: &mut State, app: App) -> Arc<App> {
    let app = Arc::new(app);
    let before = state.app(&app.id).map(|entry| entry.app.clone());
    state.index_app(before.as_deref(), Some(&app));
    state.routing.set(&app.id, state.routing.prepare(&app, Some(app.version), state.feature_level()));
    let entry = AppEntry::new(app.clone());
    state.apps.insert(app.id.clone(), Arc::new(entry));
    state.index_agents_of(&app);
    state.add_groups_around(&app.id);
    state.recount_app(&app.id);
    app
}

/// Adds a running task of `app` to an agent, and reserves its resources.
pub fn add_task(state: &mut State, app: &Arc<App>, agent: &AgentId, host_ports: &[u16]) -> TaskId {
    let uuid = Uuid::from_u128(state.tasks.len() as u128 + 1);
    let id = TaskId { instance: InstanceId { owner: app.id.clone().into(), uuid }, incarnation: 1 };
    let staged_at = Timestamp::from_millis(1000 + state.tasks.len() as u64);
    let task = Task {
        id: id.clone(),
        app: app.clone(),
        agent: agent.clone(),
        host_ports: host_ports.into(),
        devices: MostlyEmpty::default(),
        condition: Condition::Running,
        goal: Goal::Running,
        is_migrating: false,
        kill_delayed: false,
        staged_at,
        started_at: Some(staged_at),
        checks_passed_at: None,
        condition_since: staged_at,
        addresses: MostlyEmpty::default(),
        health: MostlyEmpty::default(),
        readiness: MostlyEmpty::default(),
        seq: 0,
        watched_since: None,
        progress: MostlyEmpty::default(),
        memory_kills: 0,
        image_check: Default::default(),
        identity: None,
        waits_to_start: false,
        notice: None,
        evicted: None,
        rare: Default::default(),
    };
    assert!(state.agents.contains_key(agent), "an agent");
    state.insert_task(task);
    id
}

/// Adds a task as it is.
pub fn put_task(state: &mut State, task: Task) {
    state.insert_task(task);
}

/// Sets the quota of a group from its document.
pub fn set_quota(state: &mut State, group: &str, document: &Value) {
    let quota = spec::quota::Quota::create(document).expect("a quota");
    state.put_quota(&base::ids::GroupId::parse(group).expect("a group id"), Some(quota));
}

/// Changes a task.
pub fn update_task(state: &mut State, id: &TaskId, change: impl FnOnce(&mut Task)) {
    state.update_task(id, change).expect("a task");
}

/// Parses an app id.
pub fn app_id(text: &str) -> AppId {
    AppId::parse(text).expect("an app id")
}
