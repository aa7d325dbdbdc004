//! PyTorch Lightning on machines that share no files.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::cargo::run_command;
use harness::{RestClient, packages, wait_until};

use super::words;

/// Returns an interpreter from conda-forge. Debian's PyTorch is too old for Lightning, and that of PyPI brings gigabytes of CUDA.
fn with_lightning() -> anyhow::Result<String> {
    let folder = harness::cargo::root().join("target/xtask/lightning");
    if !folder.join("bin/torchrun").exists() {
        let line = "create --yes --quiet --channel conda-forge pytorch-cpu=2 pytorch-lightning=2 tensorboardx --prefix";
        packages::download(|| run_command(Command::new("micromamba").args(line.split(' ')).arg(&folder)))?;
    }
    Ok(folder.join("bin/python").display().to_string())
}

/// Waits until the running attempt has trained for two epochs and saved. Returns its machine.
fn progress(cluster: &SeparateMachines, attempt: u32) -> anyhow::Result<String> {
    wait_until("a checkpoint", || {
        let run = cluster.get("/v1/jobs/train/runs?extensions=true")?[0].clone();
        let task = run["tasks"].as_array().and_then(|tasks| tasks.last()).context("no task")?;
        let (id, name) = task["id"].as_str().zip(run["id"].as_str()).context("no ids")?;
        ensure!(
            id.ends_with(&format!(".{attempt}")) && cluster.run(&["logs", id])?.matches("step ").count() > 8,
            "{task}"
        );
        ensure!(cluster.get(&format!("/v1/jobs/train/runs/{name}/results"))?["checkpoints"][0]["id"] == id);
        Ok(task["host"].as_str().context("no host")?.to_owned())
    })
}

#[test]
fn an_eviction_a_drain_a_dead_machine_and_a_time_limit_change_no_result() -> anyhow::Result<()> {
    let python = with_lightning()?;
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        fs::create_dir(scratch.join("code"))?;
        fs::write(scratch.join("code/train.py"), include_str!("lightning_train.py"))?;
        let start = "run --mem 2048 --workdir code --collect out";
        cluster.run(&words(&format!("{start} --collect-to undisturbed -- {python} train.py 0")))?;
        let start =
            format!("{start} --detach --name train --checkpoint lightning_logs --checkpoint-interval 2s");
        cluster.run(&words(&format!("{start} --time 100s -- {python} train.py 0.7")))?;
        progress(&cluster, 1)?;
        cluster.run(&words("run --priority 1 --instances 3 --cpus 8 -- true"))?;
        let drained = progress(&cluster, 2)?;
        cluster.run(&["agents", "drain", &drained, "--deadline", "1s"])?;
        cluster.run(&["agents", "resume", &drained])?;
        let dead = progress(&cluster, 3)?;
        cluster.destroy(MACHINES.iter().position(|name| *name == dead).context("no machine")?)?;
        cluster.leader()?;
        let said =
            cluster.run(&["attach", "train"]).err().context("the time limit has not ended it")?.to_string();
        ensure!(said.contains("longer than maxRunSeconds") && said.contains("--resume"), "{said}");
        cluster.run(&words(&format!("{start} --resume -- {python} train.py 0")))?;
        cluster.run(&["attach", "train"])?;
        cluster.run(&["collect", "train"])?;
        let steps = fs::read_to_string(scratch.join("stdout"))?.lines().count();
        ensure!((1..360).contains(&steps), "the last attempt took {steps} of 400 steps");
        assert_eq!(fs::read_dir(scratch.join("out"))?.count(), 401);
        run_command(Command::new("diff").args(["-r", "out", "undisturbed/out"]).current_dir(scratch))
    })
}
