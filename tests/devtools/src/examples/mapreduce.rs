//! MapReduce with a slow worker, and another one that is killed: the output must be that of one process, byte for byte.

use std::process::Command;

use anyhow::ensure;
use harness::python;

use super::cluster::{Disruption, ExampleCluster};
use super::{document, folder, output_of, set_env};

/// The worker that never finishes its task.
const SLOW: &str = "3";

/// Runs the job.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let (python, texts) = (python::plain_interpreter()?, folder("search-engine").join("corpus"));
    let program = folder("mapreduce").join("mapreduce.py");
    let expected = output_of(Command::new(&python).arg(program).env("TEXTS", &texts))?;
    let mut job = document("mapreduce/job.json")?;
    set_env(&mut job, "PYTHON", python);
    set_env(&mut job, "EXAMPLE", folder("mapreduce"));
    set_env(&mut job, "TEXTS", texts);
    set_env(&mut job, "PAUSE", "0.5");
    set_env(&mut job, "SLOW", SLOW);
    let run = cluster.client.start_run(&job)?;
    let coordinator = run.wait_for_output("coordinator-0", "5 of")?;
    cluster.disrupt(disruption, &run.wait_for_output("worker-1", "map")?)?;
    run.wait_for_success(disruption)?;
    let printed = run.result("coordinator-0")?;
    ensure!(printed == expected, "expected:\n{expected}\nprinted:\n{printed}");
    // The coordinator may have been on the machine that has failed. The next one does not know what the slow worker does.
    if disruption != Disruption::Machine {
        let progress = cluster.client.output(&coordinator)?;
        ensure!(
            progress.contains(&format!("instead of worker-{SLOW}")),
            "no task was given to another worker"
        );
    }
    run.remove()
}
