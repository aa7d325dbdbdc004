//! The output of detached runs: `attach` and `collect` deliver more than a log holds, or fail.

use std::fs;

use anyhow::{Context, ensure};
use gantry_tests::TestImage;
use harness::{ProcessCluster, RestClient, docker, wait_for};

use super::{expect, words};

/// 24 MB, which is more than a log and its rotated part, and a line on standard error. The pause gives rotation its turn.
const PRINTER: &str = "seq -f %0999g 12000; sleep 0.5; seq -f %0999g 12001 24000; sleep 0.5; echo end >&2";

fn printed() -> String {
    (1..=24_000).map(|number| format!("{number:0999}\n")).collect()
}

/// Checks what `attach` prints of a run of [`PRINTER`].
fn check_attach(cluster: &ProcessCluster, job: &str) -> anyhow::Result<()> {
    let attached = cluster.clusterctl(&["attach", job])?.output()?;
    let errors = String::from_utf8_lossy(&attached.stderr);
    ensure!(attached.status.success() && errors.contains("end\n"), "{errors}");
    ensure!(attached.stdout == printed().as_bytes(), "{} bytes", attached.stdout.len());
    Ok(())
}

#[test]
fn all_output_of_a_process_and_a_container_outlasts_their_machine() -> anyhow::Result<()> {
    let programs = ["sh", "sleep", "seq"].map(|name| docker::which(name).context(name));
    let image = TestImage::named("whole-output");
    docker::create_image_of_programs(&image.0, &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)?;
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let [_master, mut first] = cluster.start("auto")?;
    cluster.use_other_ports()?;
    let _second = cluster.agent("agent-2", "process")?;
    cluster.wait_for_agents(2)?;
    let run = |line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), 0);
    run("agents cordon agent-2")?;
    let job = serde_json::json!({"id": "file", "run": {"cpus": 0.5, "mem": 64, "cmd": PRINTER}});
    fs::write(cluster.path("job.json"), job.to_string())?;
    run("run --no-wait job.json")?;
    check_attach(&cluster, "file")?;
    run(&format!("run --no-wait --name box --cpus 0.5 --image {} -- sh -c ! {PRINTER}", image.0))?;
    check_attach(&cluster, "box")?;

    first.kill()?;
    for job in ["file", "box"] {
        run(&format!("collect {job} --to {job}"))?;
        ensure!(fs::read_to_string(cluster.path(&format!("{job}/stdout")))? == printed(), "{job}");
        assert_eq!(fs::read_to_string(cluster.path(&format!("{job}/stderr")))?, "end\n");
    }
    check_attach(&cluster, "box")
}

#[test]
fn output_beyond_the_budget_comes_from_the_agent_and_is_then_reported_as_missing() -> anyhow::Result<()> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let _programs = cluster.start("process")?;
    let run = |code, line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), code);
    run(0, "policies set /lab --max-results 21")?;
    run(
        0,
        &format!("run --no-wait --name lab.rows --cpus 0.5 --collect out -- ! echo result > out; {PRINTER}"),
    )?;
    wait_for("the end", || Ok(run(0, "runs lab.rows")?.contains("SUCCESS")))?;
    run(0, "collect lab.rows --to whole")?;
    ensure!(fs::read_to_string(cluster.path("whole/stdout"))? == printed());

    // As when the sandbox is cleaned up.
    for task in fs::read_dir(cluster.path("agent-1/mounted-files"))? {
        fs::remove_dir_all(task?.path())?;
    }
    let said = run(1, "collect lab.rows --to part")?;
    ensure!(said.contains("the output of the command (attempt 1) is incomplete"), "{said}");
    assert_eq!(fs::read_to_string(cluster.path("part/out"))?, "result\n");
    ensure!(run(1, "attach lab.rows")?.contains("not all of its output is left"));
    ensure!(run(1, "logs lab.rows")?.contains("a part of stdout is missing"));
    run(0, "logs lab.rows --tail 1")?;
    Ok(())
}
