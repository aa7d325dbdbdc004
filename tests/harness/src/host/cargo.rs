//! Runs cargo and other commands, and finds the programs that cargo has built.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock, PoisonError};

use anyhow::{Context, bail};

/// Returns the root of the workspace.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .map_or_else(|| PathBuf::from("."), Path::to_path_buf)
}

/// Returns the path of this program as it was at the first call, which `main` makes. A build of the workspace replaces the file,
/// and from then on Linux reports its path as `NAME (deleted)`.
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

/// Runs a command and returns its standard output. The error contains all that it has printed.
pub fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot run {name}"))?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{name} failed ({}): {printed}{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(printed)
}

/// The build profile of the programs to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Profile {
    /// Unoptimised, fast to build.
    Dev,
    /// Fully optimised, as in `cargo install` and the package. Slow to build.
    Release,
    /// Another name for `release`, with a folder of its own.
    Packaging,
}

impl Profile {
    /// Returns the folder of the programs. Except for `Dev`, that is the name of the profile.
    fn folder(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            Self::Release => "release",
            Self::Packaging => "packaging",
        }
    }
}

/// Builds programs and returns their directory. `Dev` shares the build of the tests. The other profiles build only the packages
/// that have the programs' names, with no features but their own.
pub fn build(programs: &[&str], profile: Profile) -> anyhow::Result<PathBuf> {
    let mut command = cargo();
    match profile {
        Profile::Dev => command.arg("build-for-tests").args(programs.iter().flat_map(|name| ["--bin", name])),
        _ => command
            .args(["build", "--profile", profile.folder()])
            .args(programs.iter().flat_map(|name| ["-p", name])),
    };
    run_command(&mut command)?;
    Ok(programs_dir(profile))
}

/// Returns the directory of the programs of a profile. This program is in `<target>/<triple>/debug` itself.
pub fn programs_dir(profile: Profile) -> PathBuf {
    let own = own_program().ancestors().nth(2).map(Path::to_path_buf);
    own.unwrap_or_else(|| root().join("target")).join(profile.folder())
}

/// Creates an empty scratch directory below `target`. If another process uses the one with this name, a number is appended.
pub fn scratch_dir(name: &str) -> anyhow::Result<PathBuf> {
    let dir = claim_scratch_dir(name)?;
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot empty {}", dir.display()))?;
    }
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}

/// Returns the path of the scratch directory that this process has for a name. It keeps a lock on it until it ends.
fn claim_scratch_dir(name: &str) -> anyhow::Result<PathBuf> {
    static OWN: Mutex<BTreeMap<String, (PathBuf, File)>> = Mutex::new(BTreeMap::new());
    let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((dir, _)) = own.get(name) {
        return Ok(dir.clone());
    }

    let parent = root().join("target/xtask");
    std::fs::create_dir_all(parent.join("locks"))?;
    let mut number = 1;
    loop {
        let folder = if number == 1 { name.to_owned() } else { format!("{name}-{number}") };
        let lock = File::create(parent.join("locks").join(folder.replace('/', "-")))?;
        match lock.try_lock() {
            Ok(()) => {
                own.insert(name.to_owned(), (parent.join(&folder), lock));
                return Ok(parent.join(folder));
            }
            Err(TryLockError::WouldBlock) => number += 1,
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
    }
}
