//! Tests of `clusterctl cp` and `run --collect` with containers, and with machines that share no files with the client.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;

use anyhow::Context;
use gantry_tests::machines::SeparateMachines;
use gantry_tests::{TestImage, in_namespace, noise_block};
use harness::{ProcessCluster, RestClient, docker};
use serde_json::json;

#[test]
fn files_go_into_and_out_of_containers_without_tar_with_the_rights_of_their_users() -> anyhow::Result<()> {
    let programs = ["sh", "sleep", "chmod"].map(|name| docker::which(name).context(name));
    let image = TestImage::named("copying");
    docker::create_image_of_programs(
        &image.0,
        &programs.into_iter().collect::<anyhow::Result<Vec<PathBuf>>>()?,
    )?;
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let _programs = cluster.start("docker")?;
    let run = |args: &[&str]| -> anyhow::Result<(bool, String)> {
        let output = cluster.clusterctl(args)?.current_dir(cluster.dir.path()).output()?;
        Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
    };
    let shared = cluster.path("shared");
    fs::create_dir_all(cluster.path("in/deep"))?;
    fs::write(cluster.path("in/deep/file"), noise_block(1))?;
    fs::create_dir(&shared)?;
    std::os::unix::fs::chown(&shared, Some(1234), Some(1234))?;
    for (id, user) in [("/root", "0"), ("/user", "1234:1234")] {
        let container = json!({"type": "DOCKER", "docker": {"image": image.0, "parameters": [{"key": "user", "value": user}]},
            "volumes": [{"containerPath": "/shared", "hostPath": shared, "mode": "RW"}]});
        cluster.create_app(&json!({"id": id, "args": ["sleep", "1000"], "cpus": 0.01, "mem": 32,
            "taskKillGracePeriodSeconds": 1, "container": container}))?;
    }
    cluster.wait_for_tasks(2)?;
    for (name, uid) in [("root", 0), ("user", 1234)] {
        let (there, back) = (format!("/{name}:/shared/{name}"), format!("back-{name}"));
        for args in [["cp", "in", &there], ["cp", &there, &back]] {
            let (is_copied, said) = run(&args)?;
            assert!(is_copied, "{args:?}: {said}");
        }
        assert_eq!(fs::metadata(shared.join(name).join("deep/file"))?.uid(), uid);
        assert!(fs::read(cluster.path(&back).join("deep/file"))? == noise_block(1));
    }
    assert!(run(&["exec", "/root", "--", "chmod", "600", "/shared/root/deep/file"])?.0);
    for args in [["cp", "/user:/shared/root/deep/file", "stolen"], ["cp", "in", "/user:/bin"]] {
        let (is_copied, said) = run(&args)?;
        assert!(!is_copied && said.contains("Permission denied"), "{args:?}: {said}");
    }
    let script = "echo result > $MESOS_SANDBOX/result; exit 3";
    let (succeeded, said) =
        run(&["run", "--cpus", "0.1", "--image", &image.0, "--collect", "result", "--", "sh", "-c", script])?;
    assert!(!succeeded, "{said}");
    assert_eq!(fs::read_to_string(cluster.path("result")).context(said)?, "result\n");
    Ok(())
}

#[test]
fn files_travel_between_a_client_and_machines_that_share_none() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        let bytes: Vec<u8> = (0..4096).flat_map(noise_block).collect();
        fs::create_dir(scratch.join("in"))?;
        fs::write(scratch.join("in/large"), &bytes)?;
        symlink("large", scratch.join("in/link"))?;
        cluster.create_app(
            &json!({"id": "/gantry-faults/web", "cmd": "exec sleep 1000", "cpus": 0.1, "mem": 32}),
        )?;
        cluster.wait_for_tasks(1)?;
        let shared =
            cluster.run(&["exec", "/gantry-faults/web", "--", "ls", "-A", &scratch.to_string_lossy()])?;
        assert_eq!(shared, "");
        cluster.run(&["cp", "in", "/gantry-faults/web:"])?;
        // The agent's next tunnels go to another master.
        let leader = cluster.leader()?;
        cluster.machines[leader].master = None;
        cluster.leader()?;
        cluster.wait_for_agents(3)?;
        cluster.run(&["cp", "/gantry-faults/web:in/link", "back"])?;
        assert!(fs::read(scratch.join("back"))? == bytes);
        Ok(())
    })
}
