//! `cargo xtask ui-test`: uses the web UI with a browser, on a cluster of three masters and two agents with real tasks.
//! The steps are in `tests/ui`. With `--pictures` it makes the pictures of the documentation.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context;
use harness::cargo::{self, Profile, root, run_command, scratch_dir};
use harness::docker::which;
use harness::packages::{self, PackagedProgram};
use harness::{
    Daemon, MasterAddresses, ProcessCluster, RestClient, add_master_args, free_address, stop, wait_for,
};
use serde_json::{Value, json};

/// Packages of npm with their versions: the first controls the browser, the second checks accessibility. This version
/// of the first runs with Debian's Node.js. The others are clients of the load balancer.
const MODULES: [(&str, &str); 4] =
    [("playwright-core", "1.60.0"), ("axe-core", "4.14.1"), ("@grpc/grpc-js", "1.14.7"), ("ws", "8.23.4")];
/// Programs that are needed.
pub const PROGRAMS: [PackagedProgram; 3] = [("chromium", "chromium"), ("node", "nodejs"), ("npm", "npm")];
/// The name that the pages show. It also tests that a master takes one.
const LABEL: [&str; 2] = ["--ui-label", "staging:purple"];

/// Options of `cargo xtask ui-test`.
#[derive(Clone, Debug, clap::Args)]
pub struct UiTestArgs {
    /// Only the steps that `cargo xtask test` runs.
    #[arg(long)]
    short: bool,
    /// Only make the pictures of the documentation, in this folder: `docs/images`.
    #[arg(long, value_name = "DIR", conflicts_with = "short")]
    pictures: Option<PathBuf>,
    /// Only these steps of `tests/ui/run.mjs`, in this order. Most need `deploy` before them.
    #[arg(conflicts_with_all = ["short", "pictures"])]
    steps: Vec<String>,
}

