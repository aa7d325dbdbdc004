//! `cargo xtask examples`: runs the systems in `examples/` on a cluster, lets something happen in the middle of each, and
//! checks their results.
//!
//! In the usual form all run side by side, and one task of each is killed. With `--faults` each runs alone, four times: in its
//! middle a task, the leader, the process of an agent or a whole machine is lost. The cluster is in a fault namespace, where
//! each agent has an address of its own.

mod client;
mod cluster;
mod containers;
mod dask;
mod debian;
mod frameworks;
mod mapreduce;
mod mpi;
mod ps_lite;
mod spark;
pub mod training;
mod word2vec;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use faults::{copy_logs, namespace};
use harness::cargo::{self, Profile, output_of, root};
use harness::docker::DockerEngine;
use harness::side_by_side::{self, ParallelPart};
use harness::{python, stop};
use serde_json::{Value, json};

use self::cluster::{Disruption, ExampleCluster};
pub(crate) use self::mpi::PROGRAMS;
pub use self::mpi::ensure_mpich;

/// The folder below `target/xtask` with the logs of the masters and agents, if an example fails.
const LOGS: &str = "examples-logs";

/// Options of `cargo xtask examples`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ExamplesArgs {
    /// Run only these; all by default.
    #[arg(value_enum)]
    pub names: Vec<ExampleName>,
    /// Run each example four times: in its middle a task, the leader, the process of an agent or a whole machine is killed.
    #[arg(long)]
    pub faults: bool,
}

/// An example that is a distributed system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ExampleName {
    /// Parameter-server training with MXNet.
    PsLite,
    /// Word vectors with a small parameter server.
    Word2vec,
    /// The words of many texts.
    Mapreduce,
    /// An all-reduce with MPI.
    Mpi,
    /// Pi with a Dask cluster.
    Dask,
    /// The words of many texts, with Apache Spark.
    Spark,
    /// Training that continues after failures.
    Training,
    /// Programs of PyTorch, MPICH and ps-lite, each by one `clusterctl run` line. Nothing is killed.
    Frameworks,
}

impl ExampleName {
    /// Installs what the example needs, which takes a network.
    fn install(self) -> anyhow::Result<()> {
        match self {
            Self::PsLite => python::interpreter_of(&ps_lite::MXNET).map(drop),
            Self::Dask => python::interpreter_of(&dask::DASK).map(drop),
            Self::Mapreduce | Self::Training => python::plain_interpreter().map(drop),
            Self::Mpi => mpi::install(),
            Self::Spark => spark::install(),
            Self::Word2vec => Ok(()),
            Self::Frameworks => python::torch_interpreter().map(drop),
        }
    }

    /// Runs the example and prints how it went.
    fn run(self, cluster: &ExampleCluster, disruption: Disruption) -> anyhow::Result<()> {
        let (name, began) = (self.name(), Instant::now());
        let run = match self {
            Self::PsLite => ps_lite::run,
            Self::Word2vec => word2vec::run,
            Self::Mapreduce => mapreduce::run,
            Self::Mpi => mpi::run,
            Self::Dask => dask::run,
            Self::Spark => spark::run,
            Self::Training => training::run,
            Self::Frameworks => {
                if disruption == Disruption::Task {
                    frameworks::run(cluster).context("frameworks")?;
                    println!("{name}: ok after {:.0} s", began.elapsed().as_secs_f64());
                }
                return Ok(());
            }
        };
        run(cluster, disruption).with_context(|| format!("{name} with {disruption}"))?;
        println!("{name} with {disruption}: ok after {:.0} s", began.elapsed().as_secs_f64());
        Ok(())
    }

    /// Returns the name as on the command line.
    fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

impl ExamplesArgs {
    fn names(&self) -> Vec<ExampleName> {
        if self.names.is_empty() { ExampleName::value_variants().to_vec() } else { self.names.clone() }
    }

