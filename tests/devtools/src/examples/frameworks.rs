//! Unchanged programs of PyTorch, MPICH and ps-lite, each started by one `clusterctl run` line on three machines.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use harness::cargo::{self, Profile};
use harness::python;

use super::cluster::ExampleCluster;
use super::{folder, mpi, output_of, ps_lite};

/// More than half of an agent's CPUs, so that no two instances share a machine. The time limit ends a program that hangs.
const OPTIONS: &str = "--cpus 8.5 --mem 2048 --time 10m";

/// Runs the programs one after the other, and checks their results.
pub fn run(cluster: &ExampleCluster) -> anyhow::Result<()> {
    check_variables(cluster)?;
    let (torch, code) = (python::torch_interpreter()?, folder("pytorch"));
    let weights =
        |size: u32| (0..size).map(move |rank| format!("process {rank} of {size}: the weights are right"));
    let options = "--framework pytorch --instances 3";
    expect_lines(cluster, options, &code, &format!("{} train.py", torch.display()), weights(3))?;
    // The `torchrun` of Debian 12 cannot parse the defaults of the last two options.
    expect_lines(
        cluster,
        options,
        &code,
        "torchrun --nproc_per_node 2 --redirects 1 --tee 1 train.py",
        weights(6),
    )?;

    let code = cargo::scratch_dir("allreduce-workdir")?;
    std::fs::copy(mpi::program(), code.join("allreduce"))?;
    for (command, size) in [("./allreduce", 3), ("mpirun -n 6 ./allreduce", 6)] {
        let sums = [format!("{size} processes: all sums are right")];
        // Debian 12's MPICH can hang in `MPI_Finalize` if a process calls it while another one still communicates.
        expect_lines(cluster, "--framework mpi --instances 3 -e PAUSE=0.4", &code, command, sums)?;
    }

    let command = format!("{} train.py", ps_lite::MXNET.interpreter().display());
    let sums = (0..2).map(|rank| format!("worker {rank} of 2: all sums are right"));
    expect_lines(cluster, "--framework ps-lite --instances 2", &folder("ps-lite"), &command, sums)
}

/// Checks that the instances of a gang without a framework are on three machines, and are all told the same.
fn check_variables(cluster: &ExampleCluster) -> anyhow::Result<()> {
    let command = "echo gang=$GANTRY_MAIN_HOST,$GANTRY_MAIN_PORT,$GANTRY_HOSTS";
    let printed = run_line(cluster, "--instances 3", &folder("pytorch"), command)?;
    let told: Vec<&str> = printed.lines().filter_map(|line| Some(line.split_once("gang=")?.1)).collect();
    ensure!(told.len() == 3 && told.iter().all(|line| *line == told[0]), "{printed}");
    let values: Vec<&str> = told[0].split(',').collect();
    let [main, port, hosts @ ..] = &values[..] else { anyhow::bail!("{printed}") };
    let machines: BTreeSet<_> = hosts.iter().filter(|host| !host.is_empty()).collect();
    ensure!(machines.len() == 3 && hosts[0] == *main && port.parse::<u16>().is_ok(), "{printed}");
    Ok(())
}

fn expect_lines(
    cluster: &ExampleCluster,
    options: &str,
    code: &Path,
    command: &str,
    lines: impl IntoIterator<Item = String>,
) -> anyhow::Result<()> {
    let printed = run_line(cluster, options, code, command)?;
    for line in lines {
        ensure!(printed.contains(&line), "`{command}` has not printed {line:?}:\n{printed}");
    }
    Ok(())
}

/// Runs a command with `clusterctl run`, and returns its output.
fn run_line(cluster: &ExampleCluster, options: &str, code: &Path, command: &str) -> anyhow::Result<String> {
    let masters: Vec<String> = cluster.client.0.iter().map(|master| format!("http://{master}")).collect();
    let mut run = Command::new(cargo::programs_dir(Profile::Dev).join("clusterctl"));
    run.args(["--master", &masters.join(","), "run"]).args(options.split(' ')).args(OPTIONS.split(' '));
    output_of(run.arg("--workdir").arg(code).args(["--", command])).with_context(|| command.to_owned())
}
