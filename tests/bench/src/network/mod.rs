//! `cargo xtask bench network`: service addresses, the tunnel between machines, and the feed of a large cluster. It needs root.

mod large_cluster;
mod service_addresses;
mod simulated_agent;
mod tunnel;

use std::process::ExitCode;

/// Options of `cargo xtask bench network`.
#[derive(clap::Args)]
pub struct NetworkArgs {
    /// The parts to run.
    #[arg(value_enum, default_values = ["services", "tunnel", "feed"])]
    parts: Vec<NetworkPart>,
    /// Simulated agents of the part `feed`.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..1900))]
    agents: u16,
    /// Containers on them.
    #[arg(long, default_value_t = 30_000)]
    containers: usize,
    /// Those of them that belong to the app which is rolled out.
    #[arg(long, default_value_t = 1000)]
    rollout: usize,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum NetworkPart {
    Services,
    Tunnel,
    Feed,
}

/// Runs the benchmarks, and fails if one misses a goal.
pub fn run(options: &NetworkArgs) -> anyhow::Result<ExitCode> {
    let mut is_met = true;
    for part in &options.parts {
        is_met &= match part {
            NetworkPart::Services => service_addresses::run()?,
            NetworkPart::Tunnel => tunnel::run()?,
            NetworkPart::Feed => large_cluster::run(options)?,
        };
    }
    Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
