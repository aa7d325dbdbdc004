//! `cargo xtask test`: runs the tests, and provides the Docker Engine and the other programs that they need.

pub mod current_docker;
pub mod fuzz;
mod installed;
pub mod machine;
mod quick;
pub mod walkthrough;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context, ensure};
use faults::namespace;
use harness::cargo::{self, Profile, cargo, run_command};
use harness::docker::{self, DockerEngine};
use harness::packages::{self, PackagedProgram};
use harness::side_by_side::{self, ParallelPart};
use harness::{prometheus, python};

pub use self::installed::INSTALLED_FOLDER;
use crate::clients::{dns_clients, marathon_clients, ui_test};
use crate::{examples, release};

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub struct TestArgs {
    /// Run only this part.
    #[arg(value_enum)]
    part: Option<TestPart>,
    /// Also run the long and timing-sensitive tests, those of the benchmarks, the part `install`, ten minutes of the drill, and `cargo xtask machine`.
    #[arg(long)]
    full: bool,
    /// Use the programs as they are. Only a build of all packages together makes those that the tests need.
    #[arg(long)]
    no_build: bool,
    /// Folder with the documents for `test documents` or `test conformance`, or the projects for `test compose`, in place of our own.
    #[arg(long, value_name = "DIR", value_parser = existing_path)]
    from: Option<PathBuf>,
    /// Run only the tests that the changes since a commit can affect, and say what is left out. By default these are the changes
    /// that aren't pushed. Without a remote they are those that aren't committed, or else the last commit.
    #[arg(long, value_name = "COMMIT", conflicts_with_all = ["part", "full", "rest"])]
    changed: Option<Option<String>>,
    /// Arguments for `cargo nextest run` (or `cargo test`). They select from the Rust tests of both tiers.
    #[arg(last = true)]
    rest: Vec<String>,
}

/// Parts of the tests that can be run alone.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum TestPart {
    /// The Rust tests.
    Rust,
    /// Only the simulated clusters. They need neither Docker nor other programs.
    Simulation,
    /// The examples, other programs that use a cluster, the alert rules, and the web UI.
    Examples,
    /// Only the programs that were written for Marathon, DNS clients, the alert rules, and the web UI.
    Clients,
    /// Only the apps of a folder of documents, on a real agent. Prints for each whether it runs, or why not.
    Documents,
    /// Only the responses of a master to documents of apps and groups. It needs no Docker.
    Conformance,
    /// Only the comparison of a folder of projects under Docker Compose and on three machines.
    Compose,
    /// The README's example with the binaries of `cargo install --git` and of the package.
    Install,
}

/// Environment variable with the folder whose documents are tested, if not our own ones.
pub const DOCUMENTS_FOLDER: &str = "GANTRY_DOCUMENTS_FOLDER";

/// Returns the absolute path of a file or folder, because tests have another working directory.
fn existing_path(path: &str) -> std::io::Result<PathBuf> {
    std::fs::canonicalize(path)
}

/// Programs that the commands in the documentation use.
pub const DOCUMENTED_PROGRAMS: [PackagedProgram; 2] = [("curl", "curl"), ("dig", "bind9-dnsutils")];
/// What agents need for the cluster network.
const NETWORK_PROGRAMS: [PackagedProgram; 2] = [("nft", "nftables"), ("ip", "iproute2")];
/// The certificate authority of the tests of ACME.
pub const ACME_PROGRAMS: [PackagedProgram; 1] = [("pebble", "pebble")];

/// The packages of the default tier, as in the alias `build-for-tests`. With others, cargo would build libraries again.
const PACKAGES: [&str; 3] = ["--workspace", "--exclude", "bench"];
/// Those of the full tier. Its tests measure how fast masters and ingresses answer under load, so those are optimised.
const FULL_PACKAGES: [&str; 5] = [
    "--workspace",
    "--config=profile.test.package.gantry-ingress.opt-level=1",
    "--config=profile.test.package.gantry-master.opt-level=1",
    "--config=profile.test.package.gantry-rest.opt-level=1",
    "--config=profile.test.package.gantry-views.opt-level=1",
];

/// `cargo test` can't tell the tests that wait from those that compute, as `.config/nextest.toml` does.
const THREADS_WITHOUT_NEXTEST: &str = "--test-threads=4";

