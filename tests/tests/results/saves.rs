//! What a retry gets when its predecessor ends in the middle of a save, or has saved nothing.

use anyhow::ensure;
use harness::{ProcessCluster, RestClient, wait_for};

use super::{expect, words};

/// Prints what it has got, or else saves a first pair and waits until the store has it. It writes a log all the time.
const FIRST_PAIR: &str = r#"
if [ -e c/model ]; then echo "got $(cat c/model)/$(cat c/optimizer)"; exit; fi
mkdir c; (while echo loss >> c/log; do sleep 0.1; done) &
echo 1 > c/model; sleep $GAP; echo 1 > c/optimizer
until [ -e go ]; do sleep 0.1; done
"#;

#[test]
fn a_retry_gets_a_model_and_an_optimizer_of_one_step() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=1"].map(str::to_owned));
    let _programs = cluster.start("process")?;
    let run = |line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), 0);
    std::fs::write(cluster.path("go"), "")?;
    let cases = [
        ("killed", 0, "echo 2 > c/model; sleep 3; kill -9 $$", "1/1"),
        (
            "slow",
            3,
            "echo 2 > c/model; sleep 3; echo 2 > c/optimizer; sleep 3; echo 3 > c/model; exit 1",
            "2/2",
        ),
        ("evicted", 0, "echo 2 > c/model; echo waits; sleep 600", "1/1"),
        (
            "saving",
            0,
            "trap 'echo 2 > c/model; sleep 1; echo 2 > c/optimizer; exit 143' TERM; echo waits; sleep 600",
            "2/2",
        ),
    ];
    for (name, gap, rest, _) in cases {
        run(&format!(
            "run --detach --name {name} --cpus 0.2 --mem 32 --env GAP={gap} --checkpoint c -- ! {FIRST_PAIR}{rest}"
        ))?;
    }
    for (name, ..) in cases {
        wait_for("the first pair in the store", || {
            run(&format!("collect {name} --checkpoint --to {name}"))?;
            Ok(cluster.path(&format!("{name}/c/optimizer")).exists())
        })?;
        run(&format!("cp go {name}:"))?;
    }
    for name in ["killed", "slow"] {
        run(&format!("attach {name}"))?;
    }
    for name in ["evicted", "saving"] {
        wait_for("the second step", || Ok(run(&format!("logs {name}"))?.contains("waits")))?;
    }
    run("run --priority 1 --cpus 1 -- true")?;
    for (name, .., pair) in cases {
        let said = run(&format!("attach {name}"))?;
        ensure!(said.contains(&format!("got {pair}\n")), "{name}: {said}");
    }
    Ok(())
}

#[test]
fn a_checkpoint_directory_that_stays_empty_is_named_and_not_offered_for_a_resume() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let _programs = cluster.start("process")?;
    let run = |code, line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), code);
    let options = "--name fit --checkpoint modell --checkpoint-interval 1s --collect out";
    run(
        0,
        &format!("run --detach {options} -- ! mkdir model out; echo 1 | tee model/step out/1; sleep 600"),
    )?;
    wait_for("a problem", || {
        Ok(cluster.get("/v1/status")?.to_string().contains("modell has no files so far"))
    })?;
    ensure!(run(0, "runs fit")?.contains("nothing was saved from modell"));
    run(0, "stop fit")?;
    let said = run(143, "attach fit")?;
    ensure!(said.contains("nothing was saved from modell") && !said.contains("--resume"), "{said}");
    let said = run(0, &format!("run {options} -- touch out"))?;
    ensure!(said.contains("nothing was saved from modell") && !said.contains("--resume"), "{said}");
    Ok(())
}
