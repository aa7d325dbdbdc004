//! Runs cargo and other commands, and finds the programs that cargo has built.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, bail};

/// Returns the root of the workspace.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map_or_else(|| PathBuf::from("."), Path::to_path_buf)
}

/// Returns the path of this program as it was at the first call, which `main` makes. A build of the workspace replaces the file,
/// and from then on Linux reports its path as `xtask (deleted)`.
pub fn own_program() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| std::env::current_exe().expect("/proc is mounted"))
}

/// Returns a command for the cargo that runs this program.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    command
}

/// Runs a command; the error contains its name and arguments.
pub fn run_command(command: &mut Command) -> anyhow::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let status = command.status().with_context(|| format!("cannot run {name}"))?;
    if !status.success() {
        bail!(
            "{name} {} failed ({status})",
            command.get_args().map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ")
        );
    }
    Ok(())
}

/// The build profile of the programs to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Profile {
    /// Unoptimised, fast to build.
    Dev,
    /// Optimised, fast to run.
    Release,
}

/// Builds packages and returns the directory that holds their programs.
pub fn build(packages: &[&str], profile: Profile) -> anyhow::Result<PathBuf> {
    let mut command = cargo();
    command.arg("build");
    for package in packages {
        command.args(["--package", package]);
    }
    if profile == Profile::Release {
        command.arg("--release");
    }
    run_command(&mut command)?;
    Ok(programs_dir(profile))
}

/// Returns the directory of the programs of a profile. This program is in `<target>/<triple>/debug` itself.
pub fn programs_dir(profile: Profile) -> PathBuf {
    let own = own_program().ancestors().nth(2).map(Path::to_path_buf);
    let folder = if profile == Profile::Release { "release" } else { "debug" };
    own.unwrap_or_else(|| root().join("target")).join(folder)
}

/// Creates an empty scratch directory below `target`.
pub fn scratch_dir(name: &str) -> anyhow::Result<PathBuf> {
    let dir = root().join("target").join("xtask").join(name);
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot empty {}", dir.display()))?;
    }
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}
