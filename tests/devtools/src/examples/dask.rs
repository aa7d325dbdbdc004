//! A Dask cluster whose workers are scaled and killed while a job uses it: the result must be that of one process.

use std::process::Command;

use anyhow::{Context, ensure};
use api::TaskList;
use harness::python::PythonEnv;
use serde_json::{Value, json};

use super::client::{self, ClusterClient};
use super::cluster::{Disruption, ExampleCluster};
use super::{document, folder, output_of, set_env};

/// What scheduler, workers and client need.
pub const DASK: PythonEnv = PythonEnv {
    name: "dask",
    packages: &["dask==2024.8.0", "distributed==2024.8.0"],
    probe: "import distributed",
};

const WORKER_APP: &str = "/dask/worker";
/// Number of workers for which the job waits. The cluster begins with two.
const WORKERS: u64 = 6;

/// Starts the apps, runs the job and scales the workers meanwhile.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let client = &cluster.client;
    let program = folder("dask").join("pi.py");
    let expected = output_of(Command::new(DASK.interpreter()).arg(program))?;
    let mut apps = document("dask/apps.json")?;
    for app in apps.as_array_mut().context("a list of apps")? {
        app["env"]["PYTHON"] = json!(DASK.interpreter());
    }
    client.request("PUT", "/v2/apps?partialUpdate=false", &apps)?;

    let mut job = document("dask/pi.json")?;
    set_env(&mut job, "PYTHON", DASK.interpreter());
    set_env(&mut job, "EXAMPLE", folder("dask"));
    set_env(&mut job, "WORKERS", WORKERS.to_string());
    set_env(&mut job, "PAUSE", "0.4");
    let run = client.start_run(&job)?;
    run.wait_for_output("", "batch 5 of")?;
    let path = format!("/v2/apps{WORKER_APP}?force=true");
    client.request("PUT", &path, &json!({"instances": WORKERS}))?;
    run.wait_for_output("", "batch 60 of")?;
    let workers = client.tasks_of_app(WORKER_APP)?;
    cluster.disrupt(disruption, workers.first().context("there are no workers")?)?;
    run.wait_for_success(disruption)?;
    let printed = run.result("")?;
    let (last, wanted) = (printed.lines().last(), expected.lines().last());
    ensure!(last.is_some() && last == wanted, "expected {wanted:?}, printed:\n{printed}");
    run.remove()?;
    remove_apps(client)
}

/// Removes the apps, and waits until their tasks have ended.
fn remove_apps(client: &ClusterClient) -> anyhow::Result<()> {
    client.request("DELETE", "/v2/groups/dask?force=true", &Value::Null)?;
    client::wait("the tasks of Dask to end", || {
        let TaskList { tasks } = client.get("/v2/tasks")?;
        ensure!(tasks.is_empty(), "{tasks:?}");
        Ok(())
    })
}
