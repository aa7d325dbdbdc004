//! `cargo xtask bench bad-release`: replaces good tasks by ones that do not work, with Gantry and with Docker Swarm on the same
//! engine: each with its defaults, and with the order in which the other program replaces tasks. It counts the good tasks that
//! stay, and prints what each program says. It fails if Gantry ends a good task without need, lacks a good task in the end, or
//! does not say why.

use std::fmt;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::cargo::{self, Profile};
use harness::docker::{self, DockerEngine};
use harness::{DevCluster, DevOptions, RestClient, http, stop, wait_for};
use serde_json::{Value, json};

use crate::servers::swarm::Swarm;

/// Options of `cargo xtask bench bad-release`.
#[derive(clap::Args)]
pub struct BadReleaseArgs {
    /// Number of good tasks.
    #[arg(long, default_value_t = 4)]
    instances: usize,
    /// Longest time until a decision, in seconds.
    #[arg(long, default_value_t = 120)]
    timeout: u64,
}

const IMAGE: &str = "gantry/bench-bad-release:latest";
/// Docker refuses to pull an image of this name.
const MISSING_IMAGE: &str = "scratch";
/// Id of the app, and name of the service.
const NAME: &str = "gantry-bad-release";
/// Time for which the tasks are counted after the decision.
const AFTERWARDS: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The health checks with both programs: the interval, the grace period, and the number of failures that are too many.
const CHECK_SECONDS: u32 = 1;
const GRACE_SECONDS: u32 = 5;
const FAILURES_MAX: u32 = 3;

/// What is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TestRelease {
    Good,
    DiesAfterASecond,
    FailsItsHealthCheck,
    WrongImage,
}

impl fmt::Display for TestRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Good => "good",
            Self::DiesAfterASecond => "dies after a second",
            Self::FailsItsHealthCheck => "fails its health check",
            Self::WrongImage => "wrong image",
        })
    }
}

impl TestRelease {
    fn image(self) -> &'static str {
        if self == Self::WrongImage { MISSING_IMAGE } else { IMAGE }
    }

    fn arguments(self) -> &'static [&'static str] {
        if self == Self::DiesAfterASecond { &["pause", "1000", "exit", "1"] } else { &["serve"] }
    }
}

/// What can be seen of an app.
struct ObservedApp {
    /// Number of good tasks that run.
    good: usize,
    /// What the orchestrator says once it has decided about the release: that it is complete, or why it has stopped.
    verdict: Option<String>,
}

/// Something that runs the tasks of an app.
trait Orchestrator {
    /// Replaces the tasks of the app, or starts the first ones.
    fn release(&self, release: TestRelease) -> anyhow::Result<()>;
    /// Returns what can be seen of the app.
    fn look(&self) -> anyhow::Result<ObservedApp>;
    /// Removes the app with all its tasks.
    fn remove(&self) -> anyhow::Result<()>;
    /// Returns how many good tasks must always be there, if that is promised.
    fn fewest_good(&self, _release: TestRelease) -> Option<usize> {
        None
    }
}

/// What became of a release.
struct ReleaseResult {
    /// The fewest good tasks at any time.
    fewest: usize,
    /// The good tasks in the end.
    left: usize,
    /// The time until the decision, and what the orchestrator said.
    decided: Option<(Duration, String)>,
}

impl fmt::Display for ReleaseResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fewest, left, decided } = self;
        match decided {
            Some((at, verdict)) => {
                let says = verdict.replace(['\n', '|'], " ");
                write!(f, "{fewest} | {left} | {:.1} s | {says}", at.as_secs_f64())
            }
            None => write!(f, "{fewest} | {left} | never | nothing"),
        }
    }
}

impl ReleaseResult {
    /// Whether at least `fewest` of `all` good tasks were always there, all are there in the end, and the reason was said.
    fn is_harmless(&self, fewest: usize, all: usize) -> bool {
        self.fewest >= fewest && self.left == all && self.decided.is_some()
    }
}

