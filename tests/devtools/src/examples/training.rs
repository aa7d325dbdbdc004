//! Eight processes that continue with a saved model after a failure: the final model must be right.

use std::path::Path;

use anyhow::ensure;
use harness::{cargo, python};
use serde_json::Value;

use super::cluster::{Disruption, ExampleCluster};
use super::{document, folder, set_env};

/// Returns the job, which keeps its files in this folder.
pub fn job(work: &Path) -> anyhow::Result<Value> {
    let mut job = document("training/job.json")?;
    set_env(&mut job, "PYTHON", python::plain_interpreter()?);
    set_env(&mut job, "EXAMPLE", folder("training"));
    set_env(&mut job, "WORK", work);
    Ok(job)
}

/// Runs the job.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let run = cluster.client.start_run(&job(&cargo::scratch_dir("training")?)?)?;
    run.wait_for_output("chief-0", "step 30 of")?;
    cluster.disrupt(disruption, &run.wait_for_output("worker-1", "")?)?;
    run.wait_for_success(disruption)?;
    let printed = run.result("chief-0")?;
    ensure!(printed.contains("step 100 of 100: the model is right"), "{printed}");
    run.remove()
}
