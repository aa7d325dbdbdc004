//! Creates the Python virtual environments that examples and tests need, once for each purpose.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use crate::cargo::{root, run_command};
use crate::docker::which;
use crate::packages;

/// A virtual environment.
#[derive(Clone, Copy, Debug)]
pub struct PythonEnv {
    /// Purpose of the environment, which is also the prefix of its directory.
    pub name: &'static str,
    /// Packages to install, with versions.
    pub packages: &'static [&'static str],
    /// A Python program that succeeds if everything is installed.
    pub probe: &'static str,
}

impl PythonEnv {
    fn folder(&self) -> PathBuf {
        root().join("target").join("xtask").join(format!("{}-venv", self.name))
    }

    /// Returns the interpreter, which exists once [`interpreter_of`] has created the environment.
    pub fn interpreter(&self) -> PathBuf {
        self.folder().join("bin/python")
    }
}

/// Returns the interpreter of an environment, and creates the environment if it does not exist.
pub fn interpreter_of(environment: &PythonEnv) -> anyhow::Result<PathBuf> {
    let _turn = crate::Claim::wait_for(&format!("environment {}", environment.name))?;
    let (folder, python) = (environment.folder(), environment.interpreter());
    if run_probe(&python, environment.probe).is_ok() {
        return Ok(python);
    }
    let packages = environment.packages;
    println!("creating a virtual environment in {}", folder.display());
    run_command(Command::new(system_python()?).args(["-m", "venv", "--clear"]).arg(&folder))?;
    println!("installing {} in it", packages.join(", "));
    // A package cache may itself have to download a large package first, which takes longer than the usual 15 s.
    let install = ["-m", "pip", "install", "-q", "--disable-pip-version-check", "--timeout", "120"];
    let constraints = root().join("tests/clients/build-constraints.txt");
    packages::download(|| {
        let mut command = Command::new(&python);
        run_command(command.args(install).args(packages).env("PIP_CONSTRAINT", &constraints))
    })?;
    run_probe(&python, environment.probe).with_context(|| {
        format!("{} was installed in {} but does not work", packages.join(", "), folder.display())
    })?;
    Ok(python)
}

/// Returns an interpreter for programs without packages.
pub fn plain_interpreter() -> anyhow::Result<PathBuf> {
    // Version managers have a script of this name, which needs the environment of a user.
    let output = Command::new(system_python()?).args(["-c", "import sys; print(sys.executable)"]).output()?;
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}

/// Returns an interpreter that has PyTorch, and installs that if it is missing. It is Debian's build, for CPUs and with gloo:
/// the one on PyPI brings gigabytes of CUDA.
pub fn torch_interpreter() -> anyhow::Result<PathBuf> {
    let python = PathBuf::from("/usr/bin/python3");
    if run_probe(&python, "import importlib.util as it; assert it.find_spec('torch')").is_err() {
        packages::install(&["python3-torch"])?;
    }
    Ok(python)
}

/// Runs a Python program. The error is the last line that it printed.
fn run_probe(python: &Path, program: &str) -> anyhow::Result<()> {
    let output = Command::new(python).args(["-c", program]).output()?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    bail!("{}", errors.lines().last().unwrap_or("Python failed without an error message"))
}

/// Returns Python 3.11 with `venv`, for which all packages exist. Installs Debian's if there is none.
fn system_python() -> anyhow::Result<PathBuf> {
    packages::install(missing_packages())?;
    find_python().context("this needs Python 3.11 with venv: install it")
}

/// Returns Debian's packages of Python, or none if Python is installed.
pub fn missing_packages() -> &'static [&'static str] {
    if find_python().is_some() { &[] } else { &["python3", "python3-venv", "libgomp1"] }
}

fn find_python() -> Option<PathBuf> {
    usable("python3.11").or_else(|| usable("python3"))
}

fn usable(name: &str) -> Option<PathBuf> {
    let python = which(name)?;
    fits(&python).then_some(python)
}

fn fits(python: &Path) -> bool {
    let script = "import sys, venv, ensurepip; sys.exit(sys.version_info[:2] != (3, 11))";
    Command::new(python).args(["-c", script]).output().is_ok_and(|output| output.status.success())
}
