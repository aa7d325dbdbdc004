//! `cargo xtask`: parses the command line and runs a command of the library.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use xtask::{
    alerts, bench, crash_loops, current_docker, demo, examples, faults, fuzz, load, reference, release, sim,
    test, ui_test, walkthrough,
};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Demo, tests and benchmarks of Gantry.")]
struct Xtask {
    #[command(subcommand)]
    task: XtaskCommand,
}

#[derive(Subcommand)]
enum XtaskCommand {
    /// Build everything, start a one-process cluster, run the search-engine demo and stay up until Ctrl-C.
    Demo(demo::DemoArgs),
    /// Run every test; installs and starts Docker if possible. `test examples` runs only the examples.
    Test(test::TestArgs),
    /// Run the container tests against Debian sid's Docker, with the containerd image store. Needs root and nextest.
    CurrentDocker(current_docker::CurrentDockerArgs),
    /// Write the pages of the documentation that are made from the programs.
    Docs,
    /// Use the web UI with a browser. Installs what it needs if run as root on Debian.
    UiTest(ui_test::UiTestArgs),
    /// Run the systems in `examples/`, kill something in the middle of each, and check their results. Needs root.
    Examples(examples::ExamplesArgs),
    /// Run a benchmark and print its results.
    #[command(subcommand)]
    Bench(Box<bench::BenchCommand>),
    /// Kill, stop, isolate and restart masters and agents under load, and check that nothing is lost. Needs
    /// root.
    Faults(faults::FaultsArgs),
    /// Count the failed requests of HTTP clients during upgrades, drains and losses. Needs root.
    Load(load::LoadArgs),
    /// Run apps that fail again and again beside good ones on a small disk. Needs root.
    CrashLoops(crash_loops::CrashLoopsArgs),
    /// Check with a real Prometheus that each of ten faults raises its alert. Needs root and Docker.
    Alerts(alerts::AlertsArgs),
    /// Simulate whole clusters with faults. The seed determines every byte of a run.
    Sim(sim::SimArgs),
    /// Replace each process of a running cluster of an old program by the new one, under load. Needs root.
    Upgrade(faults::upgrade::UpgradeArgs),
    /// Fuzz every parser of external input with libFuzzer.
    Fuzz(fuzz::FuzzArgs),
    /// Build the program, the package, the list of components and the checksums for users.
    Release(release::ReleaseArgs),
    /// Run the commands of docs/cluster.md, each on a machine of its own. Needs root.
    Walkthrough(walkthrough::WalkthroughArgs),
}

fn main() -> ExitCode {
    xtask::cargo::own_program();
    let done = match Xtask::parse().task {
        XtaskCommand::Demo(demo) => demo::run(&demo),
        XtaskCommand::Test(test) => test::run(&test),
        XtaskCommand::CurrentDocker(docker) => current_docker::run(&docker),
        XtaskCommand::Docs => reference::run(),
        XtaskCommand::UiTest(test) => ui_test::run(&test),
        XtaskCommand::Examples(examples) => examples::run(&examples),
        XtaskCommand::Bench(bench) => bench::run(&bench),
        XtaskCommand::Faults(faults) => faults::run(&faults),
        XtaskCommand::Load(load) => load::run(&load),
        XtaskCommand::CrashLoops(crash_loops) => crash_loops::run(&crash_loops),
        XtaskCommand::Alerts(alerts) => alerts::run(&alerts),
        XtaskCommand::Sim(sim) => sim::run(&sim),
        XtaskCommand::Upgrade(upgrade) => faults::upgrade::run(&upgrade),
        XtaskCommand::Fuzz(fuzz) => fuzz::run(&fuzz),
        XtaskCommand::Release(release) => release::run(&release),
        XtaskCommand::Walkthrough(walkthrough) => walkthrough::run(&walkthrough),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