    /// Returns the arguments with which this program runs the same examples inside the fault namespace.
    fn inside(&self) -> Vec<String> {
        let names = self.names.iter().map(|name| name.name());
        let faults = self.faults.then(|| "--faults".to_owned());
        std::iter::once("examples".to_owned()).chain(faults).chain(names).collect()
    }
}

/// Runs the command.
pub fn run(options: &ExamplesArgs) -> anyhow::Result<ExitCode> {
    match namespace::current_scratch() {
        Some(scratch) => {
            namespace::initialize()?;
            run_on_cluster(options, &scratch)?;
        }
        None => {
            let _engine = DockerEngine::ensure()?;
            cargo::build(&["clusterctl", "demo", "search-engine", "word2vec"], Profile::Dev)?;
            install(&options.names())?;
            run_everywhere(options, false)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the short form of the examples of a tier, which needs no further image. They are installed, the programs are built, and a
/// Docker Engine answers.
pub fn check(is_full: bool) -> anyhow::Result<()> {
    let options = ExamplesArgs { names: of_tier(is_full), faults: false };
    side_by_side::run([
        Box::new(|| run_everywhere(&options, true)) as ParallelPart<'_>,
        Box::new(run_search_engine),
    ])
}

/// Returns the examples of the full or the default tier. MXNet, Dask, Spark and PyTorch take minutes to install and to start.
pub fn of_tier(is_full: bool) -> Vec<ExampleName> {
    let all = ExampleName::value_variants().iter().copied();
    all.filter(|name| {
        is_full
            || !matches!(
                name,
                ExampleName::PsLite | ExampleName::Dask | ExampleName::Spark | ExampleName::Frameworks
            )
    })
    .collect()
}

/// Installs what these examples need.
pub fn install(names: &[ExampleName]) -> anyhow::Result<()> {
    // Two installations of the same thing at once would destroy each other.
    let is_needed = |name: &&ExampleName| {
        let is_used = matches!(name, ExampleName::PsLite | ExampleName::Mpi);
        names.contains(name) || is_used && names.contains(&ExampleName::Frameworks)
    };
    side_by_side::run(ExampleName::value_variants().iter().filter(is_needed).map(|name| {
        let name = *name;
        Box::new(move || name.install().with_context(|| name.name())) as ParallelPart<'_>
    }))
}

/// Runs the examples: in the fault namespace, in containers, and on clusters in one process. With faults one after the other.
fn run_everywhere(options: &ExamplesArgs, is_short: bool) -> anyhow::Result<()> {
    let names = options.names();
    let mut parts: Vec<ParallelPart<'_>> =
        vec![Box::new(|| run_in_namespace(options)), Box::new(|| containers::run(&names, is_short))];
    if options.names.is_empty() {
        parts.push(Box::new(run_search_engine));
    }
    if options.faults {
        // Beside others an example may take too long to start again.
        return side_by_side::run_in_turn(parts);
    }
    side_by_side::run(parts)
}

fn run_in_namespace(options: &ExamplesArgs) -> anyhow::Result<()> {
    let args: Vec<OsString> = options.inside().into_iter().map(OsString::from).collect();
    let status = namespace::run_inside(&args)?;
    // The process inside has printed the failure, with the folder of its logs if it got that far.
    ensure!(status.success(), "an example has failed ({status})");
    Ok(())
}

/// Runs the example that people see first, with both runtimes.
fn run_search_engine() -> anyhow::Result<()> {
    // All demos of a machine have the same image and prefer the same ports.
    let _turn = harness::Claim::wait_for("demo")?;
    for runtime in ["docker", "process"] {
        let mut demo = Command::new(cargo::programs_dir(Profile::Dev).join("demo"));
        cargo::run_command(demo.args(["--once", "--runtime", runtime]))?;
    }
    Ok(())
}

/// Runs the examples inside the fault namespace.
fn run_on_cluster(options: &ExamplesArgs, scratch: &Path) -> anyhow::Result<()> {
    let masters = if options.faults { 3 } else { 1 };
    let started = ExampleCluster::start(&cargo::programs_dir(Profile::Dev), scratch, masters);
    let done = started.and_then(|cluster| match options.faults {
        true => run_one_by_one(&options.names(), &cluster),
        false => run_side_by_side(&options.names(), &cluster),
    });
    done.map_err(|error| match cargo::scratch_dir(LOGS).and_then(|dir| copy_logs(scratch, &dir)) {
        Ok(()) => error,
        Err(failed) => error.context(format!("cannot save the logs: {failed:#}")),
    })
}

fn run_side_by_side(names: &[ExampleName], cluster: &ExampleCluster) -> anyhow::Result<()> {
    side_by_side::run(names.iter().map(|name| {
        let name = *name;
        Box::new(move || name.run(cluster, Disruption::Task)) as ParallelPart<'_>
    }))
}

/// Runs each example with each disruption. The next ones run also after a failure, so that one run of the command shows all
/// failures.
fn run_one_by_one(names: &[ExampleName], cluster: &ExampleCluster) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for disruption in Disruption::ALL {
        for name in names {
            let done = name.run(cluster, disruption).inspect_err(|error| println!("failed: {error:#}"));
            ensure!(!stop::requested(), "interrupted");
            cluster.repair()?;
            if let Err(error) = done {
                failures.push(format!("{error:#}"));
                cluster.client.remove_all()?;
            }
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Returns the folder of an example.
fn folder(name: &str) -> PathBuf {
    root().join("examples").join(name)
}

/// Reads a document of an example.
fn document(file: &str) -> anyhow::Result<Value> {
    let path = folder(file);
    let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    serde_json::from_str(&text).with_context(|| path.display().to_string())
}

/// Sets a variable for all instances of a job.
fn set_env(job: &mut Value, name: &str, value: impl AsRef<OsStr>) {
    job["run"]["env"][name] = json!(value.as_ref().to_string_lossy());
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use harness::cargo::scratch_dir;

    /// Runs the command of each README in a directory like this one, with a program that lists the build context
    /// in place of `docker build`.
    #[test]
    fn image_builds_send_the_program_and_nothing_else() {
        for name in ["hello", "search-engine", "word2vec"] {
            let scratch = scratch_dir(&format!("image-of-{name}")).unwrap();
            let programs = scratch.join("target/x86_64-unknown-linux-gnu/debug");
            fs::create_dir_all(&programs).unwrap();
            [name, "other"].iter().for_each(|file| fs::write(programs.join(file), "").unwrap());
            symlink(root().join("examples"), scratch.join("examples")).unwrap();
            let readme = fs::read_to_string(root().join("examples").join(name).join("README.md")).unwrap();
            let command = readme.split("```").find(|block| block.contains("docker build")).unwrap();
            let build = command.find("tar ").and_then(|at| command[at..].split_once("docker build"));
            let list = format!("{} tar -t", build.expect("the context is an archive").0);
            let output = Command::new("sh").args(["-c", &list]).current_dir(&scratch).output().unwrap();
            let files = String::from_utf8_lossy(&output.stdout).into_owned();
            assert_eq!(files.lines().collect::<Vec<_>>(), [name, "Dockerfile"], "{output:?}");
        }
    }

    #[test]
    fn the_jobs_of_the_examples_are_valid() {
        for file in [
            "ps-lite/job",
            "word2vec/job",
            "mapreduce/job",
            "mpi/job",
            "dask/pi",
            "spark/job",
            "training/job",
        ] {
            let job = spec::job::create(&document(&format!("{file}.json")).unwrap());
            assert!(job.is_ok(), "{file}: {job:?}");
        }
    }

    #[test]
    fn the_health_checks_of_the_examples_outlast_a_starved_machine() {
        let group = document("moosefs/group.json").unwrap();
        let storage = group["apps"].as_array().unwrap().iter().map(|app| (app.clone(), 300));
        let servers =
            ["hello/app", "hello/docker", "search-engine/searchengine", "search-engine/searchengine.process"];
        for (app, seconds) in
            storage.chain(servers.map(|file| (document(&format!("{file}.json")).unwrap(), 60)))
        {
            let app = spec::app::create(&app, &spec::validation::features::Features::default()).unwrap();
            let check = &app.health_checks[0];
            assert!(check.timeout_seconds * check.max_consecutive_failures >= seconds, "{}", app.id);
        }
    }

    #[test]
    fn the_mpi_job_has_at_most_ten_lines() {
        assert!(fs::read_to_string(folder("mpi/job.json")).unwrap().lines().count() <= 10);
    }

    #[test]
    fn the_program_inside_the_namespace_gets_the_same_arguments() {
        let options = ExamplesArgs { names: vec![ExampleName::PsLite, ExampleName::Mpi], faults: true };
        assert_eq!(options.inside(), ["examples", "--faults", "ps-lite", "mpi"]);
        assert_eq!(ExamplesArgs::default().inside(), ["examples"]);
    }
}