/// Runs the tests.
pub fn run(test: &TestArgs) -> anyhow::Result<ExitCode> {
    let takes_folder =
        matches!(test.part, Some(TestPart::Documents | TestPart::Conformance | TestPart::Compose));
    ensure!(
        test.from.is_none() || takes_folder,
        "--from is for the parts `documents`, `conformance` and `compose`"
    );
    if let Some(base) = &test.changed {
        test.run_changed(base.as_deref())?;
        return Ok(ExitCode::SUCCESS);
    }
    // Arguments after `--` select Rust tests.
    let part = test.part.or((!test.rest.is_empty()).then_some(TestPart::Rust));
    // These parts need nothing but their test program.
    let needs_machine = !matches!(part, Some(TestPart::Simulation | TestPart::Conformance));
    let _engine = needs_machine.then(|| test.prepare(part)).transpose()?;
    match part {
        None => test.run_all(),
        Some(TestPart::Rust) => test.run_rust_tests(&[]),
        Some(TestPart::Simulation) => test.run_rust_tests(&["--test", "simulated"]),
        Some(TestPart::Examples) => run_clients().and_then(|()| examples::check(test.full)),
        Some(TestPart::Clients) => run_clients(),
        Some(TestPart::Documents) => run_command(&mut test.cluster_tests("app_documents::")),
        Some(TestPart::Conformance) => run_command(&mut test.cluster_tests("conformance::")),
        Some(TestPart::Compose) => run_command(&mut test.cluster_tests("compose::differential::")),
        Some(TestPart::Install) => test.run_installed(),
    }?;
    Ok(ExitCode::SUCCESS)
}

impl TestArgs {
    fn packages(&self) -> &[&str] {
        if self.full { &FULL_PACKAGES } else { &PACKAGES }
    }

    /// Builds the programs and the tests, and meanwhile installs what a part needs. Returns the Engine.
    fn prepare(&self, part: Option<TestPart>) -> anyhow::Result<DockerEngine> {
        let mut parts = vec![phase("install packages", || install(part, self.full))];
        if !self.no_build {
            let targets = ["build", "--profile", "test", "--bins", "--tests"];
            parts.push(phase("build", move || run_command(cargo().args(targets).args(self.packages()))));
        }
        side_by_side::run(parts)?;
        DockerEngine::ensure()
    }

    /// Runs every part. A failure ends no other part, so that one run shows all of them.
    fn run_all(&self) -> anyhow::Result<()> {
        let mut parts = vec![
            phase("clients", run_clients),
            phase("examples", || examples::check(self.full)),
            phase("Rust tests", || self.run_rust_tests(&[])),
        ];
        if self.full {
            parts.push(phase("installed binaries", || self.run_installed()));
            parts.push(phase("drill", || {
                let program = cargo::programs_dir(Profile::Dev).join("clusterctl");
                run_command(
                    Command::new(cargo::own_program())
                        .args(["drill", "--minutes=10", "--program"])
                        .arg(program),
                )
            }));
            parts.push(phase("virtual machine", || machine::check(&machine::MachineArgs::default())));
        }
        side_by_side::run_in_turn(parts)
    }

    /// Runs the tests that a change can affect.
    fn run_changed(&self, base: Option<&str>) -> anyhow::Result<()> {
        ensure!(has_nextest(), "--changed needs nextest: cargo install --locked cargo-nextest");
        let selection = quick::Selection::of_changes_since(base)?;
        let mut parts = Vec::new();
        if let Some(filter) = selection.filter() {
            parts.push(phase("Rust tests", move || {
                let _engine = self.prepare(Some(TestPart::Rust))?;
                self.run_rust_tests(&[
                    "--tests",
                    "--filterset",
                    &filter,
                    "--status-level=slow",
                    "--no-tests=pass",
                ])
            }));
        }
        if selection.has_scripts {
            parts.push(phase("scripts", || {
                run_command(&mut Command::new(cargo::root().join(".ci/lint-scripts")))
            }));
        }
        let result = side_by_side::run_in_turn(parts);
        println!("\n{selection}");
        result
    }

