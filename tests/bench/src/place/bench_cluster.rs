//! The cluster of the placement benchmarks: the replicated state without processes, changed only through its
//! own `apply`. The measured code is the real one; agents and apps are synthetic.

use std::sync::Arc;

use anyhow::Context;
use base::time::Timestamp;
use planner::placement::TaskDemand;
use serde_json::{Value, json};
use spec::app::App;
use spec::primitives::resources::Resources;
use spec::task::runtime::Runtimes;
use spec::wire::AgentInfo;
use state::{AppEntry, AppliedEntry, Command, CommandEntry, Outcome, Placement, State};

/// Number of agents in a rack.
const AGENTS_PER_RACK: usize = 40;
/// First host port for tasks; the range has 1001 ports.
const FIRST_PORT: u16 = 31_000;
/// Time between two log entries in milliseconds.
const MILLIS: u64 = 1;

/// The state and the time of its last log entry.
#[derive(Clone)]
pub struct BenchCluster {
    /// The state after the last entry.
    pub state: State,
    now: Timestamp,
}

impl BenchCluster {
    /// Creates a cluster of equal agents in racks.
    pub fn of(agents: usize) -> Self {
        let infos = (0..agents).map(|n| agent_info(n, Resources { gpus: 0, ..AGENT_CAPACITY }));
        Self::with(infos)
    }

    /// Creates a cluster of these agents.
    pub fn with(agents: impl IntoIterator<Item = AgentInfo>) -> Self {
        let mut cluster = Self { state: State::default(), now: Timestamp::from_millis(1_000) };
        let register = |info| Command::RegisterAgent { id: None, info };
        cluster.apply(agents.into_iter().map(register).collect());
        cluster
    }

    /// Returns the time of the last entry.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Stores the definition of an app, as an accepted deployment would.
    pub fn store_app(&mut self, document: Value) -> anyhow::Result<Arc<App>> {
        let app: App = serde_json::from_value(document).context("not an app")?;
        let app = Arc::new(app);
        self.state.apps.insert(app.id.clone(), Arc::new(AppEntry::new(app.clone())));
        Ok(app)
    }

    /// Stores an app and returns the demand for all its tasks.
    pub fn demand(&mut self, document: Value) -> anyhow::Result<TaskDemand> {
        let app = self.store_app(document)?;
        Ok(TaskDemand { count: app.instances, app })
    }

    /// Places `each` tasks of an app on every agent whose number fulfils `is_selected`.
    pub fn fill(&mut self, app: Value, each: u16, is_selected: impl Fn(usize) -> bool) -> anyhow::Result<()> {
        let app = self.store_app(app)?;
        let agents: Vec<_> = self.state.agents.keys().cloned().enumerate().collect();
        let placement = |agent: &base::ids::AgentId, port| Placement {
            app: app.id.clone(),
            version: app.version,
            agent: agent.clone(),
            host_ports: vec![FIRST_PORT + port],
            devices: Vec::new(),
        };
        for port in 0..each {
            let selected = agents.iter().filter(|(number, _)| is_selected(*number));
            self.place(selected.map(|(_, agent)| placement(agent, port)).collect());
        }
        Ok(())
    }

    /// Places tasks through a log entry.
    pub fn place(&mut self, placements: Vec<Placement>) {
        self.apply(vec![Command::Place(placements)]);
    }

    /// Lets time pass until `at`, unless that is over.
    pub(crate) fn advance_to(&mut self, at: Timestamp) {
        self.now = self.now.max(at);
    }

    /// Applies a log entry with these commands.
    pub(crate) fn apply(&mut self, commands: Vec<Command>) -> (Vec<Outcome>, AppliedEntry) {
        self.now = self.now.plus_millis(MILLIS);
        let index = self.state.index + 1;
        self.state.apply(index, CommandEntry { at: self.now, seed: index, commands })
    }
}

/// Capacity of an agent: 32 cores, 128 GiB of memory, 1 TiB of disk.
pub const AGENT_CAPACITY: Resources =
    Resources { cpus_milli: 32_000, mem_mib: 131_072, disk_mib: 1_048_576, gpus: 0 };

/// Returns the description of the agent with this number.
pub fn agent_info(n: usize, capacity: Resources) -> AgentInfo {
    let attributes = [("rack", format!("r{}", n / AGENTS_PER_RACK)), ("zone", format!("z{}", n % 3))];
    AgentInfo {
        key: None,
        architectures: Vec::new(),
        recorded_protocol: 0,
        outside: Default::default(),
        hostname: format!("node-{n:05}"),
        ip: [127, 0, 0, 1].into(),
        capacity,
        ports: vec![(FIRST_PORT, FIRST_PORT + 1000)],
        attributes: attributes.map(|(name, value)| (name.to_owned(), value)).into(),
        runtimes: Runtimes { docker: None, process: None, hollow: true },
        version: "bench".to_owned(),
        fixed_ports: Vec::new(),
        role: String::new(),
        devices: Vec::new(),
    }
}

/// Returns the document of an app with `instances` tasks and one dynamic port, as `POST /v2/apps` would
/// complete it. `changes` are merged into the document.
pub fn app_document(id: &str, instances: usize, changes: Value) -> Value {
    let mut document = json!({
        "id": id, "cmd": "sleep 1", "cpus": 0.1, "mem": 128, "disk": 0, "gpus": 0, "instances": instances,
        "backoffFactor": 1.15, "backoffSeconds": 1, "maxLaunchDelaySeconds": 300, "executor": "",
        "killSelection": "YOUNGEST_FIRST", "labels": {}, "networks": [{"mode": "host"}],
        "portDefinitions": [{"port": 0, "protocol": "tcp"}], "requirePorts": false, "role": "*",
        "unreachableStrategy": {"inactiveAfterSeconds": 0, "expungeAfterSeconds": 0},
        "upgradeStrategy": {"maximumOverCapacity": 1, "minimumHealthCapacity": 1},
        "version": "1970-01-01T00:00:01.000Z"
    });
    let changes = changes.as_object().into_iter().flatten();
    changes.for_each(|(field, value)| document[field] = value.clone());
    document
}
