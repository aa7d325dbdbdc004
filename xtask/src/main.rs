//! `cargo xtask`: builds the program that has a command, and replaces itself with it.
//!
//! This crate has no dependencies, so it compiles in a moment and no library is built once for it and again for the command.

#[cfg(test)]
mod tidy;

use std::env;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

const USAGE: &str = "\
Demo, tests and benchmarks of Gantry.

Usage: cargo xtask COMMAND [OPTIONS]

Commands:
  demo            Run the search engine on three masters, kill the leader, and stay up until Ctrl-C
  test            Run the tests, or with --full the long ones too. Installs and starts Docker if possible
  current-docker  Run the container tests against Debian sid's Docker. Needs root and nextest
  docs            Write the pages of the documentation that are made from the programs
  ui-test         Use the web UI with a browser. Installs what it needs if run as root on Debian
  examples        Run the systems in examples/, kill something in each, and check the results. Needs root
  bench           Run a benchmark and print its results
  drill           Run a shop on three machines while things go wrong, and follow Gantry's advice. Needs root
  faults          Kill, stop and isolate masters and agents, and check that nothing is lost. Needs root
  load            Count the failed requests of HTTP clients during upgrades, drains and losses. Needs root
  crash-loops     Run apps that fail again and again beside good ones on a small disk. Needs root
  alerts          Check with a real Prometheus that each of ten faults raises its alert. Needs root and Docker
  sim             Simulate whole clusters with faults. The seed determines every byte of a run
  upgrade         Replace each process of a cluster of an old program by the new one, under load. Needs root
  fuzz            Fuzz every parser of external input with libFuzzer
  release         Build the program, the package, the list of components and the checksums for users
  walkthrough     Run the commands of docs/cluster.md, each on a machine of its own. Needs root
  machine         Install the package on Debian in qemu, run a database, restart its services and reboot. Needs root

`cargo xtask COMMAND --help` shows the options of a command.";

/// Prefixes of the variables in which `cargo run` describes this package. Build scripts such as that of `ring` watch them, and
/// would run again whenever a build is started in another way.
const PACKAGE_VARIABLES: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

fn main() -> ExitCode {
    let mut args: Vec<String> = env::args().skip(1).collect();
    if args.len() > 1 && args[0] == "help" {
        args.remove(0);
        args.push("--help".to_owned());
    }
    let command = args.first().map_or("", String::as_str);
    if matches!(command, "help" | "--help" | "-h") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    if !USAGE.lines().any(|line| line.starts_with(&format!("  {command} "))) {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    }
    launch(&args).unwrap_or_else(|error| {
        eprintln!("error: cannot start `cargo xtask {command}`: {error}");
        ExitCode::FAILURE
    })
}

/// Builds and starts the program of a command. Returns only if that fails.
fn launch(args: &[String]) -> io::Result<ExitCode> {
    let mut cargo = command(env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    let (program, profile, args) = match args[0].as_str() {
        "demo" => {
            let profile = profile_option(args).unwrap_or("dev");
            if profile == "dev" {
                // The tests then find these programs and their libraries built.
                cargo.args([
                    "build-for-tests",
                    "--bin",
                    "clusterctl",
                    "--bin",
                    "search-engine",
                    "--bin",
                    "demo",
                ]);
            } else {
                cargo.args(["build", "-p", "clusterctl", "-p", "search-engine", "-p", "demo"]);
                cargo.args(["--profile", profile]);
            }
            ("demo", profile, &args[1..])
        }
        "bench" => {
            cargo.args(["build", "-p", "bench"]);
            ("bench", "dev", &args[1..])
        }
        "sim" => {
            cargo.args(["build", "-p", "simulation", "--features", "mutants", "--release"]);
            ("simulation", "release", &args[1..])
        }
        _ => {
            cargo.args(["build-for-tests", "--bin", "devtools"]);
            ("devtools", "dev", args)
        }
    };
    if !cargo.current_dir(root()).status()?.success() {
        return Ok(ExitCode::FAILURE);
    }
    // This program is in `<target>/<triple>/debug`.
    let mut path = env::current_exe()?;
    path.pop();
    path.set_file_name(if profile == "dev" { "debug" } else { profile });
    Err(command(path.join(program)).args(args).exec())
}

/// Returns the value of `--profile`.
fn profile_option(args: &[String]) -> Option<&str> {
    args.iter().flat_map(|arg| arg.splitn(2, '=')).skip_while(|word| *word != "--profile").nth(1)
}

/// Returns a command that doesn't inherit the [`PACKAGE_VARIABLES`].
fn command(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    for (name, _) in env::vars_os() {
        if PACKAGE_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the root of the workspace.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("this package is a folder of the workspace")
}
