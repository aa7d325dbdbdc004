//! Results and checkpoints in the store: what is left of a run without its client, its sandboxes or its machine.

mod elastic;
mod output;
mod pytorch;
mod resuming;
mod saves;
mod working_directory;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::TestImage;
use harness::{ProcessCluster, RestClient, docker, wait_for, wait_until};

/// Returns the output and the errors of a command that has to exit with `code`.
fn expect(mut command: Command, dir: &Path, code: i32) -> anyhow::Result<String> {
    let output = command.current_dir(dir).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.code() == Some(code), "{command:?}: {}\n{text}", output.status);
    Ok(text)
}

/// Splits a line into words, up to the script that follows ` ! `.
fn words(line: &str) -> Vec<&str> {
    let mut parts = line.splitn(2, " ! ");
    parts.next().unwrap_or_default().split(' ').chain(parts).collect()
}

#[test]
fn a_detached_array_is_collected_without_its_machine_and_within_its_budget() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let [_master, mut first] = cluster.start("process")?;
    cluster.use_other_ports()?;
    let _second = cluster.agent("agent-2", "process")?;
    cluster.wait_for_agents(2)?;
    let run = |code, line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), code);
    let read = |path: &str| fs::read_to_string(cluster.path(path)).context(path.to_owned());
    fs::create_dir_all(cluster.path("code/out"))?;
    fs::write(cluster.path("code/out/yesterday"), "old")?;
    let start = "run --detach --cpus 0.1 --mem 32 --collect out --name";
    run(0, "agents cordon agent-2")?;
    run(0, &format!("{start} lab.sweep --array 0-5 --workdir code -- ! echo $GANTRY_INDEX | tee out/score"))?;
    ensure!(run(0, "attach lab.sweep")?.contains("6 of 6 indexes succeeded"));
    run(0, &format!("{start} other.one -- ! echo said; exit 7"))?;
    ensure!(run(7, "attach other.one")?.contains("said"));

    ensure!(run(1, "run --collect *.csv -- true")?.contains("no patterns"));
    for (code, rest) in
        [(1, "-- ! echo first > out; exit $GANTRY_INDEX"), (0, "--failed -- ! echo second > out")]
    {
        run(0, &format!("{start} other.twice --array 0-1 {rest}"))?;
        run(code, "attach other.twice")?;
    }
    ensure!(run(0, "collect other.twice --to both")?.contains("the latest run is other.twice/"));
    assert_eq!([read("both/index-0/out")?, read("both/index-1/out")?], ["first\n", "second\n"]);
    ensure!(fs::metadata(cluster.path("both/index-0/out"))?.modified()? > std::time::UNIX_EPOCH);

    run(0, "policies set /lab --max-results 1")?;
    run(0, &format!("{start} lab.large -- ! yes | head -c 2000000 > out"))?;
    for line in ["attach lab.large", "runs lab.large"] {
        ensure!(run(0, line)?.contains("results were not saved"), "{line}");
    }
    wait_for("a problem", || Ok(cluster.get("/v1/status")?.to_string().contains("/lab has no room")))?;
    ensure!(run(0, "collect lab.large out")?.contains("results were not saved"));
    assert_eq!(read("out")?.len(), 2_000_000);
    run(0, "policies set /lab --max-results 0")?;
    ensure!(run(1, &format!("{start} lab.more -- true"))?.contains("/lab has no room"));
    ensure!(cluster.get("/v1/jobs/other.one/results")?["refusal"].is_null());

    first.kill()?;
    for line in ["logs other.one", "logs other.one --tail 1"] {
        wait_for(line, || Ok(run(0, line)?.contains("said\n")))?;
    }
    ensure!(run(7, "attach other.one")?.contains("said"));
    run(0, "cp lab.sweep:out copied")?;
    run(0, "collect lab.sweep --to all --delete")?;
    for index in 0..6 {
        for (dir, file) in [("copied", "out/score"), ("all", "out/score"), ("all", "stdout")] {
            assert_eq!(read(&format!("{dir}/index-{index}/{file}"))?, format!("{index}\n"));
        }
    }
    ensure!(!cluster.path("all/index-0/out/yesterday").exists());
    ensure!(run(1, "collect lab.sweep")?.contains("has no results"));
    Ok(())
}

/// The first attempt is killed in the middle of its second checkpoint, which the next two cannot read. The fourth gets the one
/// before, and writes another when it is told to stop.
const TRAINER: &str = r#"
found=$(cat ckpt/*)
await() { until [ -e $1 ]; do sleep 0.1; done; }
case $found in
uploaded) rm ckpt/*; printf 1 > ckpt/a; printf 1 > ckpt/b; await go; exec 3> ckpt/b; printf 2 > ckpt/a; trap 'kill -9 0; exit 143' USR1; echo torn;;
11) trap 'printf 3 > ckpt/a; printf 3 > ckpt/b; exit 1' USR1; echo resumed;;
2) exit 1;;
*) echo "last: $found"; await go; exit;;
esac
await never
"#;

#[test]
fn an_evicted_container_continues_from_its_last_complete_checkpoint() -> anyhow::Result<()> {
    let programs = ["sh", "sleep", "cat", "rm"].map(|name| docker::which(name).context(name));
    let image = TestImage::named("results");
    docker::create_image_of_programs(&image.0, &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)?;
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=1"].map(str::to_owned));
    let [_master, mut agent] = cluster.start("auto")?;
    let run = |line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), 0);
    let wait_for_output = |text: &str| wait_for(text, || Ok(run("logs train")?.contains(text)));
    fs::create_dir_all(cluster.path("code/ckpt"))?;
    fs::write(cluster.path("code/ckpt/old"), "uploaded")?;
    fs::write(cluster.path("go"), "")?;
    run(&format!(
        "run --detach --name train --notice usr1@1m --workdir code --checkpoint ckpt --checkpoint-interval 1s --collect ckpt --image {} -- sh -c ! {TRAINER}",
        image.0
    ))?;
    wait_until("a checkpoint", || {
        run("collect train --checkpoint")?;
        Ok(fs::metadata(cluster.path("ckpt/b"))?)
    })?;
    run("cp go train:")?;
    for text in ["torn", "resumed"] {
        wait_for_output(text)?;
        run("run --priority 1 -- true")?;
    }
    wait_for_output("last: 33")?;

    // The task ends while its agent is away.
    agent.kill()?;
    for sandbox in fs::read_dir(cluster.path("agent-1/private-sandboxes"))? {
        fs::write(sandbox?.path().join("go"), "")?;
    }
    let _agent = cluster.agent("agent-1", "auto")?;
    wait_for("the end", || Ok(run("runs train")?.contains("SUCCESS")))?;
    run("collect train")?;
    assert_eq!(fs::read_to_string(cluster.path("stdout"))?, "last: 33\n");
    assert_eq!(fs::read_to_string(cluster.path("ckpt/a"))?, "3");
    Ok(())
}
