//! `cargo xtask bench network`: service addresses, and the tunnel between machines. It needs root.

mod service_addresses;
mod tunnel;

use std::process::ExitCode;

/// Runs both benchmarks, and fails if one misses a goal.
pub fn run() -> anyhow::Result<ExitCode> {
    let are_met = [service_addresses::run()?, tunnel::run()?];
    Ok(if are_met.contains(&false) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
