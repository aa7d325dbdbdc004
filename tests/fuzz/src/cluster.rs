//! A small cluster state for fuzz targets: three agents, and apps that are defined by documents.

use std::net::IpAddr;

use base::ids::DeploymentId;
use base::time::Timestamp;
use planner::control::{self, ControlSettings, LeaderMemory};
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::validation::features::Features;
use spec::wire::{AgentInfo, TaskReport, TaskState};
use state::{Command, CommandEntry, Deploy, Outcome, PutApp, State, broken_invariants};
use uuid::Uuid;

/// Documents that together use most of the fields of an app.
pub(crate) const EXAMPLE_APPS: [&str; 4] = [
    r#"{"id": "/web", "cmd": "sleep 1", "instances": 3, "cpus": 0.1, "mem": 32, "labels": {"tier": "web"},
        "constraints": [["rack", "GROUP_BY", "2"], ["hostname", "UNLIKE", "node-[9]"]],
        "portDefinitions": [{"port": 0, "name": "http", "labels": {"VIP_0": "web:80"}}],
        "healthChecks": [{"protocol": "HTTP", "path": "/", "portIndex": 0, "intervalSeconds": 2}],
        "readinessChecks": [{"name": "r", "portName": "http", "path": "/"}],
        "upgradeStrategy": {"maximumOverCapacity": 0.5, "minimumHealthCapacity": 0.5}}"#,
    r#"{"id": "/shop/prod/db", "container": {"type": "DOCKER", "docker": {"image": "db:1", "forcePullImage": true,
        "parameters": [{"key": "cap-drop", "value": "ALL"}]}, "volumes": [{"containerPath": "/d", "hostPath": "/v",
        "mode": "RO"}], "portMappings": [{"containerPort": 5432, "hostPort": 0, "protocol": "udp,tcp"}]},
        "networks": [{"mode": "container/bridge"}], "env": {"A": "b"}, "cpus": 1, "mem": 64, "gpus": 0,
        "fetch": [{"uri": "http://a/b.tgz", "extract": true}], "user": "nobody", "role": "*"}"#,
    r#"{"id": "/shop/prod/api", "args": ["a", "b"], "cmd": null, "container": {"type": "MESOS", "docker":
        {"image": "x"}}, "dependencies": ["/shop/prod/db", "../../web"], "instances": 1, "cpus": 0.5, "mem": 16,
        "unreachableStrategy": "disabled", "killSelection": "OLDEST_FIRST", "taskKillGracePeriodSeconds": 3}"#,
    r#"{"id": "old", "cmd": "true", "ports": [0, 8080], "requirePorts": false, "uris": ["http://a/b"], "cpus": 0.1,
        "mem": 16, "acceptedResourceRoles": ["*"], "backoffSeconds": 2, "backoffFactor": 1.5,
        "healthChecks": [{"protocol": "COMMAND", "command": {"value": "true"}}]}"#,
];

/// Time of the first entry, 2020-01-01; each further entry is one second later.
const BEGIN_MILLIS: u64 = 1_577_836_800_000;

/// Applies commands as the next log entry.
pub(crate) fn apply(state: &mut State, commands: Vec<Command>) -> Vec<Outcome> {
    let index = state.index + 1;
    let at = Timestamp::from_millis(BEGIN_MILLIS + index * 1_000);
    state.apply(index, CommandEntry { at, seed: index, commands }).0
}

/// Returns a cluster without apps.
pub(crate) fn empty() -> State {
    let mut state = State::default();
    let agents = (1..=3).map(|n| Command::RegisterAgent { id: None, info: agent(n) });
    let bootstrap = Command::Bootstrap { cluster_id: Uuid::from_u128(7) };
    apply(&mut state, std::iter::once(bootstrap).chain(agents).collect());
    state
}

fn agent(n: u8) -> AgentInfo {
    AgentInfo {
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        hostname: format!("node-{n}"),
        ip: IpAddr::from([10, 0, 0, n]),
        capacity: Resources { cpus_milli: 4_000, mem_mib: 4_096, disk_mib: 1_000, gpus: 1 },
        ports: vec![(31_000, 31_020)],
        attributes: [("rack".to_owned(), format!("r{}", n % 2)), ("n".to_owned(), n.to_string())].into(),
        runtimes: Runtimes::default(),
        version: "0.1.0".to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    }
}

/// Deploys an app as the REST API does.
pub(crate) fn deploy(state: &mut State, app: App) -> Vec<Outcome> {
    let id = DeploymentId(Uuid::from_u128(state.index.into()));
    let deploy = Deploy { force: true, put: vec![PutApp::replacing_current(state, app)], ..Deploy::new(id) };
    apply(state, vec![Command::Deploy(deploy)])
}

/// Runs the control loop a few times, and reports all placed tasks as running.
pub(crate) fn run(state: &mut State) {
    let mut memory = LeaderMemory::default();
    for seed in 0..4 {
        memory.mark_all_dirty(state);
        let step = control::reconcile(state, &mut memory, state.now, seed, &ControlSettings::default());
        apply(state, step.commands.into_iter().flat_map(control::split_command).collect());
        let reports: Vec<Command> = state.tasks.values().map(|task| running(state, task)).collect();
        apply(state, reports);
        let broken = broken_invariants(state);
        assert!(broken.is_empty(), "{broken:?}");
    }
}

fn running(state: &State, task: &state::Task) -> Command {
    let report = TaskReport::new(task.id.clone(), state.index, TaskState::Running, state.now);
    Command::Report { agent: task.agent.clone(), complete: false, reports: vec![report] }
}

/// Returns a cluster with some running apps.
pub(crate) fn with_running_apps() -> State {
    let mut state = empty();
    for document in EXAMPLE_APPS {
        let document = serde_json::from_str(document).expect("JSON");
        let app = spec::app::create(&document, &Features::default());
        deploy(&mut state, app.expect("a valid document"));
    }
    run(&mut state);
    assert!(!state.tasks.is_empty(), "there are tasks");
    state
}