/// Runs the command.
pub fn run(options: &UiTestArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    cargo::build(&["clusterctl"], Profile::Dev)?;
    match &options.pictures {
        Some(folder) => make_pictures(folder)?,
        None => run_chosen_steps(options.short, &options.steps)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the steps on a cluster, all or the most important ones.
pub fn run_steps(is_short: bool) -> anyhow::Result<()> {
    run_chosen_steps(is_short, &[])
}

fn run_chosen_steps(is_short: bool, steps: &[String]) -> anyhow::Result<()> {
    let pictures = scratch_dir("ui-test")?;
    let (http, https) = (free_address()?.to_string(), free_address()?.to_string());
    let ingress = ["--ingress-http", &http, "--ingress-https", &https];
    let agents: [(&str, &str, &[&str]); 2] = [("agent-1", "process", &ingress), ("agent-2", "process", &[])];
    run_on_cluster(
        "run.mjs",
        json!({"pictures": pictures, "short": is_short, "steps": steps, "ingress": https}),
        &agents,
        2,
    )?;
    println!("the web UI works; pictures of its pages are in {}", pictures.display());
    Ok(())
}

fn make_pictures(folder: &Path) -> anyhow::Result<()> {
    packages::ensure_programs(&[("pngquant", "pngquant")])?;
    std::fs::create_dir_all(folder)?;
    let simulated = ["--hollow", "4", "--hollow-racks", "2", "--cpus", "8", "--mem", "16384"];
    let dying = ["--hostname", "node-9", "--attributes", "rack:r1", "--cpus", "8", "--mem", "16384"];
    let (http, https) = (free_address()?.to_string(), free_address()?.to_string());
    let real = ["--hostname", "worker", "--attributes", "rack:r2", "--cpus", "8", "--mem", "16384"];
    let real = [&real[..], &["--ingress-http", &http, "--ingress-https", &https]].concat();
    let agents =
        [("node", "hollow", &simulated[..]), ("dying", "hollow", &dying), ("agent-1", "process", &real)];
    run_on_cluster(
        "pictures.mjs",
        json!({"pictures": std::path::absolute(folder)?, "ingress": http}),
        &agents,
        6,
    )?;
    println!("the pictures are in {}: look at each", folder.display());
    Ok(())
}

/// Runs a script of `tests/ui` on a new cluster of three masters. `agents` are the arguments of
/// [`ProcessCluster::agent_with`] for each process; together they are `agent_count` agents.
fn run_on_cluster(
    script: &str,
    mut options: Value,
    agents: &[(&str, &str, &[&str])],
    agent_count: usize,
) -> anyhow::Result<()> {
    // It may take minutes, and must not fail when the cluster runs.
    install()?;
    let mut cluster = ProcessCluster::new()?;
    cluster.master_args = LABEL.map(str::to_owned).into();
    cluster.agent_args = vec!["--no-resolver".to_owned()];
    let mut masters = vec![(cluster.master()?, cluster.at)];
    for number in [2, 3] {
        masters.push(join_master(&cluster, number)?);
    }
    let agents = agents.iter().map(|(name, runtime, more)| cluster.agent_with(name, runtime, more));
    let agents = agents.collect::<anyhow::Result<Vec<Daemon>>>()?;
    wait_for("all masters and agents", || {
        let (masters, agents) = (cluster.get("/v2/masters")?, cluster.get("/v2/agents")?);
        let voters = count(&masters["masters"], |master| master["role"] == "voter");
        let connected = count(&agents["agents"], |agent| agent["presence"] == "connected");
        Ok((voters, connected) == (3, agent_count))
    })?;

    let addresses =
        masters.iter().map(|(master, at)| json!({"url": format!("http://{}", at.http), "pid": master.pid()}));
    options["masters"] = addresses.collect();
    options["agentPids"] = agents.iter().map(Daemon::pid).collect();
    options["clusterctl"] = json!(cluster.clusterctl(&[])?.get_program().to_string_lossy());
    options["home"] = json!(cluster.path("home"));
    run_script(script, options)
        .with_context(|| format!("the end of the first master's log:\n{}", masters[0].0.last_lines()))
}

fn count(list: &Value, condition: impl Fn(&Value) -> bool) -> usize {
    list.as_array().into_iter().flatten().filter(|item| condition(item)).count()
}

/// Starts another master, which joins the first one.
fn join_master(cluster: &ProcessCluster, number: usize) -> anyhow::Result<(Daemon, MasterAddresses)> {
    let (at, name) = (MasterAddresses::free()?, format!("m{number}"));
    let mut command = cluster.clusterctl(&[])?;
    add_master_args(&mut command, &name, &cluster.path(&name), &at)
        .args(["--join", &cluster.at.rpc.to_string()])
        .args(LABEL);
    Ok((Daemon::start(&mut command, &cluster.path(&format!("{name}.log")))?, at))
}

/// Runs a script of `tests/ui` with these options, to which it adds where the browser is.
pub fn run_script(name: &str, mut options: Value) -> anyhow::Result<()> {
    options["modules"] = json!(install()?);
    options["browser"] = json!(which("chromium").context("chromium is missing")?);
    let script = root().join("tests/ui").join(name);
    run_command(Command::new("node").arg(script).arg(options.to_string()))
}

/// Installs the packages of npm, and programs that are missing. Returns the directory with the packages.
pub fn install() -> anyhow::Result<PathBuf> {
    packages::ensure_programs(&PROGRAMS)?;
    let folder = root().join("target").join("xtask").join("ui-modules");
    if !MODULES.iter().all(|(name, version)| is_installed(&folder, name, version)) {
        println!("installing packages of npm in {}", folder.display());
        std::fs::create_dir_all(&folder)?;
        let packages = MODULES.map(|(name, version)| format!("{name}@{version}"));
        let install = ["install", "--no-audit", "--no-fund", "--silent", "--prefix"];
        packages::download(|| run_command(Command::new("npm").args(install).arg(&folder).args(&packages)))?;
    }
    Ok(folder)
}

fn is_installed(folder: &Path, name: &str, version: &str) -> bool {
    let manifest = std::fs::read(folder.join("node_modules").join(name).join("package.json"));
    let manifest = manifest.ok().and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    manifest.is_some_and(|manifest| manifest["version"] == version)
}
