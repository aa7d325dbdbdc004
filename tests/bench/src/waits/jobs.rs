//! Times single jobs through the API, and measures what waiting clients cost the master.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use harness::cargo::output_of;
use harness::{DevCluster, RestClient, wait_until};
use serde_json::{Value, json};

use super::{Timing, print_heading, print_row};
use crate::servers::server_group::cpu_time;

const JOBS: u32 = 200;
const PROGRAM: &str = "/bin/true";
const CLIENTS: usize = 1_000;
const SETTLE_TIME: Duration = Duration::from_secs(5);
const MEASURED_TIME: Duration = Duration::from_secs(20);

/// Submits jobs, and waits for each before the next one.
pub(super) fn one_after_another(cluster: &DevCluster, python: &Path, scratch: &Path) -> anyhow::Result<()> {
    let mut hyperqueue = Command::new(python);
    hyperqueue.args(["-c", include_str!("hyperqueue.py")]).arg(scratch.join("hq")).arg(JOBS.to_string());
    let printed = output_of(hyperqueue.current_dir(scratch))?;
    let times = Vec::from_iter(printed.lines().filter_map(|line| line.parse::<f64>().ok()));
    let [theirs, until_begun] = times[..] else { bail!("HyperQueue has printed no times: {printed}") };

    let mut steps = vec![("saving the jobs", 0.0), ("starting their runs", 0.0), ("waiting for these", 0.0)];
    for number in 0..JOBS {
        let mut timed = |step: usize, method: &str, path: &str, body: &Value| {
            let began = Instant::now();
            let answer = cluster.request_ok(method, path, body);
            steps[step].1 += began.elapsed().as_secs_f64();
            answer
        };
        let job =
            json!({"id": format!("job{number}"), "run": {"cpus": 0.1, "mem": 32, "disk": 0, "cmd": PROGRAM}});
        timed(0, "POST", "/v1/jobs", &job)?;

        let runs = format!("/v1/jobs/job{number}/runs");
        let run = timed(1, "POST", &runs, &Value::Null)?;
        let id = run["id"].as_str().context("a run has an id")?;
        let outcome = timed(2, "GET", &format!("{runs}/{id}/outcome?wait=60"), &Value::Null)?;
        ensure!(outcome["run"]["status"] == "SUCCESS", "{outcome}");
    }

    print_heading(&format!("HyperQueue, for {JOBS} jobs without a journal or output,"), theirs);
    let seconds = steps.iter().map(|(_, seconds)| seconds).sum();
    print_row("the same jobs through the API", &[Timing { seconds, steps }], theirs);
    println!(
        "Without the wait of its client, HyperQueue takes {until_begun:.3} s, and the ratio is {:.2}.",
        seconds / until_begun
    );
    Ok(())
}

/// Ends its processes when it is dropped.
struct Clients(Vec<Child>);

impl Drop for Clients {
    fn drop(&mut self) {
        for client in &mut self.0 {
            let _has_ended = client.kill();
            let _reaped = client.wait();
        }
    }
}

/// Measures the cluster while it is idle, and while many `clusterctl run` wait for an agent.
pub(super) fn waiting_clients(cluster: &DevCluster) -> anyhow::Result<()> {
    let share_of_core = || {
        std::thread::sleep(SETTLE_TIME);
        let before = cpu_time(cluster.daemon.pid());
        std::thread::sleep(MEASURED_TIME);
        100.0 * (cpu_time(cluster.daemon.pid()) - before).as_secs_f64() / MEASURED_TIME.as_secs_f64()
    };
    println!("\nAn idle cluster uses {:.2} % of a core.", share_of_core());

    let agents = cluster.get("/v2/agents")?;
    let agent = agents["agents"][0]["id"].as_str().context("no agent")?;
    output_of(&mut cluster.clusterctl(&["agents", "cordon", agent]))?;
    let mut clients = Clients(Vec::new());
    for _ in 0..CLIENTS {
        let mut run = cluster.clusterctl(&["run", "--cpus", "0.1", "--", "true"]);
        clients.0.push(run.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        // All at once would be a test of the master's queue for requests.
        std::thread::sleep(Duration::from_millis(10));
    }
    wait_until("all runs to wait", || {
        let waiting = cluster.get("/v1/queue")?.as_array().map_or(0, Vec::len);
        ensure!(waiting == CLIENTS, "{waiting} runs wait");
        Ok(())
    })?;

    let share = share_of_core();
    let left =
        clients.0.iter_mut().filter_map(|client| client.try_wait().ok()).filter(Option::is_none).count();
    println!("With {left} waiting clients it uses {share:.2} % of a core.");
    Ok(())
}
