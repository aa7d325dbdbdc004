//! `cargo xtask demo`: starts a cluster, deploys the search-engine example on it, and prints what to try.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Parser;
use harness::cargo::{self, Profile, run_command};
use harness::{DevCluster, DevOptions, dns_query, docker, http, stop};
use serde_json::{Value, json};

/// Starts a one-process cluster, runs the search-engine demo and stays up until Ctrl-C.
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
/// Maximum time until the indexer has added documents.
const FEED_TIMEOUT: Duration = Duration::from_secs(60);
/// A word that occurs in the corpus.
const QUERY: &str = "whale";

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
        println!("starting a cluster with one master and one agent");
        let dev = DevOptions {
            runtime,
            http: 8080,
            dns: 8053,
            data_dir: Some(self.data.to_owned()),
            ..DevOptions::default()
        };
        let mut cluster = DevCluster::start(self.programs, self.scratch, &dev)?;
        println!("the cluster is up, REST at http://{}; deploying the search engine", cluster.http);
        let document = self.scratch.join("search-engine.json");
        let apps = apps(self.runtime, self.programs, &cluster)?;
        std::fs::write(&document, serde_json::to_string_pretty(&apps)?)?;
        let file = document.to_str().context("the path is text")?;
        run_command(&mut cluster.clusterctl(&["deploy", file]))?;
        println!("looking the search engine up in DNS, and waiting until it finds {QUERY:?}");
        let check = check_search(&cluster)?;
        print_tour(self.programs, &cluster, &check);
        if self.demo.once { Ok(()) } else { wait_until_stopped(&mut cluster) }
    }
}

/// Waits for Ctrl-C. Fails if the cluster ends by itself.
fn wait_until_stopped(cluster: &mut DevCluster) -> anyhow::Result<()> {
    println!("\nCtrl-C stops the demo and removes everything that it started.");
    while !stop::requested() {
        if let Some(status) = cluster.daemon.ended() {
            bail!(
                "the cluster ended by itself ({status}). The end of its log:\n{}",
                cluster.daemon.last_lines()
            );
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    println!();
    Ok(())
}

/// Returns the definitions of both apps, with the image or the path of the program filled in.
fn apps(runtime: DemoRuntime, programs: &Path, cluster: &DevCluster) -> anyhow::Result<Value> {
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
        // Without root there is no task resolver on port 53, so the apps get the address of the DNS server.
        if !docker::is_root() {
            document["env"]["RESOLVER"] = json!(cluster.dns.to_string());
        }
        apps.push(document);
    }
    Ok(Value::Array(apps))
}

/// The result of the check: the URL of the search engine and the number of matches.
struct DemoCheck {
    url: String,
    results: u64,
}

/// Finds the search engine through DNS and waits until a search has results.
fn check_search(cluster: &DevCluster) -> anyhow::Result<DemoCheck> {
    let ip = dns_query::address(cluster.dns, "searchengine.marathon.mesos")?;
    let port = dns_query::port(cluster.dns, "_searchengine._tcp.marathon.mesos")?;
    let address = SocketAddr::from((ip, port));
    let deadline = Instant::now() + FEED_TIMEOUT;
    loop {
        let answer = http::tcp(address, "GET", &format!("/search?q={QUERY}"), &[])?;
        if let Some(results) = answer.json()["total"].as_u64().filter(|count| *count > 0) {
            return Ok(DemoCheck { url: format!("http://{address}"), results });
        }
        if Instant::now() > deadline || stop::requested() {
            bail!(
                "the indexer has added no document with {QUERY:?};  see `clusterctl logs /indexer`\n{}",
                answer.body
            );
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

fn print_tour(programs: &Path, cluster: &DevCluster, check: &DemoCheck) {
    println!(
        "found by name: searchengine.marathon.mesos is {}; matches for {QUERY:?}: {}\n",
        check.url, check.results
    );
    println!("  search page   {}/", check.url);
    println!("  search API    curl '{}/search?q={QUERY}'", check.url);
    println!("  REST          curl http://{}/v2/apps", cluster.http);
    println!(
        "  DNS           dig @{} -p {} searchengine.marathon.mesos",
        cluster.dns.ip(),
        cluster.dns.port()
    );
    println!(
        "  CLI           {} --master http://{} tasks",
        programs.join("clusterctl").display(),
        cluster.http
    );
}
