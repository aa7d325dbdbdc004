//! Job arrays with real processes: failures, results and reruns through `clusterctl`, and a leader that is killed.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use harness::{
    Daemon, MasterAddresses, ProcessCluster, RestClient, add_agent_args, add_master_args, join_addresses,
    wait_for, wait_until,
};
use serde_json::{Value, json};

/// Runs `clusterctl` in the cluster's directory. Returns its exit code, and its standard output followed by its standard error.
pub(crate) fn clusterctl(cluster: &ProcessCluster, args: &[&str]) -> anyhow::Result<(Option<i32>, String)> {
    let output = cluster.clusterctl(args)?.current_dir(cluster.dir.path()).output()?;
    Ok((output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

/// Returns the numbers in a file, in ascending order.
pub(crate) fn numbers(cluster: &ProcessCluster, file: &str) -> anyhow::Result<Vec<u32>> {
    let mut all =
        fs::read_to_string(cluster.path(file))?.lines().map(str::parse).collect::<Result<Vec<u32>, _>>()?;
    all.sort_unstable();
    Ok(all)
}

#[test]
fn an_array_goes_on_after_a_failure_and_a_rerun_repeats_only_that_index() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    fs::write(cluster.path("words"), "one\n\ntwo words\nthree\n")?;
    let dir = cluster.dir.path().display();
    let command = format!(
        "echo $GANTRY_INDEX >> {dir}/started; echo \"$GANTRY_LINE\" | tee out; [ $GANTRY_INDEX != 1 -o -e {dir}/fixed ] || exit 7"
    );
    let options = [
        "run",
        "--name",
        "sweep",
        "--cpus",
        "0.1",
        "--each-line",
        "words",
        "--array",
        "%2",
        "--retries",
        "1",
    ];
    let (code, text) = clusterctl(&cluster, &[&options[..], &["--collect", "out", "--", &command]].concat())?;
    ensure!(code == Some(7) && text.contains("2 of 3 indexes succeeded, 1 failed (1)"), "{code:?}: {text}");
    ensure!(text.contains("clusterctl run --job sweep --failed --collect out"), "{text}");
    assert_eq!(numbers(&cluster, "started")?, [0, 1, 1, 2]);
    assert_eq!(fs::read_to_string(cluster.path("index-2/out"))?, "three\n");
    let (code, text) = clusterctl(&cluster, &["logs", "sweep", "--index", "1"])?;
    ensure!(code == Some(0) && text.contains("two words") && !text.contains("three"), "{text}");

    fs::write(cluster.path("fixed"), "")?;
    let rerun = ["run", "--job", "sweep", "--failed"];
    let (code, text) = clusterctl(&cluster, &rerun)?;
    ensure!(code == Some(0) && text.contains("3 of 3 indexes succeeded (2 earlier)"), "{code:?}: {text}");
    assert_eq!(numbers(&cluster, "started")?, [0, 1, 1, 1, 2]);
    let (code, text) = clusterctl(&cluster, &rerun)?;
    ensure!(code != Some(0) && text.contains("nothing to repeat"), "{text}");
    Ok(())
}

#[test]
fn a_time_limit_ends_only_the_index_that_exceeds_it() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    let command = "[ $GANTRY_INDEX != 10 ] || exec sleep 1000";
    let (code, text) =
        clusterctl(&cluster, &["run", "--array", "10-30:10%1", "--time", "5s", "--", command])?;
    ensure!(code != Some(0) && text.contains("2 of 3 indexes succeeded, 1 failed (10)"), "{code:?}: {text}");
    ensure!(text.contains("index-10: It took longer than maxRunSeconds"), "{text}");
    Ok(())
}

#[test]
fn a_killed_leader_loses_and_repeats_no_index() -> anyhow::Result<()> {
    const INDEXES: u32 = 200;
    let cluster = ProcessCluster::new()?;
    let others = [MasterAddresses::free()?, MasterAddresses::free()?];
    let all = [&cluster.at, &others[0], &others[1]];
    let mut masters = vec![cluster.master()?];
    for (name, at) in ["m2", "m3"].into_iter().zip(&others) {
        let mut command = cluster.clusterctl(&[])?;
        add_master_args(&mut command, name, &cluster.path(name), at)
            .args(["--join", &join_addresses(&[cluster.at.rpc])]);
        masters.push(Daemon::start(&mut command, &cluster.path(&format!("{name}.log")))?);
    }
    wait_for("three voters", || {
        let answer = cluster.get("/v2/masters")?;
        Ok(answer["masters"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|master| master["role"] == "voter")
            .count()
            == 3)
    })?;
    let mut command = cluster.clusterctl(&[])?;
    add_agent_args(
        &mut command,
        "process",
        &cluster.path("agent-1"),
        Ipv4Addr::LOCALHOST.into(),
        &all.map(|at| at.rpc),
    );
    let _agent = Daemon::start(command.arg("--no-resolver"), &cluster.path("agent-1.log"))?;
    cluster.wait_for_agents(1)?;

    // The last indexes wait for the kill, so that the run cannot end before it.
    let dir = cluster.dir.path().display();
    let cmd = format!(
        "echo $GANTRY_INDEX >> {dir}/started; until [ $GANTRY_INDEX -lt 150 -o -e {dir}/killed ]; do sleep 0.1; done"
    );
    let array = json!({"indexes": format!("0-{}", INDEXES - 1), "maxParallel": 8});
    let job = json!({"id": "sweep", "array": array, "run": {"cpus": 0.1, "mem": 32, "disk": 0, "cmd": cmd}});
    cluster.request_ok("POST", "/v1/jobs", &job)?;
    let started = cluster.request_ok("POST", "/v1/jobs/sweep/runs", &Value::Null)?;
    let path =
        format!("/v1/jobs/sweep/runs/{}?extensions=true", started["id"].as_str().context("a run has an id")?);
    wait_for("some indexes", || Ok(numbers(&cluster, "started")?.len() >= 20))?;
    let leader = wait_until("the leader", || {
        let answer = cluster.get("/v2/leader")?;
        all.iter().position(|at| answer["leader"] == at.http.to_string()).with_context(|| answer.to_string())
    })?;
    masters[leader].kill()?;
    fs::write(cluster.path("killed"), "")?;

    let ended = wait_until("the end of the run", || {
        let run = all[(leader + 1) % all.len()].http.get(&path)?;
        ensure!(run["completedAt"].is_string(), "{}", run["array"]);
        Ok(run)
    })?;
    ensure!(ended["status"] == "SUCCESS" && ended["array"]["succeeded"] == INDEXES, "{}", ended["array"]);
    assert_eq!(numbers(&cluster, "started")?, (0..INDEXES).collect::<Vec<_>>());
    Ok(())
}
