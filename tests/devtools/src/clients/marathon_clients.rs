//! Tests programs that were written for Marathon against a cluster with real tasks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use harness::cargo::{root, run_command, scratch_dir};
use harness::python::{self, PythonEnv};
use harness::side_by_side::{self, ParallelPart};
use harness::{DevCluster, DevOptions, RestClient, free_address, prometheus};
use serde_json::{Value, json};

/// A Python program that was written for Marathon, and the script in `tests/clients` that uses it.
struct PythonClient {
    environment: &'static PythonEnv,
    script: &'static str,
    /// Number of masters of its cluster.
    masters: u8,
}

/// `marathon-deploy`, and Marathon's own client, on which it is built. Both were written for Python before 3.10, so the scripts first
/// patch `collections`, as the probes do.
const MARATHON: PythonEnv = PythonEnv {
    name: "marathon-clients",
    packages: &["marathon-deploy==3.0.2", "marathon==0.13.0"],
    probe: "import collections, collections.abc as abc; collections.Iterable = abc.Iterable; \
            import marathon_deploy.deploytool",
};
/// The command line of DC/OS.
const DCOS: PythonEnv = PythonEnv {
    name: "dcoscli",
    packages: &["dcoscli==0.6.1"],
    probe: "import collections, collections.abc as abc\n\
            for name in abc.__all__: setattr(collections, name, getattr(abc, name))\n\
            import dcoscli.marathon.main",
};

const PYTHON_CLIENTS: [PythonClient; 3] = [
    PythonClient { environment: &MARATHON, script: "marathon_python.py", masters: 1 },
    PythonClient { environment: &DCOS, script: "dcos_marathon.py", masters: 3 },
    PythonClient { environment: &MARATHON, script: "deploy_tool.py", masters: 1 },
];

/// Runs all clients side by side, each against a cluster of its own. [`install`] has run.
pub fn run(programs: &Path) -> anyhow::Result<()> {
    let scripts = PYTHON_CLIENTS.iter().map(|client| {
        let run = move || run_script(programs, client);
        Box::new(move || run().with_context(|| format!("tests/clients/{}", client.script)))
            as ParallelPart<'_>
    });
    let discovery = || prometheus_discovery(programs).context("Prometheus' discovery");
    side_by_side::run(scripts.chain([Box::new(discovery) as ParallelPart<'_>]))
}

/// Installs the clients.
pub fn install() -> anyhow::Result<()> {
    side_by_side::run([&MARATHON, &DCOS].map(|environment| {
        Box::new(move || python::interpreter_of(environment).map(drop)) as ParallelPart<'_>
    }))
}

/// Returns the interpreters that have marathon-python and the DC/OS CLI, after installing them.
pub fn interpreters() -> anyhow::Result<[PathBuf; 2]> {
    Ok([python::interpreter_of(&MARATHON)?, python::interpreter_of(&DCOS)?])
}

/// Starts a cluster with further arguments. Its tasks run as processes.
fn start_cluster(programs: &Path, scratch: &Path, more: &[&str]) -> anyhow::Result<DevCluster> {
    // The clients replace tasks again and again. With a short TTL the old ones end sooner.
    let more = ["--dns-ttl", "1"].iter().chain(more).map(|&arg| arg.to_owned()).collect();
    DevCluster::start(programs, scratch, &DevOptions { runtime: "process", more, ..DevOptions::default() })
}

/// Runs the script of a client, and prints its output when it has ended.
fn run_script(programs: &Path, client: &PythonClient) -> anyhow::Result<()> {
    let PythonClient { environment, script, masters } = client;
    let scratch = scratch_dir(&format!("{script}-run"))?;
    let names = free_address()?;
    let more = ["--masters", &masters.to_string(), "--mesos-dns-http", &names.to_string()];
    let cluster = start_cluster(programs, &scratch, &more)?;
    let mut command = Command::new(environment.interpreter());
    command.arg(root().join("tests/clients").join(script));
    command.args([cluster.http, names].map(|address| format!("http://{address}")));
    let output = command.env("PYTHONDONTWRITEBYTECODE", "1").output().context("cannot run Python")?;
    print!("clients: {script}\n{}", String::from_utf8_lossy(&output.stdout));
    ensure!(
        output.status.success(),
        "{}\nthe end of the cluster's log:\n{}",
        String::from_utf8_lossy(&output.stderr),
        cluster.daemon.last_lines()
    );
    Ok(())
}

/// Checks that Prometheus finds each port of each task at its address, with the labels of the app and the
/// port.
fn prometheus_discovery(programs: &Path) -> anyhow::Result<()> {
    let scratch = scratch_dir("prometheus-run")?;
    let cluster = start_cluster(programs, &scratch, &[])?;
    let document = scratch.join("app.json");
    let port = |name: &str| json!({"port": 0, "name": name, "labels": {"is": name}});
    let app = json!({
        "id": "/shop/web", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 16, "instances": 2,
        "labels": {"team": "shop"}, "portDefinitions": [port("http"), port("admin")],
    });
    std::fs::write(&document, app.to_string())?;
    run_command(&mut cluster.clusterctl(&["deploy", document.to_str().context("the path is text")?]))?;
    let wanted = wanted_targets(&cluster)?;
    if wanted.len() != 4 {
        bail!("expected 4 targets (two tasks with two ports each), found {wanted:?}");
    }
    let servers = json!({"servers": [format!("http://{}", cluster.http)], "refresh_interval": "1s"});
    let config = json!({"scrape_configs": [{"job_name": "apps", "marathon_sd_configs": [servers]}]});
    let (mut daemon, address) = prometheus::start(&scratch, &config)?;
    daemon.wait_until("Prometheus to find all ports", || {
        let found = targets(address)?;
        ensure!(found == wanted, "expected {wanted:?}, found {found:?}");
        Ok(())
    })?;
    println!("clients: Prometheus has found all {} ports of Marathon's apps", wanted.len());
    Ok(())
}

/// A scrape target: address, task id, app id, label of the app, label of the port.
type ScrapeTarget = [String; 5];

fn wanted_targets(cluster: &DevCluster) -> anyhow::Result<BTreeSet<ScrapeTarget>> {
    let mut targets = BTreeSet::new();
    for task in cluster.tasks()? {
        let ports = task["ports"].as_array().into_iter().flatten();
        for (port, name) in ports.zip(["http", "admin"]) {
            let address = format!("{}:{port}", text(&task["host"]));
            targets.insert([address, text(&task["id"]), text(&task["appId"]), "shop".into(), name.into()]);
        }
    }
    Ok(targets)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the targets that Prometheus has found so far.
fn targets(prometheus: SocketAddr) -> anyhow::Result<BTreeSet<ScrapeTarget>> {
    let answer = prometheus.get("/api/v1/targets?state=active")?;
    let active = answer["data"]["activeTargets"].as_array().into_iter().flatten();
    let target = |found: &Value| {
        let label = |name: &str| text(&found["discoveredLabels"][name]);
        [
            label("__address__"),
            label("__meta_marathon_task"),
            label("__meta_marathon_app"),
            label("__meta_marathon_app_label_team"),
            label("__meta_marathon_port_definition_label_is"),
        ]
    };
    Ok(active.map(target).collect())
}