    /// Runs Rust tests, with nextest if it is installed: it gives each test its own process.
    fn run_rust_tests(&self, targets: &[&str]) -> anyhow::Result<()> {
        let has_nextest = has_nextest();
        let mut command = cargo();
        command.args(if has_nextest { &["nextest", "run"][..] } else { &["test"] });
        command.arg("--no-fail-fast").args(self.packages()).args(targets).args(&self.rest);
        if targets.is_empty() && self.rest.is_empty() {
            // There are no tests in comments, and looking for some takes time.
            command.arg("--tests");
        }
        if self.full && has_nextest {
            // Many of the long tests keep the processors busy.
            command.arg("--test-threads=num-cpus");
        }
        command.arg("--");
        if !has_nextest {
            command.arg(if self.full { "--test-threads=2" } else { THREADS_WITHOUT_NEXTEST });
        }
        if !self.full && self.rest.is_empty() {
            let lines = include_str!("../../../../.config/full-tier.txt").lines();
            let names = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
            command.args(names.flat_map(|name| ["--skip", name]));
        }

        // The error leaves out the arguments, whose 4 KB would bury the failed tests' output.
        let status = command.status().context("cannot run cargo")?;
        cargo::check_exit(status, format_args!("the run has failed ({status})"))
    }

    /// Returns a command that runs the tests of whole clusters whose names contain `name`, and shows their output.
    fn cluster_tests(&self, name: &str) -> Command {
        let mut command = cargo();
        command.arg("test").args(self.packages()).args(["--test", "clusters", name, "--", "--nocapture"]);
        command.envs(self.from.iter().map(|folder| (DOCUMENTS_FOLDER, folder)));
        command
    }

    fn run_installed(&self) -> anyhow::Result<()> {
        installed::check(|| self.cluster_tests("the_commands_of_the_documentation_run"))
    }
}

fn has_nextest() -> bool {
    let probe = Command::new("cargo-nextest").args(["nextest", "--version"]).output();
    probe.is_ok_and(|found| found.status.success())
}

/// Returns a phase of the tests that prints how long it took.
fn phase<'a>(name: &'a str, run: impl FnOnce() -> anyhow::Result<()> + Send + 'a) -> ParallelPart<'a> {
    Box::new(move || {
        let began = Instant::now();
        let result = run();
        let outcome = if result.is_ok() { "ok" } else { "FAILED" };
        println!("{name}: {outcome} after {} s", began.elapsed().as_secs());
        result.with_context(|| name.to_owned())
    })
}

/// Installs what a part needs: Debian's packages in one step, and then those of other sources.
fn install(part: Option<TestPart>, is_full: bool) -> anyhow::Result<()> {
    let has_examples = matches!(part, None | Some(TestPart::Examples));
    let has_clients = has_examples || part == Some(TestPart::Clients);
    let mut programs = [
        &namespace::PROGRAMS[..],
        &DOCUMENTED_PROGRAMS,
        &ACME_PROGRAMS,
        &NETWORK_PROGRAMS,
        &release::PROGRAMS,
    ]
    .concat();
    let mut others: Vec<ParallelPart<'_>> = Vec::new();
    let mut missing = Vec::new();
    if docker::ping().is_err() {
        programs.extend(docker::PROGRAMS);
    }
    if matches!(part, None | Some(TestPart::Rust)) {
        others.push(Box::new(|| faults::machines::SshMachines::download().map(drop)));
    }
    if has_clients {
        programs.extend(dns_clients::PROGRAMS);
        programs.extend(ui_test::PROGRAMS);
        missing.extend(python::missing_packages());
        others.push(Box::new(marathon_clients::install));
        others.push(Box::new(|| ui_test::install().map(drop)));
        others.push(Box::new(|| prometheus::program("promtool").map(drop)));
    }
    if has_examples {
        programs.extend(examples::PROGRAMS);
        others.push(Box::new(move || examples::install(&examples::of_tier(is_full))));
    }
    missing.extend(packages::missing(&programs));
    packages::install(&missing)?;
    side_by_side::run(others)
}

/// Runs the programs that use a cluster.
fn run_clients() -> anyhow::Result<()> {
    let programs = &cargo::programs_dir(Profile::Dev);
    let parts: [ParallelPart<'_>; 4] = [
        Box::new(prometheus::check_rules),
        Box::new(|| marathon_clients::run(programs)),
        Box::new(|| dns_clients::run(programs)),
        Box::new(|| ui_test::run_steps(true)),
    ];
    side_by_side::run(parts)
}
