//! `cargo xtask`: parses the command line and runs a command of the library.

use std::process::ExitCode;

use clap::Parser;
use devtools::clients::ui_test;
use devtools::suites::{self, current_docker, fuzz, machine, walkthrough};
use devtools::{drill, examples, reference, release};
use faults::alerts;
use faults::injection::{self, upgrade};
use faults::load::{self, crash_loops};

/// Tests of Gantry. `cargo xtask --help` describes the commands.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum XtaskCommand {
    Test(suites::TestArgs),
    CurrentDocker(current_docker::CurrentDockerArgs),
    Docs,
    Drill(drill::DrillArgs),
    UiTest(ui_test::UiTestArgs),
    Examples(examples::ExamplesArgs),
    Faults(injection::FaultsArgs),
    Load(load::LoadArgs),
    CrashLoops(crash_loops::CrashLoopsArgs),
    Alerts(alerts::AlertsArgs),
    Upgrade(upgrade::UpgradeArgs),
    Fuzz(fuzz::FuzzArgs),
    Release(release::ReleaseArgs),
    Walkthrough(walkthrough::WalkthroughArgs),
    Machine(machine::MachineArgs),
}

fn main() -> ExitCode {
    harness::cargo::own_program();
    let done = match XtaskCommand::parse() {
        XtaskCommand::Test(test) => suites::run(&test),
        XtaskCommand::CurrentDocker(docker) => current_docker::run(&docker),
        XtaskCommand::Docs => reference::run(),
        XtaskCommand::Drill(drill) => drill::run(&drill),
        XtaskCommand::UiTest(test) => ui_test::run(&test),
        XtaskCommand::Examples(examples) => examples::run(&examples),
        XtaskCommand::Faults(faults) => injection::run(&faults),
        XtaskCommand::Load(load) => load::run(&load),
        XtaskCommand::CrashLoops(crash_loops) => crash_loops::run(&crash_loops),
        XtaskCommand::Alerts(alerts) => alerts::run(&alerts),
        XtaskCommand::Upgrade(upgrade) => upgrade::run(&upgrade),
        XtaskCommand::Fuzz(fuzz) => fuzz::run(&fuzz),
        XtaskCommand::Release(release) => release::run(&release),
        XtaskCommand::Walkthrough(walkthrough) => walkthrough::run(&walkthrough),
        XtaskCommand::Machine(machine) => machine::run(&machine),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
