//! `--framework mpi` with Debian's Open MPI, on machines that also have MPICH.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use devtools::examples::ensure_mpich;
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::cargo::{root, run_command};
use harness::packages;

#[test]
fn a_program_gets_one_world_or_fails() -> anyhow::Result<()> {
    packages::ensure_programs(&[("mpirun.openmpi", "openmpi-bin")])?;
    ensure_mpich()?;
    // Installing the headers would also bring a Fortran compiler.
    let debian = root().join("target/xtask/openmpi");
    let headers = debian.join(format!("usr/lib/{}-linux-gnu/openmpi/include", std::env::consts::ARCH));
    packages::ensure_unpacked("libopenmpi-dev", &debian, &headers.join("mpi.h"))?;
    in_namespace(|scratch| {
        let code = scratch.join("code");
        let source = root().join("examples/mpi/allreduce.c");
        fs::create_dir(&code)?;
        run_command(
            Command::new("cc")
                .arg(&source)
                .args(["-l:libmpi.so.40", "-o", "open", "-I"])
                .arg(&headers)
                .current_dir(&code),
        )?;
        run_command(Command::new("mpicc.mpich").arg(&source).args(["-o", "mpich"]).current_dir(&code))?;
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        cluster.run(&["policies", "set", "/", "--root=no"])?;
        // Two instances fit on a machine, so there are both neighbours and remote ones.
        let run = |rest: &str| {
            let line = format!(
                "run --framework=mpi --instances=4 --cpus=4 --mem=512 --time=90s --workdir=code {rest}"
            );
            cluster.run(&line.split(' ').collect::<Vec<_>>())
        };
        for (rest, size) in [("-- ./open", 4), ("-- mpirun -n 6 ./open", 6)] {
            let said = run(rest)?;
            ensure!(said.contains(&format!("{size} processes: all sums are right")), "{said}");
        }
        for (rest, cause) in [
            ("-e GANTRY_MPI=mpich -- ./open", "started_by_mpich"),
            ("-e GANTRY_MPI=openmpi -- ./mpich", "PMI_fd"),
        ] {
            let said = run(rest).err().context(rest)?.to_string();
            ensure!(said.contains(cause) && !said.contains("sums are right"), "{said}");
        }
        Ok(())
    })
}
