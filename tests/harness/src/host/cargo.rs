//! Runs cargo and other commands, and finds the programs that cargo has built.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;

use anyhow::Context;
use parking_lot::Mutex;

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

/// A command that couldn't be run, or has failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct CommandFailed {
    /// `None` if it couldn't be run.
    status: Option<ExitStatus>,
    text: String,
}

impl CommandFailed {
    fn not_run(command: &Command, error: &io::Error) -> Self {
        Self { status: None, text: format!("cannot run {}: {error}", command.get_program().display()) }
    }

    /// Whether the command is at fault, and not what it has found: it is missing, has crashed, or `clusterctl` has rejected its
    /// command line.
    pub(crate) fn is_broken(&self) -> bool {
        let Some(status) = self.status else { return true };
        match status.code() {
            // A panic, and the codes with which a shell reports a program that it can't run.
            Some(101 | 126 | 127) => true,
            // Other programs exit with 2 for other reasons, as `psql` does without a server.
            Some(2) => self.text.contains("Usage: clusterctl") || self.text.contains("try '--help'"),
            Some(_) => false,
            None => {
                matches!(status.signal(), Some(libc::SIGABRT | libc::SIGSEGV | libc::SIGBUS | libc::SIGILL))
            }
        }
    }
}

/// Fails with this text unless a command has succeeded. [`wait_until`](crate::wait_until) can tell from the error whether to try again.
pub fn check_exit(status: ExitStatus, text: impl Display) -> anyhow::Result<()> {
    if status.success() {
        return Ok(());
    }
    Err(CommandFailed { status: Some(status), text: text.to_string() }.into())
}

/// Runs a command; the error contains its name and arguments.
pub fn run_command(command: &mut Command) -> anyhow::Result<()> {
    let status = command.status().map_err(|error| CommandFailed::not_run(command, &error))?;
    let arguments = Vec::from_iter(command.get_args().map(|arg| arg.to_string_lossy())).join(" ");
    check_exit(status, format_args!("{} {arguments} failed ({status})", command.get_program().display()))
}

/// Runs a command and returns its standard output. The error contains all that it has printed.
pub fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().map_err(|error| CommandFailed::not_run(command, &error))?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    let name = command.get_program().display();
    check_exit(output.status, format_args!("{name} failed ({}): {printed}{errors}", output.status))?;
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
    let mut own = OWN.lock();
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
