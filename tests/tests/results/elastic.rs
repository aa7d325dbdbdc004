//! Elastic runs and backup tasks with real processes, on two agents of 4 cores.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use harness::python::{self, PythonEnv};
use harness::{Daemon, ProcessCluster, RestClient, wait_for, wait_until};
use serde_json::json;

use super::{expect, words};

const MXNET: PythonEnv = PythonEnv {
    name: "ps-lite",
    packages: &["mxnet==1.9.1", "numpy==1.23.5"],
    probe: "import os; os.environ.pop('DMLC_ROLE', None); import mxnet",
};

/// The programs come first, since they have to be dropped before their cluster.
struct SharedMachines {
    programs: [Daemon; 3],
    cluster: ProcessCluster,
    ingress: SocketAddr,
    /// Tasks may write here.
    files: tempfile::TempDir,
}

impl SharedMachines {
    fn start() -> anyhow::Result<Self> {
        let (mut cluster, files) = (ProcessCluster::new()?, tempfile::tempdir()?);
        fs::set_permissions(files.path(), fs::Permissions::from_mode(0o777))?;
        cluster.agent_args.extend(["--gc-disk-headroom=0", "--cpus=4", "--no-resolver"].map(str::to_owned));
        let (master, ingress) = (cluster.master()?, harness::free_address()?);
        let listeners =
            format!("--ingress --ingress-http {ingress} --ingress-https {}", harness::free_address()?);
        let first = cluster.agent_with("agent-1", "process", &words(&listeners))?;
        cluster.use_other_ports()?;
        let second = cluster.agent_with("agent-2", "process", &[])?;
        cluster.wait_for_agents(2)?;
        Ok(Self { programs: [master, first, second], cluster, ingress, files })
    }

    fn run(&self, code: i32, line: &str) -> anyhow::Result<String> {
        expect(self.cluster.clusterctl(&words(line))?, self.cluster.dir.path(), code)
    }

    fn notes(&self, name: &str) -> String {
        fs::read_to_string(self.files.path().join(name)).unwrap_or_default()
    }

    /// Waits until the training has started with this size, and has saved since.
    fn await_size(&self, size: u32) -> anyhow::Result<()> {
        wait_until("progress after a change of size", || {
            let notes = self.notes("train");
            let (_, since) = notes.rsplit_once(" as ").context("it has not started")?;
            ensure!(since.starts_with(&format!("{size}\nsaved")), "{notes}\n{}", self.run(0, "runs train")?);
            Ok(())
        })
    }

    fn request(&self) -> anyhow::Result<()> {
        let (mut stream, mut answer) = (TcpStream::connect(self.ingress)?, String::new());
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web.localhost\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut answer)?;
        ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        Ok(())
    }

    /// Takes a training from 4 to 2 to 4 workers by scaling a service, and compares it with an undisturbed one.
    fn train_beside_a_service(&self, framework: &str, python: &Path, script: &str) -> anyhow::Result<()> {
        fs::create_dir(self.cluster.path("code"))?;
        fs::write(self.cluster.path("code/train.py"), script)?;
        let (files, python) = (self.files.path().display(), python.display());
        let start = |name: &str, size: &str| {
            let variables = format!("-e OMP_NUM_THREADS=1 -e NOTES={files}/{name} -e SLOW={files}/slow");
            let options = "--cpus 1 --mem 1024 --retries 0 --checkpoint ckpt --workdir code";
            format!(
                "run --name {name} --framework {framework} --instances {size} {options} {variables} -- {python} train.py"
            )
        };
        self.run(0, &start("calm", "2"))?;

        let web = json!({"id": "/web", "cmd": "exec python3 -m http.server $PORT", "cpus": 1, "mem": 64, "priority": 10,
            "healthChecks": [{"path": "/", "intervalSeconds": 1}], "routes": [{"host": "web.localhost"}]});
        fs::write(self.cluster.path("web.json"), web.to_string())?;
        self.run(0, "deploy web.json")?;
        wait_until("the service", || self.request())?;
        fs::write(self.files.path().join("slow"), "")?;
        self.run(0, &start("train", "2:4 --grow-after 2s --detach"))?;

        // The scheduler and the server of ps-lite take the room of two more tasks.
        let urgent = if framework == "ps-lite" { 4 } else { 6 };
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let visitor = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    self.request()?;
                    std::thread::sleep(Duration::from_millis(50));
                }
                anyhow::Ok(())
            });
            let day = (|| {
                self.await_size(4)?;
                self.run(0, &format!("scale /web {urgent}"))?;
                self.await_size(2)?;
                ensure!(self.run(0, "queue")?.contains("it runs with 2 of up to 4 instances"));
                self.run(0, "scale /web 1")?;
                self.await_size(4)
            })();
            is_done.store(true, Ordering::Relaxed);
            visitor.join().ok().context("the visitor has panicked")?.and(day)
        })?;
        fs::remove_file(self.files.path().join("slow"))?;
        self.run(0, "attach train")?;

        let (notes, mut saved) = (self.notes("train"), 0);
        for (word, step) in
            notes.lines().filter_map(|line| Some((line, line.split(' ').nth(1)?.parse::<u32>().ok()?)))
        {
            ensure!(word.starts_with("saved") || step >= saved, "a saved step is lost:\n{notes}");
            saved = step;
        }
        let loss = notes.lines().last().filter(|line| line.starts_with("loss"));
        assert_eq!(loss, self.notes("calm").lines().last());
        Ok(())
    }
}