/// Runs the benchmark and prints a table. Fails if a release has done harm with Gantry.
pub fn run(options: &BadReleaseArgs) -> anyhow::Result<ExitCode> {
    stop::catch_signals();
    let _engine = DockerEngine::ensure()?;
    let programs = crate::measured_programs();
    docker::create_image(IMAGE, &cargo::build(&["actor"], Profile::Dev)?.join("actor"))?;
    let scratch = cargo::scratch_dir("bench-bad-release")?;
    let dev = DevOptions { runtime: "docker", ..DevOptions::default() };
    let cluster = DevCluster::start(&programs, &scratch, &dev)?;
    let swarm = Swarm::start().inspect_err(|error| println!("Docker Swarm cannot run here: {error:#}"));
    let instances = options.instances;
    let [gantry, one_by_one] =
        [false, true].map(|ends_first| GantryApp { cluster: &cluster, instances, ends_first });
    let [stop_first, start_first] =
        ["stop-first", "start-first"].map(|order| SwarmService { order, instances });
    let mut orchestrators: Vec<(&str, &dyn Orchestrator)> =
        vec![("Gantry", &gantry), ("Gantry, an old task ends first", &one_by_one)];
    if swarm.is_ok() {
        orchestrators.push(("Docker Swarm", &stop_first));
        orchestrators.push(("Docker Swarm, `start-first`", &start_first));
    }
    let mut harmful = Vec::new();
    println!(
        "| release | | good tasks, of {instances}: fewest | in the end | decided after | what it says |"
    );
    println!("|---|---|---|---|---|---|");
    for release in [TestRelease::DiesAfterASecond, TestRelease::FailsItsHealthCheck, TestRelease::WrongImage]
    {
        for (name, orchestrator) in &orchestrators {
            let result = measure(*orchestrator, release, options);
            orchestrator.remove()?;
            let result = result?;
            println!("| {release} | {name} | {result} |");
            if orchestrator.fewest_good(release).is_some_and(|fewest| !result.is_harmless(fewest, instances))
            {
                harmful.push(format!("{name}, {release}: {result}"));
            }
        }
    }
    drop(swarm);
    docker::remove_image(IMAGE);
    ensure!(harmful.is_empty(), "a bad release has done harm:\n{}", harmful.join("\n"));
    println!("With Gantry no bad release has ended a good task without need, and all run in the end.");
    Ok(ExitCode::SUCCESS)
}

