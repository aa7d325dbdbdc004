//! `cargo xtask bench`: parses the command line and runs a benchmark.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    harness::cargo::own_program();
    bench::run(&bench::BenchCommand::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