#[test]
fn real_pytorch_shrinks_and_grows_around_a_service() -> anyhow::Result<()> {
    let python = python::torch_interpreter()?;
    SharedMachines::start()?.train_beside_a_service("pytorch", &python, include_str!("elastic_ddp.py"))
}

#[test]
fn real_ps_lite_shrinks_and_grows_around_a_service() -> anyhow::Result<()> {
    let python = python::interpreter_of(&MXNET)?;
    SharedMachines::start()?.train_beside_a_service("ps-lite", &python, include_str!("elastic_ps_lite.py"))
}

#[test]
fn a_drain_shrinks_a_run_and_all_its_instances_get_the_checkpoint() -> anyhow::Result<()> {
    let machines = SharedMachines::start()?;
    let files = machines.files.path().display();
    let script = format!(
        r#"echo "$GANTRY_SIZE $(cat ckpt/size)" >> {files}/train
        trap '[ $GANTRY_RANK != 0 ] || {{ mkdir -p ckpt; echo $GANTRY_SIZE > ckpt/size; }}; exit 1' TERM
        touch {files}/up-$GANTRY_ATTEMPT-$GANTRY_RANK
        until [ -e {files}/end ]; do sleep 0.1; done"#
    );
    let options =
        "--name train --detach --instances 1:9 --grow-after 1s --cpus 2 --retries 0 --checkpoint ckpt";
    machines.run(0, &format!("run {options} -- ! {script}"))?;
    let await_start = |attempt: u32, size: u32| {
        let is_up = |rank| machines.files.path().join(format!("up-{attempt}-{rank}")).exists();
        wait_for("all instances", || Ok((0..size).all(is_up)))
    };
    await_start(1, 4)?;
    machines.run(0, "agents drain agent-1")?;
    await_start(2, 2)?;
    machines.run(0, "agents resume agent-1")?;
    await_start(3, 4)?;
    fs::write(machines.files.path().join("end"), "")?;
    machines.run(0, "attach train")?;

    assert_eq!(machines.notes("train"), ["4 \n".repeat(4), "2 4\n".repeat(2), "4 2\n".repeat(4)].concat());
    ensure!(machines.run(0, "runs train")?.contains("sizes so far: 4, 2, 4"));
    for (line, words) in
        [("--instances 8:2", "write 2:8"), ("--instances 2:8 --array 0-3", "cannot be used with")]
    {
        ensure!(machines.run(2, &format!("run {line} -- true"))?.contains(words), "{line}");
    }
    ensure!(machines.run(1, "run --instances 2 --grow-after 5s -- true")?.contains("needs a range"));
    Ok(())
}

#[test]
fn the_results_and_the_output_of_instances_that_a_run_has_given_up_are_collected() -> anyhow::Result<()> {
    let machines = SharedMachines::start()?;
    let files = machines.files.path().display();
    let script = format!(
        "echo $GANTRY_SIZE | tee out; touch {files}/up-$GANTRY_RANK; [ $GANTRY_SIZE = 2 ] || exec sleep 600"
    );
    let line =
        format!("run --name train --instances 1:4 --cpus 2 --checkpoint ckpt --collect out -- ! {script}");
    let said = std::thread::scope(|scope| {
        let training = scope.spawn(|| machines.run(0, &line));
        wait_for("all instances", || Ok(fs::read_dir(machines.files.path())?.count() == 4))?;
        machines.run(0, "agents drain agent-2")?;
        training.join().ok().context("the training has panicked")?
    })?;
    ensure!(said.contains("collected out from 4 of 4"), "{said}");

    machines.run(0, "collect train --to again")?;
    for (rank, size) in ["2\n", "2\n", "4\n", "4\n"].into_iter().enumerate() {
        for path in ["worker-RANK/out", "again/worker-RANK/out", "again/worker-RANK/stdout"] {
            let path = machines.cluster.path(&path.replace("RANK", &rank.to_string()));
            assert_eq!(fs::read_to_string(&path)?, size, "{path:?}");
        }
    }
    ensure!(machines.run(0, "attach train")?.contains("worker-3 | 4"));
    Ok(())
}

