//! Containers that write their results and checkpoints to their working directories, and what they have used.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use gantry_tests::TestImage;
use harness::{ProcessCluster, docker, wait_for};

use super::{expect, words};

/// Returns an image with a shell and the usual programs. `files` are written by root, in the directory `/tmp/app`, which is open to all.
fn image(name: &str, files: &str, instructions: &[&str]) -> anyhow::Result<TestImage> {
    let programs = ["sh", "sleep", "cat", "rm", "mv", "mkdir", "chmod", "ls", "dd"];
    let programs = programs.into_iter().map(|name| docker::which(name).context(name));
    let base = TestImage::named(&format!("{name}-base"));
    docker::create_image_of_programs(&base.0, &programs.collect::<anyhow::Result<Vec<_>>>()?)?;
    let (image, context) = (TestImage::named(name), tempfile::tempdir()?);
    let lines = format!(
        "FROM {}\nRUN mkdir -m 777 /tmp/app && cd /tmp/app && {files}\n{}",
        base.0,
        instructions.join("\n")
    );
    fs::write(context.path().join("Dockerfile"), lines)?;
    let mut build = std::process::Command::new("docker");
    build.args(["build", "--quiet", "--network=none", "--tag", &image.0, "."]);
    expect(build, context.path(), 0)?;
    Ok(image)
}

fn start() -> anyhow::Result<(ProcessCluster, [harness::Daemon; 2])> {
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--gc-disk-headroom=0".to_owned());
    let programs = cluster.start("auto")?;
    Ok((cluster, programs))
}

/// Fails twice, each time after it has put a new directory in the place of its checkpoint.
const TRAINER: &str = r#"
step=$(($(cat runs/ckpt/step || echo 0) + 1))
mkdir -p runs; mkdir runs/new && echo $step > runs/new/step || exit 9
ls runs/ckpt >> seen.txt; rm -rf runs/ckpt; mv runs/new runs/ckpt
echo $step >> steps.txt; echo $step >> $MESOS_SANDBOX/beside
[ $step = 3 ]
"#;

#[test]
fn a_relative_path_is_where_the_container_writes_it() -> anyhow::Result<()> {
    let in_root = image("in-root", "true", &[])?;
    let files = "mkdir -pm 777 runs runs/ckpt && echo 0 > runs/ckpt/step && echo > runs/ckpt/pretrained";
    let in_app = image("in-app", files, &["WORKDIR /tmp/app", "USER 1234"])?;
    let in_volume = image("in-volume", "true", &["WORKDIR /tmp/app", "VOLUME /tmp/app/runs"])?;
    let (cluster, _programs) = start()?;
    let run = |line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), 0);
    let read = |path: &str| fs::read_to_string(cluster.path(path)).context(path.to_owned());

    let cases = [("root", &in_root, ""), ("app", &in_app, "pretrained\nstep\n"), ("volume", &in_volume, "")];
    for (name, image, _) in cases {
        // The sandbox is open only to root.
        let beside = if name == "app" { "" } else { " --collect beside" };
        let options = format!("--checkpoint runs/ckpt --collect steps.txt --collect seen.txt{beside}");
        run(&format!(
            "run --detach --name {name} --cpus 0.1 --mem 32 --image {} {options} -- sh -c ! {TRAINER}",
            image.0
        ))?;
    }
    for (name, _, at_first) in cases {
        run(&format!("attach {name}"))?;
        run(&format!("collect {name} --to {name}"))?;
        assert_eq!(read(&format!("{name}/steps.txt"))?, "1\n2\n3\n", "{name}");
        assert_eq!(read(&format!("{name}/seen.txt"))?, format!("{at_first}step\nstep\n"), "{name}");
    }
    assert_eq!(read("root/beside")?, "1\n2\n3\n");
    Ok(())
}

#[test]
fn only_what_a_container_has_written_is_collected_and_a_running_one_has_checkpoints() -> anyhow::Result<()> {
    let image = image("stale", "mkdir out && echo old > out/old", &["WORKDIR /tmp/app"])?;
    let (cluster, _programs) = start()?;
    let run = |code, line: &str| expect(cluster.clusterctl(&words(line))?, cluster.dir.path(), code);
    let start = format!("run --cpus 0.1 --mem 32 --image {}", image.0);
    ensure!(run(1, &format!("{start} --collect out -- sleep 0"))?.contains("out was not collected"));
    run(0, &format!("{start} --collect out -- sh -c ! echo new > out/new"))?;
    ensure!(cluster.path("out/new").exists() && !cluster.path("out/old").exists());

    let script = "if [ -e c ]; then echo got $(cat c/model c/optimizer); exit; fi
        mkdir c; echo 1 > c/model; echo 1 > c/optimizer
        until [ -e $MESOS_SANDBOX/new ]; do sleep 0.1; done
        echo 2 > c/model; dd if=/dev/zero of=/dev/null bs=64M count=1";
    run(0, &format!("{start} --detach --name fit --checkpoint c -- sh -c ! {script}"))?;
    wait_for("a checkpoint", || {
        run(0, "collect fit --checkpoint")?;
        Ok(cluster.path("c/optimizer").exists())
    })?;
    run(0, "cp out/new fit:")?;
    let said = run(0, "attach fit")?;
    ensure!(said.contains("got 1 1"), "{said}");
    ensure!(peak_mib(&cluster, "fit")? >= 32, "it was killed at its limit");

    let late = "sleep 1; exec dd if=/dev/zero of=/dev/null bs=100M count=1";
    run(0, &format!("run --name late --mem 256 --image {} -- sh -c ! {late}", image.0))?;
    ensure!(peak_mib(&cluster, "late")? >= 95);
    Ok(())
}

fn peak_mib(cluster: &ProcessCluster, job: &str) -> anyhow::Result<u64> {
    let runs = expect(cluster.clusterctl(&["runs", job])?, Path::new("/"), 0)?;
    let peak = runs.lines().nth(1).and_then(|line| line.split_whitespace().last());
    peak.and_then(|peak| peak.parse().ok()).context(runs.clone())
}
