//! An all-reduce over Debian's `mpich`, whose processes Gantry starts instead of ssh.

use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use harness::cargo::{root, run_command};
use harness::packages::{self, PackagedProgram};

use super::cluster::{Disruption, ExampleCluster};
use super::{document, folder, set_env};

const COMPILER: &str = "mpicc.mpich";
/// The package with the headers, which also brings the compiler and what runs the program.
const PACKAGE: &str = "libmpich-dev";
pub const PROGRAMS: [PackagedProgram; 1] = [(COMPILER, PACKAGE)];

/// Returns the path of the compiled program.
pub fn program() -> PathBuf {
    root().join("target/xtask/allreduce")
}

/// Installs MPICH unless its compiler finds `mpi.h`. Debian's `mpich` alone has the compiler, but no headers.
pub fn ensure_mpich() -> anyhow::Result<()> {
    let probe = Command::new(COMPILER).args(["-E", "-include", "mpi.h", "-x", "c", "/dev/null"]).output();
    if probe.is_ok_and(|output| output.status.success()) { Ok(()) } else { packages::install(&[PACKAGE]) }
}

/// Installs MPICH if it is missing, and compiles the program.
pub fn install() -> anyhow::Result<()> {
    ensure_mpich()?;
    std::fs::create_dir_all(root().join("target/xtask"))?;
    run_command(
        Command::new(COMPILER).args(["-O2", "-o"]).arg(program()).arg(folder("mpi").join("allreduce.c")),
    )
}

/// Runs the program. Its first process prints the result, and `mpiexec` passes it on.
pub fn run(cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
    let mut job = document("mpi/job.json")?;
    set_env(&mut job, "PROGRAM", program());
    set_env(&mut job, "PAUSE", "0.5");
    let run = cluster.client.start_run(&job)?;
    run.wait_for_output("worker-0", "step 3 of")?;
    cluster.disrupt(disruption, &run.wait_for_output("worker-1", "")?)?;
    run.wait_for_success(disruption)?;
    let printed = run.result("worker-0")?;
    ensure!(printed.contains("4 processes: all sums are right"), "{printed}");
    run.remove()
}
