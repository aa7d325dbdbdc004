//! The program of the last release, from which tests upgrade.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;

use crate::cargo::{self, cargo, run_command};

/// The commit of 0.7.0.
const COMMIT: &str = "226dc531c";

/// Returns the `clusterctl` in `GANTRY_OLD_PROGRAM`, or else that of the last release. The first call builds it from git's history,
/// so it must come before a test enters its namespaces.
pub fn last_release() -> anyhow::Result<PathBuf> {
    if let Some(program) = std::env::var_os("GANTRY_OLD_PROGRAM") {
        return fs::canonicalize(program).context("GANTRY_OLD_PROGRAM");
    }
    let folder = cargo::root().join("target/releases").join(COMMIT);
    fs::create_dir_all(&folder)?;
    let turn = File::create(folder.with_extension("lock"))?;
    turn.lock()?;
    let program = folder.join("bin/clusterctl");
    if !program.exists() {
        let source = tempfile::tempdir()?;
        let unpack = format!("git archive {COMMIT} | tar -xC \"$0\"");
        run_command(Command::new("sh").args(["-c", &unpack]).arg(source.path()).current_dir(cargo::root()))
            .context("fetch git's whole history, or set GANTRY_OLD_PROGRAM")?;
        let install =
            ["install", "--locked", "--path=cli", "--profile=test", "--target-dir=target", "--root"];
        run_command(cargo().args(install).arg(&folder).env("CARGO_INCREMENTAL", "0").current_dir(&source))?;
    }
    Ok(program)
}
