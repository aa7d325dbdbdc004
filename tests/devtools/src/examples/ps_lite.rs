//! The real parameter server of MXNet: all workers must get the right sums.

use anyhow::ensure;
use harness::python::PythonEnv;
use serde_json::Value;

use super::client::{ClusterClient, TaskPlace};
use super::cluster::{Disruption, ExampleCluster};
use super::{document, folder, set_env};

/// What the members need.
pub const MXNET: PythonEnv = PythonEnv {
    name: "ps-lite",
    packages: &["mxnet==1.9.1", "numpy==1.23.5"],
    // With a role in the environment, importing mxnet would already join a job.
    probe: "import os; os.environ.pop('DMLC_ROLE', None); import mxnet",
};

/// Number of workers in the document.
const WORKERS: usize = 4;

/// Runs the members as processes.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let mut job = document("ps-lite/job.json")?;
    set_env(&mut job, "PYTHON", MXNET.interpreter());
    set_env(&mut job, "EXAMPLE", folder("ps-lite"));
    train(&cluster.client, job, disruption, |worker| cluster.disrupt(disruption, worker))
}

/// Runs a training, in the middle of which `disrupt` does something to a worker, and checks the sums.
pub fn train(
    client: &ClusterClient,
    mut job: Value,
    disruption: Disruption,
    disrupt: impl FnOnce(&TaskPlace) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    set_env(&mut job, "PAUSE", "0.4");
    let run = client.start_run(&job)?;
    disrupt(&run.wait_for_output("worker-1", "round 3 of")?)?;
    run.wait_for_success(disruption)?;
    for worker in 0..WORKERS {
        let printed = run.result(&format!("worker-{worker}"))?;
        ensure!(printed.contains(&format!("of {WORKERS}: all sums are right")), "{printed}");
    }
    run.remove()
}
