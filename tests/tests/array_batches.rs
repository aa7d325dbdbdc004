//! Arrays whose tasks run several indexes each.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::SeparateMachines;
use harness::{ProcessCluster, RestClient, docker, wait_for, wait_until};
use serde_json::{Value, json};

use crate::arrays::{clusterctl, numbers};

#[test]
fn each_index_has_its_own_line_result_and_retries() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("process")?;
    let line = |index| format!("it's $(exit) \\ * {index}\n");
    fs::write(cluster.path("lines"), (0..40).map(line).collect::<String>())?;
    let dir = cluster.dir.path().display();
    let command = format!(
        "printenv GANTRY_LINE; cd {dir}; echo $GANTRY_INDEX >> started; [ $GANTRY_INDEX != 5 -o -e fixed ] || exit 7 # end"
    );
    let options = "run --name=sweep --each-line=lines --array=%1 --batch=10 --retries=1 --keep=1h --";
    let run: Vec<_> = options.split(' ').chain([&*command]).collect();
    let (code, text) = clusterctl(&cluster, &run)?;
    ensure!(code == Some(7) && text.contains("39 of 40 indexes succeeded, 1 failed (5)"), "{code:?}: {text}");
    assert_eq!(numbers(&cluster, "started")?, (0..=5).chain(5..40).collect::<Vec<_>>());
    let (_, text) = clusterctl(&cluster, &["logs", "sweep", "--index=3"])?;
    ensure!((0..40).all(|index| text.contains(&line(index)) == (index <= 5)), "{text}");

    let (code, text) = clusterctl(&cluster, &["collect", "sweep", "--to=all"])?;
    ensure!(code == Some(1) && text.contains("has not succeeded"), "{text}");
    let outputs =
        fs::read_dir(cluster.path("all"))?.map(|task| fs::read_to_string(task?.path().join("stdout")));
    let collected = outputs.collect::<Result<String, _>>()?;
    ensure!((0..40).all(|index| collected.contains(&line(index))), "{collected}");
    let (code, text) =
        clusterctl(&cluster, &["run", "--array=1-9", "--batch=3", "--collect=out", "--", "true"])?;
    ensure!(code == Some(1) && text.contains("overwrite"), "{text}");

    fs::write(cluster.path("fixed"), "")?;
    let (code, text) = clusterctl(&cluster, &["run", "--job=sweep", "--failed"])?;
    ensure!(code == Some(0) && text.contains("(39 earlier)"), "{code:?}: {text}");

    fs::write(cluster.path("lines"), line(0).repeat(160_000))?;
    let (code, text) = clusterctl(&cluster, &run)?;
    ensure!(code == Some(1) && text.contains("--each-line takes at most 1 MiB"), "{code:?}: {text}");
    Ok(())
}

#[test]
fn containers_run_batches_size_shared_memory_and_propagate_mounts() -> anyhow::Result<()> {
    const IMAGE: &str = "gantry-test/batches:latest";
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::named(scratch, &["m1"])?;
        cluster.start_master(0)?;
        cluster.start_agent(0)?;
        cluster.wait_for_agents(1)?;
        let programs = ["sh", "df", "mount", "mkdir", "sleep"].map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(IMAGE, &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)?;
        let options =
            ["run", "--name=shm", "--array=0-2%1", "--batch=2", "--mem=777", "--image", IMAGE, "--push"];
        cluster.run(&[&options[..], &["--", "df", "-m", "--output=size", "/dev/shm"]].concat())?;
        let said = cluster.run(&["logs", "shm", "--index=1"])?;
        ensure!(said.matches(" 777\n").count() == 2, "{said}");

        let parameters = json!([{"key": "cap-add", "value": "SYS_ADMIN"}, {"key": "security-opt", "value": "apparmor=unconfined"}]);
        let volumes = json!([{"containerPath": "/m", "hostPath": "/run/m", "mode": "RW"}]);
        let app = json!({
            "id": "/mount", "propagateMounts": true, "cmd": "mkdir /m/fs; mount -t tmpfs x /m/fs && mkdir /m/fs/in; sleep 1000",
            "container": {"type": "DOCKER", "docker": {"image": IMAGE, "parameters": parameters}, "volumes": volumes},
        });
        cluster.request_ok("POST", "/v2/apps", &app)?;
        wait_for("the mount", || {
            Ok(cluster.machines[0].command("test").args(["-d", "/run/m/fs/in"]).status()?.success())
        })
    })
}

#[test]
fn no_index_is_lost_with_the_leader_an_agent_or_a_machine() -> anyhow::Result<()> {
    const INDEXES: u32 = 3_000;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        // Unlike the scratch directory, all machines see it.
        let shared = tempfile::tempdir()?;
        let dir = shared.path();
        // Each thousand waits in the middle of its batches, until the test has killed something.
        let cmd = format!(
            "cd {}; until [ $GANTRY_INDEX -lt 10 -o $((GANTRY_INDEX % 7)) != 0 -o -e go$((GANTRY_INDEX / 1000)) ]; do \
             touch $HOST-$((GANTRY_INDEX / 1000)); sleep 0.1; done; echo $GANTRY_INDEX >> done",
            dir.display()
        );
        let job = json!({
            "id": "sweep", "array": {"indexes": format!("0-{}", INDEXES - 1), "batch": 100},
            "run": {"cpus": 4, "mem": 32, "disk": 0, "cmd": cmd, "restart": {"policy": "ON_FAILURE", "attempts": 1}},
        });
        cluster.request_ok("POST", "/v1/jobs", &job)?;
        let started = cluster.request_ok("POST", "/v1/jobs/sweep/runs", &Value::Null)?;
        let path =
            format!("/v1/jobs/sweep/runs/{}?extensions=true", started["id"].as_str().context("no id")?);
        for stage in 0..3 {
            wait_for("a batch on the last machine", || Ok(dir.join(format!("m3-{stage}")).exists()))?;
            match stage {
                0 => cluster.start_master(cluster.leader()?)?,
                1 => {
                    // A batch that ends without its agent runs again, which must not be blamed on the leader.
                    wait_for("the batches before index 1001", || {
                        Ok(cluster.get(&path)?["array"]["succeeded"].as_u64() > Some(901))
                    })?;
                    cluster.machines[2].agent = None;
                }
                _ => cluster.destroy(2)?,
            }
            fs::write(dir.join(format!("go{stage}")), "")?;
            if stage == 1 {
                wait_for("the others to go on", || Ok(dir.join("m1-2").exists()))?;
                cluster.start_agent(2)?;
            }
        }
        wait_until("the run's success", || {
            let run = cluster.get(&path)?;
            ensure!(run["status"] == "SUCCESS", "{}", run["array"]);
            Ok(())
        })?;
        let done: Vec<u32> =
            fs::read_to_string(dir.join("done"))?.lines().map(str::parse).collect::<Result<_, _>>()?;
        assert_eq!(done.iter().filter(|index| **index < 900).count(), 900, "a new leader repeats nothing");
        assert_eq!(BTreeSet::from_iter(done), (0..INDEXES).collect());
        Ok(())
    })
}
