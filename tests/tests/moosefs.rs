//! The MooseFS example on three machines: `perAgent` with persistent volumes, and `propagateMounts`.

use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::cargo::{root, run_command};
use harness::{RestClient, packages, wait_for, wait_until};
use serde_json::{Value, json};

const SHARED: &str = "/run/moosefs/shared";

/// Returns a definition of the example.
fn document(name: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(&fs::read(root().join("examples/moosefs").join(name))?)?)
}

#[test]
fn a_job_continues_on_another_machine_from_its_files() -> anyhow::Result<()> {
    // Installed packages would start their services.
    let debian = root().join("target/xtask/moosefs");
    packages::ensure_programs(&[("fusermount3", "fuse3")])?;
    for (package, program) in [
        ("moosefs-master", "usr/sbin/mfsmaster"),
        ("moosefs-chunkserver", "usr/sbin/mfschunkserver"),
        ("moosefs-client", "usr/bin/mfsmount"),
    ] {
        packages::ensure_unpacked(package, &debian, &debian.join(program))?;
    }
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.agent_args.push("--disk=4096".to_owned());
        cluster.start()?;
        for machine in &cluster.machines {
            run_command(machine.command("mount").arg("--bind").arg(debian.join("usr")).arg("/usr/local"))?;
        }
        cluster.run(&["policies", "set", "/", "--root=no", "--privileged=no"])?;
        let mut group = document("group.json")?;
        let mut job = document("job.json")?;
        // The master of MooseFS has to survive the job's machine.
        group["apps"][0]["constraints"] = json!([["hostname", "IS", "m1"]]);
        job["run"]["placement"] =
            json!({"constraints": [{"attribute": "hostname", "operator": "UNLIKE", "value": "m1"}]});
        fs::write(scratch.join("group.json"), group.to_string())?;
        fs::write(scratch.join("job.json"), job.to_string())?;
        let deploy = ["deploy", "--timeout=90s", "group.json"];
        let refusal = cluster.run(&deploy).err().context("the policy allows mounts")?.to_string();
        ensure!(refusal.contains("propagateMounts"), "{refusal}");
        cluster.run(&[
            "policy",
            "set",
            "/moosefs",
            "--root=yes",
            "--privileged=yes",
            "--host-path=/run/moosefs",
        ])?;
        cluster.run(&deploy)?;
        let write = format!("echo kept > {SHARED}/early");
        run_command(cluster.machines[1].command("sh").args(["-c", &write]))?;

        cluster.run(&["restart", "/moosefs/chunks"])?;
        cluster.run(&["restart", "/moosefs/mount"])?;
        let read = |cluster: &SeparateMachines, name: &str| {
            let output = cluster.machines[0].command("cat").arg(format!("{SHARED}/{name}")).output()?;
            anyhow::Ok(String::from_utf8(output.stdout)?)
        };
        assert_eq!(read(&cluster, "early")?, "kept\n");

        cluster.run(&["run", "--detach", "job.json"])?;
        let first = wait_until("three steps", || {
            let steps = read(&cluster, "steps")?;
            MACHINES.iter().position(|name| steps.contains(&format!("2 {name}"))).context(steps)
        })?;
        wait_for("two copies", || {
            let copies = cluster.machines[0]
                .command("/usr/local/bin/mfsfileinfo")
                .arg(format!("{SHARED}/steps"))
                .output()?;
            Ok(String::from_utf8(copies.stdout)?.contains("copy 2"))
        })?;
        cluster.destroy(first)?;
        wait_for("a step on the other machine", || {
            Ok(read(&cluster, "steps")?.contains(MACHINES[3 - first]))
        })?;
        run_command(cluster.machines[0].command("touch").arg(format!("{SHARED}/stop")))?;
        wait_for("the job's success", || {
            Ok(cluster.get("/v1/jobs/count?embed=historySummary")?["historySummary"]["successCount"] == 1)
        })?;
        let steps = read(&cluster, "steps")?;
        ensure!(steps.starts_with(&format!("0 {}", MACHINES[first])), "{steps}");
        ensure!(steps.lines().zip(0..).all(|(line, step)| line.starts_with(&format!("{step} "))), "{steps}");
        Ok(())
    })
}
