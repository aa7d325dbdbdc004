//! `cargo xtask sim`: builds and runs the simulator of `tests/simulation`, with many seeds or one.

use std::process::{Command, ExitCode};

use crate::cargo::{self, Profile};

/// Options, which are passed on to the simulator.
#[derive(clap::Args)]
pub struct SimArgs {
    /// `--seeds N [--from S] [--jobs J]`, `--seed S [--trace]`, or `--help`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

/// Builds the simulator with optimisation and runs it.
pub fn run(sim: &SimArgs) -> anyhow::Result<ExitCode> {
    let program = cargo::build(&["simulation"], Profile::Release)?.join("simulation");
    let status = Command::new(&program).args(&sim.options).status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