/// Starts good tasks, replaces them by a bad release, and returns what became of them.
fn measure(
    orchestrator: &dyn Orchestrator,
    release: TestRelease,
    options: &BadReleaseArgs,
) -> anyhow::Result<ReleaseResult> {
    orchestrator.release(TestRelease::Good)?;
    wait_for("the good tasks", || {
        let view = orchestrator.look()?;
        Ok(view.good == options.instances && view.verdict.is_some())
    })?;
    orchestrator.release(release)?;
    let (began, mut fewest, mut decided) = (Instant::now(), options.instances, None::<(Duration, String)>);
    loop {
        ensure!(!stop::requested(), "interrupted");
        let view = orchestrator.look()?;
        fewest = fewest.min(view.good);
        decided = decided.or_else(|| view.verdict.map(|verdict| (began.elapsed(), verdict)));
        let end = decided.as_ref().map_or(Duration::from_secs(options.timeout), |(at, _)| *at + AFTERWARDS);
        if began.elapsed() >= end {
            return Ok(ReleaseResult { fewest, left: view.good, decided });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The app on a one-process cluster.
struct GantryApp<'a> {
    cluster: &'a DevCluster,
    instances: usize,
    /// Whether one old task ends before the first new one starts, as by default with Docker Swarm.
    ends_first: bool,
}

impl Orchestrator for GantryApp<'_> {
    fn release(&self, release: TestRelease) -> anyhow::Result<()> {
        // The health check fails until a task is ready.
        let ready_after = if release == TestRelease::FailsItsHealthCheck { "1000000000" } else { "0" };
        let mut app = json!({"id": format!("/{NAME}"), "args": release.arguments(), "cpus": 0.01, "mem": 32,
            "instances": self.instances, "labels": {"release": release.to_string()},
            "env": {"READY_AFTER_MILLIS": ready_after}, "networks": [{"mode": "host"}],
            "portDefinitions": [{"port": 0}], "taskKillGracePeriodSeconds": 1,
            "container": {"type": "DOCKER", "docker": {"image": release.image()}},
            "healthChecks": [{"protocol": "HTTP", "path": "/ready", "intervalSeconds": CHECK_SECONDS,
                "timeoutSeconds": CHECK_SECONDS, "gracePeriodSeconds": GRACE_SECONDS,
                "maxConsecutiveFailures": FAILURES_MAX}]});
        if self.ends_first {
            let healthy = 1.0 - 1.0 / self.instances as f64;
            app["upgradeStrategy"] = json!({"minimumHealthCapacity": healthy, "maximumOverCapacity": 0});
        }
        self.cluster.request_ok("PUT", &format!("/v2/apps/{NAME}"), &app).map(drop)
    }

    /// A release whose image cannot be pulled ends no old task in any order.
    fn fewest_good(&self, release: TestRelease) -> Option<usize> {
        let makes_room = self.ends_first && release != TestRelease::WrongImage;
        Some(self.instances - usize::from(makes_room))
    }

    fn look(&self) -> anyhow::Result<ObservedApp> {
        // The good definition is the first version.
        let versions = self.cluster.get(&format!("/v2/apps/{NAME}/versions"))?;
        let versions = versions["versions"].as_array().context("no versions")?;
        let first = versions.iter().filter_map(Value::as_str).min().unwrap_or_default();
        let is_good = |task: &&Value| task["version"] == first && task["state"] == "TASK_RUNNING";
        let good = self.cluster.tasks()?.iter().filter(is_good).count();
        let deployments = self.cluster.get("/v2/deployments?extensions=true")?;
        let wait = &deployments[0]["waits"][0];
        let verdict = match deployments.as_array().is_some_and(Vec::is_empty) {
            true => Some("the deployment is complete".to_owned()),
            false if wait["cause"] == "failure" => wait["reason"].as_str().map(str::to_owned),
            false => None,
        };
        Ok(ObservedApp { good, verdict })
    }

    fn remove(&self) -> anyhow::Result<()> {
        self.cluster.remove_all()
    }
}

/// The app as a service of Docker Swarm, with the defaults of `docker service create` and this update order.
struct SwarmService {
    order: &'static str,
    instances: usize,
}

/// Sends a request to the engine, which must succeed.
fn request(method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let response = http::unix(&docker::socket(), method, path, "application/json", &body)?;
    response.success().with_context(|| format!("{method} {path}"))
}

impl SwarmService {
    fn spec(&self, release: TestRelease) -> Value {
        let nanos = |seconds: u32| u64::from(seconds) * 1_000_000_000;
        let status = if release == TestRelease::FailsItsHealthCheck { "1" } else { "0" };
        let check = json!({"Test": ["CMD", "/actor", "exit", status], "Interval": nanos(CHECK_SECONDS),
            "Timeout": nanos(CHECK_SECONDS), "StartPeriod": nanos(GRACE_SECONDS), "Retries": FAILURES_MAX});
        // Port 0 stands for any: tasks share the network of the host.
        let container = json!({"Image": release.image(), "Args": release.arguments(), "HealthCheck": check,
            "Env": ["PORT=0"], "Labels": {"release": release.to_string()}});
        json!({"Name": NAME, "Mode": {"Replicated": {"Replicas": self.instances}},
            "TaskTemplate": {"ContainerSpec": container, "Networks": [{"Target": "host"}]},
            "UpdateConfig": {"Parallelism": 1, "FailureAction": "pause", "Monitor": nanos(5), "Order": self.order}})
    }
}

impl Orchestrator for SwarmService {
    fn release(&self, release: TestRelease) -> anyhow::Result<()> {
        if release == TestRelease::Good {
            return request("POST", "/services/create", &self.spec(release)).map(drop);
        }
        let version = request("GET", &format!("/services/{NAME}"), &Value::Null)?["Version"]["Index"].clone();
        request("POST", &format!("/services/{NAME}/update?version={version}"), &self.spec(release)).map(drop)
    }

    fn look(&self) -> anyhow::Result<ObservedApp> {
        // {"service":["gantry-bad-release"]}
        let tasks = request(
            "GET",
            &format!("/tasks?filters=%7B%22service%22%3A%5B%22{NAME}%22%5D%7D"),
            &Value::Null,
        )?;
        let tasks = tasks.as_array().map_or(&[][..], Vec::as_slice);
        let is_good = |task: &&Value| {
            task["Spec"]["ContainerSpec"]["Labels"]["release"] == "good"
                && task["Status"]["State"] == "running"
        };
        let good = tasks.iter().filter(is_good).count();
        let service = request("GET", &format!("/services/{NAME}"), &Value::Null)?;
        let update = &service["UpdateStatus"];
        let message = update["Message"].as_str().unwrap_or_default();
        let cause = tasks.iter().find_map(|task| task["Status"]["Err"].as_str()).unwrap_or_default();
        let is_first = service["Spec"]["TaskTemplate"]["ContainerSpec"]["Labels"]["release"] == "good";
        let verdict = match update["State"].as_str() {
            _ if is_first => (good == self.instances).then(|| "the service runs".to_owned()),
            None | Some("updating") => None,
            Some(_) => Some(format!("{message}: {cause}")),
        };
        Ok(ObservedApp { good, verdict })
    }

    fn remove(&self) -> anyhow::Result<()> {
        request("DELETE", &format!("/services/{NAME}"), &Value::Null)?;
        // {"label":["com.docker.swarm.service.name=gantry-bad-release"]}
        let filters = format!("%7B%22label%22%3A%5B%22com.docker.swarm.service.name%3D{NAME}%22%5D%7D");
        wait_for("the containers of the service to be removed", || {
            let left = request("GET", &format!("/containers/json?all=true&filters={filters}"), &Value::Null)?;
            Ok(left.as_array().is_some_and(Vec::is_empty))
        })
    }
}
