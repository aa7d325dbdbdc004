//! The examples whose members run in containers, on one machine: ps-lite in an image made from Debian's packages, and
//! word2vec in one with a single program, as a job and as the three apps of a user.

use std::path::Path;

use anyhow::{Context, ensure};
use faults::task_processes::kill_task;
use harness::{Daemon, ProcessCluster, RestClient, cargo, docker};
use serde_json::{Value, json};

use super::client::{self, ClusterClient, TaskPlace};
use super::cluster::Disruption;
use super::word2vec::{self, Lesson};
use super::{ExampleName, debian, document, folder, ps_lite, set_env};

/// Where the image of ps-lite is kept for later runs.
const PS_LITE_REPOSITORY: &str = "gantry/ps-lite";
const WORD2VEC_IMAGE: &str = "gantry/word2vec:test";
/// The apps of word2vec, in the order in which they are deployed.
const APPS: [&str; 3] = ["sw2vscheduler", "sw2vserver", "sw2vworker"];

/// Runs those of these examples that have a form with containers. The short form leaves out ps-lite, since it takes minutes to
/// make its image.
pub fn run(names: &[ExampleName], is_short: bool) -> anyhow::Result<()> {
    let is_wanted = |name| names.contains(&name) && !(is_short && name == ExampleName::PsLite);
    if !is_wanted(ExampleName::PsLite) && !is_wanted(ExampleName::Word2vec) {
        return Ok(());
    }
    // The documents name their ports, which a machine has only once.
    let _turn = harness::Claim::wait_for("examples in containers")?;
    let machine = DockerMachine::start()?;
    if is_wanted(ExampleName::Word2vec) {
        docker::create_image(WORD2VEC_IMAGE, &word2vec::program())?;
        let trained = run_word2vec(&machine);
        docker::remove_image(WORD2VEC_IMAGE);
        trained.context("word2vec in containers")?;
    }
    if is_wanted(ExampleName::PsLite) {
        run_ps_lite(&machine.client).context("ps-lite in containers")?;
    }
    Ok(())
}

/// A cluster of a master and an agent with the Docker Engine of this machine. The agent has room for all examples.
struct DockerMachine {
    client: ClusterClient,
    // The programs are dropped before the cluster, which removes the tasks that they have left.
    _programs: [Daemon; 2],
    cluster: ProcessCluster,
}

impl DockerMachine {
    fn start() -> anyhow::Result<Self> {
        let cluster = ProcessCluster::new()?;
        let room = ["--cpus", "16", "--mem", "16384", "--gc-disk-headroom", "0"];
        let programs = [cluster.master()?, cluster.agent_with("agent-1", "docker", &room)?];
        cluster.wait_for_agents(1)?;
        Ok(Self { client: ClusterClient(vec![cluster.http()]), _programs: programs, cluster })
    }
}

fn run_ps_lite(client: &ClusterClient) -> anyhow::Result<()> {
    let image = debian::ensure_image(PS_LITE_REPOSITORY, &ps_lite::MXNET)?;
    let mut job = document("ps-lite/job.json")?;
    job["run"]["docker"] = json!({ "image": image });
    job["run"]["volumes"] = json!([volume("/opt/ps-lite", &folder("ps-lite"))]);
    set_env(&mut job, "PYTHON", "python3");
    ps_lite::train(client, job, Disruption::Task, |worker| kill_task(&worker.task))?;
    println!("ps-lite in containers: ok");
    Ok(())
}

fn volume(inside: &str, outside: &Path) -> Value {
    json!({"containerPath": inside, "hostPath": outside, "mode": "RO"})
}

fn run_word2vec(machine: &DockerMachine) -> anyhow::Result<()> {
    let lesson = Lesson::prepare(&cargo::scratch_dir("word2vec-containers")?)?;
    train_with_apps(machine, &lesson)?;
    println!("word2vec as three apps: ok");
    let mut job = document("word2vec/job.json")?;
    job["run"]["docker"]["image"] = json!(WORD2VEC_IMAGE);
    job["run"]["volumes"] = json!([volume("/data", &lesson.dir)]);
    let kill = |worker: &TaskPlace| kill_task(&worker.task);
    word2vec::train(&machine.client, job, &lesson, Disruption::Task, kill)?;
    println!("word2vec in containers: ok");
    Ok(())
}

/// Deploys the apps, and checks what the first task of each worker has learned. Apps do not end: when a training is complete,
/// the next one begins.
fn train_with_apps(machine: &DockerMachine, lesson: &Lesson) -> anyhow::Result<()> {
    let client = &machine.client;
    for name in APPS {
        let mut app = document(&format!("word2vec/{name}.json"))?;
        app["container"]["docker"]["image"] = json!(WORD2VEC_IMAGE);
        if let Some(volume) = app["container"]["volumes"].get_mut(0) {
            volume["hostPath"] = json!(lesson.dir);
        }
        client.request("POST", "/v2/apps", &app)?;
    }
    let first = client::wait("the workers", || {
        let workers = client.tasks_of_app("/sw2vworker")?;
        ensure!(workers.len() == word2vec::WORKERS, "there are {}", workers.len());
        Ok(workers)
    })?;
    for worker in first {
        client::wait("a worker to learn", || {
            let printed = client.output(&worker)?;
            ensure!(printed.contains(&lesson.model), "expected:\n{}\nprinted:\n{printed}", lesson.model);
            Ok(())
        })?;
    }
    machine.cluster.remove_all()
}