#[test]
fn instances_that_were_lost_with_their_machine_are_collected_from_their_checkpoints() -> anyhow::Result<()> {
    let mut machines = SharedMachines::start()?;
    let script = "mkdir -p ckpt out; [ $GANTRY_SIZE = 4 ] || exit 0; echo done > out/part-$GANTRY_RANK; exec sleep 600";
    let options = "--instances 1:4 --cpus 2 --checkpoint ckpt --checkpoint-interval 1s --collect out";
    machines.run(0, &format!("run --name embed --detach {options} -- ! {script}"))?;
    let started = machines.cluster.get("/v1/jobs/embed/runs")?;
    let results = format!("/v1/jobs/embed/runs/{}/results", started[0]["id"].as_str().context("no run")?);
    wait_for("four checkpoints", || {
        Ok(machines.cluster.get(&results)?["checkpoints"].as_array().is_some_and(|all| all.len() == 4))
    })?;
    machines.programs[2].kill()?;
    wait_until("the loss", || machines.run(0, "agents off agent-2"))?;
    machines.run(0, "attach embed")?;

    machines.run(0, "collect embed")?;
    for rank in 0..4 {
        let path = format!("worker-{rank}/out/part-{rank}");
        assert_eq!(fs::read_to_string(machines.cluster.path(&path)).context(path)?, "done\n");
    }
    Ok(())
}

#[test]
fn a_run_without_a_checkpoint_keeps_the_results_of_each_size() -> anyhow::Result<()> {
    let machines = SharedMachines::start()?;
    let files = machines.files.path().display();
    let script = format!(
        "mkdir out; echo $GANTRY_SIZE > out/part-$GANTRY_ATTEMPT; touch {files}/up-$GANTRY_ATTEMPT-$GANTRY_RANK
        until [ -e {files}/end ]; do sleep 0.1; done"
    );
    let options = "--name embed --detach --instances 1:4 --grow-after 1s --cpus 2 --collect out";
    machines.run(0, &format!("run {options} -- ! {script}"))?;
    let await_start = |attempt: u32, size: u32| {
        let is_up = |rank| machines.files.path().join(format!("up-{attempt}-{rank}")).exists();
        wait_for("all instances", || Ok((0..size).all(is_up)))
    };
    await_start(1, 4)?;
    machines.run(0, "agents drain agent-1")?;
    await_start(2, 2)?;
    machines.run(0, "agents resume agent-1")?;
    await_start(3, 4)?;
    fs::write(machines.files.path().join("end"), "")?;
    machines.run(0, "attach embed")?;

    machines.run(0, "collect embed")?;
    for path in ["worker-3/out.attempt-1/part-1", "worker-3/out/part-3", "worker-0/out/part-3"] {
        assert_eq!(fs::read_to_string(machines.cluster.path(path)).context(path)?, "4\n");
    }
    Ok(())
}

#[test]
fn an_array_ends_without_its_stuck_machine_and_has_one_result_for_each_index() -> anyhow::Result<()> {
    let machines = SharedMachines::start()?;
    let script =
        "case $PWD in */agent-2/*) echo stuck | tee out; exec sleep 600;; esac; echo $GANTRY_INDEX | tee out";
    let said = machines
        .run(0, &format!("run --name sweep --array 0-11 --backup-tasks --collect out -- ! {script}"))?;
    ensure!(said.contains("12 of 12 indexes succeeded; backup tasks: "), "{said}");

    machines.run(0, "collect sweep --to again")?;
    for index in 0..12 {
        for dir in [".", "again"] {
            let result = fs::read_to_string(machines.cluster.path(&format!("{dir}/index-{index}/out")))?;
            assert_eq!(result, format!("{index}\n"));
        }
        assert_eq!(
            machines.run(0, &format!("logs sweep --index {index}"))?.lines().last(),
            Some(&*format!("index-{index} | {index}"))
        );
    }
    assert_eq!(fs::read_dir(machines.cluster.path("again"))?.count(), 12);
    Ok(())
}
