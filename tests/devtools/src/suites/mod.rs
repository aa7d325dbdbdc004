//! `cargo xtask test`: runs every test, and provides the Docker Engine and the other programs that they need.

pub mod current_docker;
pub mod fuzz;
pub mod walkthrough;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output};
use std::time::Instant;

use anyhow::{Context, ensure};
use faults::namespace;
use harness::cargo::{self, Profile, cargo, run_command};
use harness::docker::{self, DockerEngine};
use harness::packages::{self, PackagedProgram};
use harness::side_by_side::{self, ParallelPart};
use harness::{prometheus, python};

use crate::clients::{dns_clients, marathon_clients, ui_test};
use crate::{examples, release};

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub struct TestArgs {
    /// Run only this part; everything by default.
    #[arg(value_enum)]
    part: Option<TestPart>,
    /// Use the programs as they are. Only a build of all packages together makes those that the tests need.
    #[arg(long)]
    no_build: bool,
    /// Folder with the app documents that `test documents` runs (*.json); by default `tests/conformance/apps`.
    #[arg(long, value_name = "DIR", value_parser = existing_path)]
    from: Option<PathBuf>,
    /// Arguments for `cargo nextest run` (or `cargo test`).
    #[arg(last = true)]
    rest: Vec<String>,
}

/// Parts of the tests that can be run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum TestPart {
    /// The Rust tests, but for the simulated clusters.
    Rust,
    /// The simulated clusters. They need neither Docker nor other programs.
    Simulation,
    /// The examples, other programs that use a cluster, the alert rules, and the web UI.
    Examples,
    /// Only the programs that were written for Marathon, DNS clients, the alert rules, and the web UI.
    Clients,
    /// Only the apps of a folder of documents, on a real agent. Prints for each whether it runs, or why not.
    Documents,
}

/// Environment variable with the folder whose app documents are run, if not our own ones.
pub const DOCUMENTS_FOLDER: &str = "GANTRY_DOCUMENTS_FOLDER";

/// Returns the absolute path of a file or folder, because tests have another working directory.
fn existing_path(path: &str) -> std::io::Result<PathBuf> {
    std::fs::canonicalize(path)
}

/// Programs that the commands in the documentation use.
pub const DOCUMENTED_PROGRAMS: [PackagedProgram; 2] = [("curl", "curl"), ("dig", "bind9-dnsutils")];

/// The packages that are built together. The simulator is built alone, because its feature `mutants` compiles
/// deliberate bugs into the libraries, and the tested programs must not contain them.
const PACKAGES: [&str; 3] = ["--workspace", "--exclude", "simulation"];

/// Settings with which the simulated clusters are built. They compute all the time, and most of it here.
const SIMULATION_SETTINGS: [&str; 2] =
    ["profile.dev.package.gantry-scheduler.opt-level=1", "profile.dev.package.gantry-spec.opt-level=1"];

