//! PyTorch on machines that share no files.

use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::{RestClient, python, wait_until};
use serde_json::Value;

use super::words;

#[test]
fn training_that_is_evicted_twice_and_loses_its_machine_ends_with_the_same_weights() -> anyhow::Result<()> {
    let python = python::torch_interpreter()?.display().to_string();
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        fs::create_dir(scratch.join("code"))?;
        fs::write(scratch.join("code/train.py"), include_str!("train.py"))?;
        let start = "run --mem 1024 --workdir code --collect weights";
        cluster.run(&words(&format!("{start} --collect-to undisturbed -- {python} train.py 0")))?;
        let options = "--detach --name train --checkpoint ckpt --checkpoint-interval 1s";
        let id = cluster.run(&words(&format!("{start} {options} -- {python} train.py 2.5")))?;
        let path = format!("/v1/jobs/{}", id.trim().replace('/', "/runs/"));
        for attempt in 1..=3 {
            let task = wait_until("a checkpoint", || {
                let task = cluster.get(&format!("{path}/results"))?["checkpoints"][0]["id"].clone();
                ensure!(task.as_str().is_some_and(|id| id.ends_with(&format!(".{attempt}"))), "{task}");
                Ok(task)
            })?;
            if attempt < 3 {
                cluster.run(&words("run --priority 1 --instances 3 --cpus 8 -- true"))?;
                continue;
            }
            let run = cluster.get(&format!("{path}?extensions=true"))?;
            let runs_on = |host: &str, listed: &Value| listed["id"] == task && listed["host"] == host;
            let tasks = run["tasks"].as_array().context("no tasks")?;
            cluster.destroy(
                MACHINES
                    .iter()
                    .position(|host| tasks.iter().any(|listed| runs_on(host, listed)))
                    .context("no machine")?,
            )?;
        }
        cluster.leader()?;
        cluster.run(&["attach", "train"])?;
        cluster.run(&["collect", "train"])?;
        let first_epoch: u32 =
            fs::read_to_string(scratch.join("stdout"))?.lines().next().context("no output")?.parse()?;
        ensure!(first_epoch >= 3, "the last attempt began with epoch {first_epoch}");
        assert_eq!(
            fs::read_to_string(scratch.join("weights"))?,
            fs::read_to_string(scratch.join("undisturbed/weights"))?
        );
        Ok(())
    })
}
