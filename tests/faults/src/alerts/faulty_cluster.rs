//! A cluster with the ten faults that apps and machines have most often, made on purpose. A test checks that
//! `clusterctl` names the cause of each, and `cargo xtask alerts` that each raises an alert.

use anyhow::{Context, ensure};
use harness::cargo::check_exit;
use harness::{Daemon, EngineRelay, ProcessCluster, RelayMode, RestClient, SmallDisk, docker, programs_dir};
use serde_json::{Value, json};

/// A fault, and how it shows.
#[derive(Clone, Copy, Debug)]
pub struct KnownFault {
    /// The app or the host that has it.
    pub place: &'static str,
    /// The cause, in the words of `clusterctl status`.
    pub cause: &'static str,
    /// The alert that it raises.
    pub alert: &'static str,
}

const fn fault(place: &'static str, cause: &'static str, alert: &'static str) -> KnownFault {
    KnownFault { place, cause, alert }
}

/// The faults that [`FaultyCluster::make_faults`] makes.
pub const FAULTS: [KnownFault; 10] = [
    fault("/image", "cannot pull image scratch", "GantryAppFailing"),
    fault("/exit", "no configuration found", "GantryAppFailing"),
    fault("/memory", "Memory limit exceeded", "GantryAppOutOfMemory"),
    fault("/health", "HTTP status 500", "GantryAppDown"),
    fault("/port", "ports not available", "GantryAppDown"),
    fault("/dependent", "/database has to run first", "GantryAppDown"),
    fault("/large", "not enough cpus", "GantryAppDown"),
    fault("agent-docker", "Docker does not answer", "GantryMachineCondition"),
    fault("agent-disk", "is nearly full", "GantryMachineCondition"),
    fault("agent-lost", "it has not responded for", "GantryAgentDown"),
];

/// An app without a fault. It has the port that the app `/port` wants.
pub const GOOD_APP: &str = "/good";

/// A master and four agents. Apps run on the first one; the others are there to fail.
pub struct FaultyCluster {
    _master: Daemon,
    _agents: [Daemon; 3],
    lost: Daemon,
    relay: EngineRelay,
    disk: SmallDisk,
    /// The addresses and directories. It is dropped last, and removes the tasks.
    pub cluster: ProcessCluster,
}

impl FaultyCluster {
    /// Starts the cluster without a fault. Only root can, because it mounts a small disk.
    pub fn start() -> anyhow::Result<Self> {
        let mut cluster = ProcessCluster::new()?;
        // The silent agent stays silent, and is not declared lost meanwhile.
        cluster.master_args = ["--agent-timeout", "2h"].map(str::to_owned).into();
        cluster.agent_args = vec!["--usage-interval".to_owned(), "1s".to_owned()];
        let disk = SmallDisk::mount(&cluster.path("agent-disk"), "32m")?;
        let relay = EngineRelay::start(cluster.path("relay"), docker::socket())?;
        let master = cluster.master()?;
        cluster.engine = Some(relay.socket.clone());
        let docker = cluster.agent("agent-docker", "docker")?;
        cluster.engine = None;
        let agents = [cluster.agent("agent-1", "auto")?, docker, cluster.agent("agent-disk", "process")?];
        let lost = cluster.agent("agent-lost", "process")?;
        let started = Self { _master: master, _agents: agents, lost, relay, disk, cluster };
        let cluster = &started.cluster;
        cluster.wait_for_agents(4)?;
        // An upgrade ends the old task first, because both want the same port.
        let fields = json!({"requirePorts": true, "portDefinitions": [{"port": cluster.first_port}],
            "upgradeStrategy": {"minimumHealthCapacity": 0, "maximumOverCapacity": 0}});
        cluster.create_app(&app(GOOD_APP, &fields))?;
        cluster.wait_until_running(GOOD_APP, 1)?;
        Ok(started)
    }

    /// Makes all [`FAULTS`].
    pub fn make_faults(&mut self) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        let actor = programs_dir()?.join("actor").display().to_string();
        // Docker refuses to pull an image of this name.
        let image = json!({"type": "DOCKER", "docker": {"image": "scratch"}});
        let check = json!([{"protocol": "HTTP", "path": "/ready", "gracePeriodSeconds": 0, "intervalSeconds": 1,
            "maxConsecutiveFailures": 0}]);
        let serve = json!({"cmd": format!("exec {actor} serve"), "env": {"READY_AFTER_MILLIS": "1000000000"},
            "portDefinitions": [{"port": 0}], "healthChecks": check});
        let ports = json!({"requirePorts": true, "portDefinitions": [{"port": cluster.first_port}]});
        for (id, fields) in [
            ("/image", json!({"container": image, "networks": [{"mode": "host"}]})),
            ("/exit", json!({"cmd": "echo no configuration found >&2; exit 3"})),
            ("/memory", json!({"cmd": format!("exec {actor} hog")})),
            ("/health", serve),
            ("/port", ports),
            ("/large", json!({"cpus": 512})),
        ] {
            cluster.create_app(&app(id, &fields))?;
        }
        let database = app("/database", &json!({"cpus": 1000}));
        let dependent = app("/dependent", &json!({"dependencies": ["/database"]}));
        cluster.request_ok("PUT", "/v2/apps", &json!([database, dependent]))?;
        self.relay.set(RelayMode::Closed);
        // It ends with an error when the disk is full.
        let _full = std::fs::write(self.disk.dir.join("filler"), vec![1; 64 << 20]);
        self.lost.kill()
    }

    /// Fails unless `clusterctl` names the cause of a fault within two commands: `status` lists machines with their
    /// problems, and `status APP` explains one app.
    pub fn check_diagnosis(&self, fault: &KnownFault) -> anyhow::Result<()> {
        let text = if fault.place.starts_with('/') {
            self.output(&["status", fault.place])?
        } else {
            let (status, row) = (self.output(&["status"])?, format!("agent {}", fault.place));
            let problem = status.lines().skip_while(|line| !line.contains(&row)).take(2);
            problem.collect::<Vec<_>>().join("\n")
        };
        ensure!(text.contains(fault.cause), "{text}");
        Ok(())
    }

    /// Returns the output of a `clusterctl` command, which must succeed.
    pub fn output(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.cluster.clusterctl(args)?.output()?;
        let error = || String::from_utf8_lossy(&output.stderr).into_owned();
        check_exit(output.status, format!("clusterctl {}: {}", args.join(" "), error()))?;
        String::from_utf8(output.stdout).context("the output is text")
    }
}

/// Returns an app with one task on the first agent, and with these fields.
fn app(id: &str, fields: &Value) -> Value {
    let mut app = json!({"id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 32, "portDefinitions": [],
        "taskKillGracePeriodSeconds": 1, "constraints": [["hostname", "IS", "agent-1"]]});
    for (name, value) in fields.as_object().into_iter().flatten() {
        app[name] = value.clone();
    }
    app
}
