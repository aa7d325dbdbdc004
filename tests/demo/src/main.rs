//! `cargo xtask demo`: starts a cluster, deploys the search-engine example on it, kills the leader while searches go on, and prints
//! what to try.

mod cluster;
mod visitor;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use harness::cargo::{self, Profile, run_command};
use harness::{docker, stop, wait_until};
use serde_json::{Value, json};

use crate::cluster::DemoCluster;
use crate::visitor::{QUERY, SERVICE, Search, Visitor};

/// Runs the search engine on three masters and two agents, kills the leader, and stays up until Ctrl-C.
#[derive(Parser)]
#[command(name = "cargo xtask demo", bin_name = "cargo xtask demo")]
struct DemoArgs {
    /// Check that the demo works, clean up, and exit with 0 or 1.
    #[arg(long)]
    once: bool,
    /// How tasks are run: with Docker if an engine answers, else as processes.
    #[arg(long, value_enum)]
    runtime: Option<DemoRuntime>,
    /// Build profile of the programs.
    #[arg(long, value_enum, default_value_t = Profile::Dev)]
    profile: Profile,
}

/// How tasks are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum DemoRuntime {
    /// As Docker containers.
    Docker,
    /// As processes.
    Process,
}

/// Name of the search engine's image.
const IMAGE: &str = "gantry/search-engine:demo";

fn main() -> ExitCode {
    let demo = DemoArgs::parse();
    stop::catch_signals();
    // `cargo xtask` has built the programs together with this one.
    match run_demo(&demo, demo.runtime.unwrap_or_else(choose_runtime), &cargo::programs_dir(demo.profile)) {
        // Ctrl-C is the normal end of the demo, but it interrupts the check of `--once`.
        Ok(()) if demo.once && stop::requested() => ExitCode::from(130),
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run_demo(demo: &DemoArgs, runtime: DemoRuntime, programs: &Path) -> anyhow::Result<()> {
    // `scratch_dir` empties the folder, so the cluster of an earlier demo, whose data is in it, is removed
    // first.
    let scratch = cargo::root().join("target/xtask/demo");
    let data = scratch.join("data");
    harness::remove_dev_cluster(programs, &data)
        .context("the data of an earlier demo cannot be removed; it may still run")?;
    let scratch = cargo::scratch_dir("demo")?;
    if runtime == DemoRuntime::Docker {
        println!("creating the image {IMAGE} of the search engine");
        docker::create_image(IMAGE, &programs.join("search-engine"))?;
    }
    let result = DemoRun { demo, runtime, programs, scratch: &scratch, data: &data }.run();
    println!("ending the tasks and removing the files of the demo");
    let removed = harness::remove_dev_cluster(programs, &data);
    if runtime == DemoRuntime::Docker {
        docker::remove_image(IMAGE);
    }
    removed?;
    if stop::requested() {
        return Ok(());
    }
    result?;
    if demo.once {
        println!("demo: ok");
    }
    Ok(())
}

fn choose_runtime() -> DemoRuntime {
    match docker::ping() {
        Ok(()) => DemoRuntime::Docker,
        Err(reason) => {
            println!("no Docker Engine answers ({reason}): the demo runs its apps as processes");
            DemoRuntime::Process
        }
    }
}

/// One run of the demo with its runtime and directories.
struct DemoRun<'a> {
    demo: &'a DemoArgs,
    runtime: DemoRuntime,
    programs: &'a Path,
    scratch: &'a Path,
    data: &'a Path,
}

impl DemoRun<'_> {
    /// Starts the cluster and the apps, and waits for Ctrl-C. The cluster is stopped when this returns; its
    /// tasks keep running.
    fn run(&self) -> anyhow::Result<()> {
        let runtime = if self.runtime == DemoRuntime::Docker { "docker" } else { "process" };
        let began = Instant::now();
        println!("starting three masters and two agents");
        let mut cluster = DemoCluster::start(self.programs, self.data, self.scratch, runtime)?;

        println!("deploying the search engine, and the indexer that finds it by name");
        let document = self.scratch.join("search-engine.json");
        std::fs::write(&document, serde_json::to_string_pretty(&apps(self.runtime, self.programs)?)?)?;
        run_command(cluster.clusterctl(&["deploy"]).arg(&document))?;

        let visitor = Visitor { name_servers: cluster.masters.iter().map(|master| master.at.dns).collect() };
        let Search { server, matches } = wait_until("a search with results", || visitor.search())?;
        println!("found by name: {SERVICE} is {server}; matches for {QUERY:?}: {matches}");

        let searches = visitor.search_during(|| replace_leader(&mut cluster))?;
        println!("meanwhile {searches} searches were made, each with a new lookup, and none failed");

        println!("\nThat took {} s. Have a look:\n", began.elapsed().as_secs());
        print_tour(self.programs, &cluster, &format!("http://{server}"));
        if self.demo.once { Ok(()) } else { wait_until_stopped(&mut cluster) }
    }
}

/// Kills the leader, waits for the next one, and starts the killed master again.
fn replace_leader(cluster: &mut DemoCluster) -> anyhow::Result<()> {
    let killed = wait_until("the leader", || cluster.leader(0))?;
    println!("killing the leader, {}, while searches go on", cluster.masters[killed].name);
    let killed_at = Instant::now();
    cluster.kill(killed)?;

    let survivor = (killed + 1) % cluster.masters.len();
    let leader = wait_until("a new leader", || {
        let leader = cluster.leader(survivor)?;
        ensure!(leader != killed, "the killed master still counts as the leader");
        Ok(leader)
    })?;
    println!("{} leads after {} ms", cluster.masters[leader].name, killed_at.elapsed().as_millis());

    cluster.restart(killed)?;
    println!("{} is started again, and has rejoined", cluster.masters[killed].name);
    Ok(())
}

/// Waits for Ctrl-C. Fails if an agent ends by itself.
fn wait_until_stopped(cluster: &mut DemoCluster) -> anyhow::Result<()> {
    println!("\nCtrl-C stops the demo and removes everything that it started.");
    while !stop::requested() {
        cluster.check_agents()?;
        std::thread::sleep(Duration::from_millis(200));
    }
    println!();
    Ok(())
}

/// Returns the definitions of both apps, with the image or the path of the program filled in.
fn apps(runtime: DemoRuntime, programs: &Path) -> anyhow::Result<Value> {
    let folder = cargo::root().join("examples/search-engine");
    let mut apps = Vec::new();
    for app in ["searchengine", "indexer"] {
        let file = match runtime {
            DemoRuntime::Docker => folder.join(format!("{app}.json")),
            DemoRuntime::Process => folder.join(format!("{app}.process.json")),
        };
        let text =
            std::fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut document: Value = serde_json::from_str(&text)?;
        match runtime {
            DemoRuntime::Docker => document["container"]["docker"]["image"] = json!(IMAGE),
            DemoRuntime::Process => {
                document["env"]["SEARCH_ENGINE_BIN"] = json!(programs.join("search-engine"))
            }
        }
        apps.push(document);
    }
    Ok(Value::Array(apps))
}

fn print_tour(programs: &Path, cluster: &DemoCluster, search_url: &str) {
    let first = cluster.masters[0].at;
    println!("  web UI        http://{}/", first.http);
    println!("  search page   {search_url}/");
    println!("  search API    curl '{search_url}/search?q={QUERY}'");
    println!("  REST          curl http://{}/v2/apps", first.http);
    println!("  DNS           dig @{} -p {} searchengine.marathon.mesos", first.dns.ip(), first.dns.port());
    println!("  CLI           {} --master {} status", programs.join("clusterctl").display(), cluster.urls());
}
