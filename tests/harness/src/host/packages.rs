//! Installs programs that tests and examples need from Debian's packages.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::bail;
use parking_lot::{Mutex, MutexGuard};

use crate::cargo::run_command;
use crate::docker::{is_root, which};

/// A program, and Debian's package that has it.
pub type PackagedProgram = (&'static str, &'static str);

/// Number of attempts to download something, and the pause between two. A package cache may be slow or away for a moment.
const DOWNLOAD_ATTEMPTS: usize = 3;
const DOWNLOAD_PAUSE: Duration = Duration::from_secs(20);

/// Installs the packages of those programs that are missing.
pub fn ensure_programs(programs: &[PackagedProgram]) -> anyhow::Result<()> {
    install(&missing(programs))
}

/// Returns the packages of those programs that are missing.
pub fn missing(programs: &[PackagedProgram]) -> Vec<&'static str> {
    let missing = programs.iter().filter(|(program, _)| which(program).is_none());
    missing.map(|(_, package)| *package).collect()
}

/// Installs packages in one step, without those that they only recommend.
pub fn install(packages: &[&str]) -> anyhow::Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let _turn = wait_for_turn();
    let names = packages.join(", ");
    if !is_root() || which("apt-get").is_none() {
        bail!("{names} is missing: install it, or run this command as root on Debian, which does that");
    }
    println!("installing {names} from Debian's packages");
    // Others may install packages at the same time, such as the machine itself after its start.
    let install = ["install", "-y", "-qq", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=300"];
    download(|| {
        update_lists()?;
        let mut command = Command::new("apt-get");
        run_command(command.args(install).args(packages).env("DEBIAN_FRONTEND", "noninteractive"))
    })
}

/// Updates the lists of Debian's packages.
fn update_lists() -> anyhow::Result<()> {
    run_command(Command::new("apt-get").args(["update", "-qq"]))
}

/// Calls a function that downloads something, again if it fails. Returns the error of the last attempt.
pub fn download(attempt: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    download_with_pause(DOWNLOAD_PAUSE, attempt)
}

fn download_with_pause(pause: Duration, attempt: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    for _ in 1..DOWNLOAD_ATTEMPTS {
        match attempt() {
            Ok(()) => return Ok(()),
            Err(error) => println!("{error:#}; trying again in {} s", pause.as_secs()),
        }
        std::thread::sleep(pause);
    }
    attempt()
}

/// Unpacks a package into a directory, unless `program` is there. Nothing is installed, and no service starts.
pub fn ensure_unpacked(package: &str, folder: &Path, program: &Path) -> anyhow::Result<()> {
    let _turn = wait_for_turn();
    if program.is_file() {
        return Ok(());
    }
    if which("apt-get").is_none() || which("dpkg").is_none() {
        bail!("{package} is missing, and so is apt-get to download it: install it");
    }
    println!("downloading Debian's package {package} to {}", folder.display());
    std::fs::create_dir_all(folder)?;
    let get = || run_command(Command::new("apt-get").args(["download", "-qq", package]).current_dir(folder));
    if get().is_err() {
        download(|| update_lists().and_then(|()| get()))?;
    }
    for file in std::fs::read_dir(folder)? {
        let path = file?.path();
        if path.extension().is_some_and(|ending| ending == "deb") {
            run_command(Command::new("dpkg").arg("-x").arg(&path).arg(folder))?;
            std::fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// Waits until no other thread installs packages: apt-get refuses a second process.
fn wait_for_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

/// Returns conda-forge's build of a program, which has the name of its package. `package` may name a version, as in `traefik=2`. The
/// first call downloads it, so that must come before a test enters its namespaces.
pub fn from_conda(package: &str) -> anyhow::Result<std::path::PathBuf> {
    let name = package.split('=').next().unwrap_or(package);
    let folder = crate::cargo::root().join("target").join(package.replace('=', "-"));
    let program = folder.join("bin").join(name);
    if !program.exists() {
        let args = ["create", "--yes", "--quiet", "--channel", "conda-forge", package, "--prefix"];
        download(|| run_command(Command::new("micromamba").args(args).arg(&folder)))?;
    }
    Ok(program)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use anyhow::ensure;

    use super::*;

    #[test]
    fn a_download_that_fails_is_repeated_a_few_times() {
        let attempts = Cell::new(0);
        let succeeds_at = |number: usize| {
            attempts.set(0);
            download_with_pause(Duration::ZERO, || {
                attempts.set(attempts.get() + 1);
                ensure!(attempts.get() == number, "attempt {}", attempts.get());
                Ok(())
            })
        };
        for number in 1..=DOWNLOAD_ATTEMPTS {
            assert!(succeeds_at(number).is_ok() && attempts.get() == number);
        }
        let failed = succeeds_at(DOWNLOAD_ATTEMPTS + 1).unwrap_err().to_string();
        assert_eq!(failed, format!("attempt {DOWNLOAD_ATTEMPTS}"));
    }
}