/// Runs the tests.
pub fn run(test: &TestArgs) -> anyhow::Result<ExitCode> {
    let takes_folder = test.part == Some(TestPart::Documents);
    ensure!(test.from.is_none() || takes_folder, "--from is for `cargo xtask test documents`");
    if test.part == Some(TestPart::Simulation) {
        return run_command(simulation(cargo())?.args(&test.rest)).map(|()| ExitCode::SUCCESS);
    }
    if !test.no_build {
        phase("build", || run_command(cargo().arg("build").args(PACKAGES).args(["--bins", "--tests"])))?;
    }
    // Arguments after `--` select Rust tests.
    let part = test.part.or((!test.rest.is_empty()).then_some(TestPart::Rust));
    let has_examples = matches!(part, None | Some(TestPart::Examples));
    install_programs(has_examples || part == Some(TestPart::Clients), has_examples)?;
    let _engine = DockerEngine::ensure()?;
    match part {
        None => run_all()?,
        Some(TestPart::Examples) => run_examples()?,
        Some(TestPart::Clients) => run_clients(false)?,
        Some(TestPart::Documents) => {
            let folder = test.from.iter().map(|folder| (DOCUMENTS_FOLDER, folder));
            // All packages, as above: with the features of one alone, cargo would build most libraries again.
            run_command(cargo().arg("test").args(PACKAGES).args(["--test", "app_documents"]).envs(folder))?;
        }
        Some(TestPart::Rust | TestPart::Simulation) => run_rust_tests(&test.rest)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs one phase of the tests, and prints how long it took.
fn phase(name: &str, run: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let began = Instant::now();
    let result = run();
    println!(
        "{name}: {} after {} s",
        if result.is_ok() { "ok" } else { "FAILED" },
        began.elapsed().as_secs()
    );
    result.with_context(|| name.to_owned())
}

/// Runs every test. A failure ends no other part, so that one run shows all of them.
///
/// The simulator computes all the time. It gets the processor time that the examples and the clusters leave, which mostly wait.
/// The tests of nextest's group `alone` measure time and come last; without nextest, that holds for all Rust tests.
fn run_all() -> anyhow::Result<()> {
    let listed = has_nextest().then(list_test_programs).transpose()?;
    let nextest = |filter: &str, listed: &Path| {
        let options = ["nextest", "run", "--no-fail-fast", "--filterset", filter, "--binaries-metadata"];
        run_command(cargo().args(options).arg(listed))
    };
    let beside = || listed.as_ref().map_or(Ok(()), |listed| nextest("not group(alone)", listed));
    let alone =
        || listed.as_ref().map_or_else(|| run_rust_tests(&[]), |listed| nextest("group(alone)", listed));
    let waiting: [ParallelPart<'_>; 2] =
        [Box::new(|| phase("examples", run_examples)), Box::new(|| phase("Rust tests", beside))];
    let together: [ParallelPart<'_>; 2] = [
        Box::new(|| phase("simulation", run_simulation_in_background)),
        Box::new(|| side_by_side::run_in_turn(waiting)),
    ];
    let all: [ParallelPart<'_>; 2] =
        [Box::new(|| side_by_side::run(together)), Box::new(|| phase("Rust tests that run alone", alone))];
    side_by_side::run_in_turn(all)
}

fn run_examples() -> anyhow::Result<()> {
    run_clients(true)?;
    examples::check()
}

/// Installs all packages of Debian that are needed, in one step.
fn install_programs(has_clients: bool, has_examples: bool) -> anyhow::Result<()> {
    let mut programs = [&namespace::PROGRAMS[..], &DOCUMENTED_PROGRAMS, &release::PROGRAMS].concat();
    if docker::ping().is_err() {
        programs.extend(docker::PROGRAMS);
    }
    if has_clients {
        programs.extend(dns_clients::PROGRAMS);
        programs.extend(ui_test::PROGRAMS);
    }
    if has_examples {
        programs.extend(examples::PROGRAMS);
    }
    let mut missing = packages::missing(&programs);
    if has_clients {
        missing.extend(python::missing_packages());
    }
    packages::install(&missing)
}

/// Runs the programs that use a cluster. Meanwhile installs what the examples need from other sources.
fn run_clients(has_examples: bool) -> anyhow::Result<()> {
    let programs = &cargo::programs_dir(Profile::Dev);
    let mut parts: Vec<ParallelPart<'_>> = vec![
        Box::new(prometheus::check_rules),
        Box::new(|| marathon_clients::run(programs)),
        Box::new(|| dns_clients::run(programs)),
        Box::new(|| ui_test::run_steps(true)),
    ];
    if has_examples {
        parts.push(Box::new(examples::install_all));
    }
    side_by_side::run(parts)
}

/// Returns whether nextest is installed.
fn has_nextest() -> bool {
    let mut probe = Command::new("cargo-nextest");
    probe.args(["nextest", "--version"]).output().is_ok_and(|found| found.status.success())
}

/// Lists the test programs, which have been built, and returns the file. With it nextest need not ask cargo, which would wait
/// until the simulator is built.
fn list_test_programs() -> anyhow::Result<PathBuf> {
    let file = cargo::scratch_dir("test-programs")?.join("list.json");
    let options = ["--list-type", "binaries-only", "--message-format", "json"];
    let mut command = cargo();
    command.args(["nextest", "list"]).args(PACKAGES).args(options);
    run_command(command.stdout(std::fs::File::create(&file)?))?;
    Ok(file)
}

/// Runs the Rust tests, with nextest if it is installed: it gives each test its own process.
fn run_rust_tests(rest: &[String]) -> anyhow::Result<()> {
    let mut command = cargo();
    if has_nextest() {
        command.args(["nextest", "run", "--no-fail-fast"]).args(PACKAGES).args(rest);
    } else {
        // There are no tests in comments, and looking for some takes time.
        let targets = rest.is_empty().then_some("--tests");
        command.args(["test", "--no-fail-fast"]).args(PACKAGES).args(targets).args(rest);
        // Tests share one Docker Engine and fixed addresses, so only two run at a time.
        command.args(["--", "--test-threads=2"]);
    }
    run_command(&mut command)
}

/// Adds to a cargo command the arguments that run the simulated clusters. Only the tests of the simulator are built, but for the
/// features of all packages, with which most libraries are there already.
fn simulation(mut command: Command) -> anyhow::Result<Command> {
    let settings = SIMULATION_SETTINGS.into_iter().flat_map(|setting| ["--config", setting]);
    command.args(["test", "--workspace", "--no-fail-fast"]).args(settings);
    for file in std::fs::read_dir(cargo::root().join("tests/simulation/tests"))? {
        command.arg("--test").args(file?.path().file_stem());
    }
    Ok(command)
}

/// Runs the simulated clusters at the lowest priority, and prints their output in one piece.
fn run_simulation_in_background() -> anyhow::Result<()> {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(cargo().get_program()).current_dir(cargo::root());
    let Output { status, stdout, stderr } = simulation(nice)?.output().context("cannot run nice")?;
    println!("{}{}", String::from_utf8_lossy(&stderr), String::from_utf8_lossy(&stdout));
    ensure!(status.success(), "cargo test failed ({status})");
    Ok(())
}
