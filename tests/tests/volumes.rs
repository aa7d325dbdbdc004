//! Tests of backups, restores and moves of persistent volumes, on machines that share no files.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::cargo::check_exit;
use harness::{RestClient, packages, wait_for, wait_until};
use serde_json::{Value, json};

pub(crate) const APP: &str = "/gantry-faults/db";
/// Its last write comes long after a move has copied the volume for the first time.
pub(crate) const WRITER: &str = "trap 'trap \"\" TERM; sleep 2; echo stop >> data/log; exit' TERM; \
                      [ -e data/table ] || head -c 50000000 /dev/urandom > data/table; \
                      echo start >> data/log; while :; do sleep 1 & wait; done";
const POSTGRES_PORT: u16 = 31_432;

pub(crate) fn app(cmd: &str) -> Value {
    let volume = json!({"containerPath": "data", "mode": "RW", "persistent": {"size": 10}});
    json!({"id": APP, "cmd": cmd, "cpus": 1, "mem": 2048, "user": "nobody", "taskKillGracePeriodSeconds": 60,
        "container": {"type": "MESOS", "volumes": [volume]}})
}

/// Starts the machines, and the app on the first one.
pub(crate) fn start(cluster: &mut SeparateMachines, app: &Value) -> anyhow::Result<()> {
    cluster.agent_args.push("--disk=10000".to_owned());
    cluster.start()?;
    let on_others =
        |verb| MACHINES[1..].iter().try_for_each(|host| cluster.run(&["agents", verb, host]).map(drop));
    on_others("cordon")?;
    cluster.create_app(app)?;
    cluster.wait_until_running(APP, 1)?;
    on_others("resume")
}

pub(crate) fn volume(cluster: &SeparateMachines) -> anyhow::Result<Value> {
    Ok(cluster.get("/v1/volumes")?["volumes"][0].clone())
}

pub(crate) fn exec(cluster: &SeparateMachines, script: &str) -> anyhow::Result<String> {
    cluster.run(&["exec", APP, "--", "sh", "-c", script])
}

/// Runs a command that must fail, and returns what it says.
pub(crate) fn refusal(cluster: &SeparateMachines, args: &[&str]) -> anyhow::Result<String> {
    let output = cluster.clusterctl(args)?.output()?;
    ensure!(!output.status.success(), "{args:?} has succeeded");
    Ok(String::from_utf8(output.stderr)?)
}

/// Waits until the task of [`WRITER`] runs, and only its copy is left once the source of a move is removed. Returns the index of its machine and the hash of its table.
fn settle(cluster: &SeparateMachines) -> anyhow::Result<(usize, String)> {
    wait_until("one copy with one writer", || {
        let volume = volume(cluster)?;
        ensure!(volume["transfer"].is_null() && volume["previousHosts"] == json!([]), "{volume}");
        for copy in crate::volume_copies::copies(cluster)?.iter().filter(|copy| copy["state"] == "replaced") {
            cluster.run(&["volumes", "remove", copy["id"].as_str().unwrap()])?;
        }
        let has_copy = |index: &usize| {
            let entries = fs::read_dir(cluster.machines[*index].disk.join("agent/volumes"));
            entries.into_iter().flatten().flatten().any(|entry| entry.path().is_dir())
        };
        let holders: Vec<usize> = (0..MACHINES.len()).filter(has_copy).collect();
        ensure!(holders.len() == 1 && volume["host"] == MACHINES[holders[0]], "{holders:?} {volume}");
        // A lost write or a second writer would put two starts in a row.
        let log = exec(cluster, "cat data/log")?;
        ensure!(log.replace("start\nstop\n", "") == "start\n", "{log}");
        Ok((holders[0], exec(cluster, "sha256sum data/table")?))
    })
}

#[test]
fn a_volume_keeps_its_data_and_one_writer_whoever_is_killed_during_a_move() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        start(&mut cluster, &app(WRITER))?;
        let (mut source, table) = settle(&cluster)?;
        for step in 0..3 {
            for victim in ["source", "target", "leader"] {
                let target = (source + 1) % MACHINES.len();
                cluster.run(&["volumes", "move", APP, "--to", MACHINES[target], "--detach"])?;
                wait_for("the step of the move", || {
                    let transfer = &volume(&cluster)?["transfer"];
                    Ok(step <= if transfer.is_null() { 2 } else { i32::from(transfer["state"] == "held") })
                })?;
                match victim {
                    "source" => cluster.start_agent(source)?,
                    "target" => cluster.start_agent(target)?,
                    _ => cluster.start_master(cluster.leader()?)?,
                }
                let (holder, hash) = settle(&cluster).with_context(|| format!("{victim} at step {step}"))?;
                assert_eq!(hash, table, "{victim} at step {step}");
                source = holder;
            }
        }
        cluster.run(&["agents", "drain", MACHINES[source], "--move-volumes"])?;
        let (holder, hash) = settle(&cluster)?;
        assert!(holder != source && hash == table);
        Ok(())
    })
}

#[test]
fn a_killed_client_a_broken_archive_and_a_full_disk_leave_a_volume_as_it_is() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.machines[2].limit_agent_disk("128m")?;
        start(&mut cluster, &app(WRITER))?;
        let before = settle(&cluster)?;
        exec(&cluster, "head -c 150000000 /dev/urandom > data/large")?;

        // Nobody reads its output, so the backup cannot end.
        let mut client =
            cluster.clusterctl(&["volumes", "backup", APP, "-"])?.stdout(Stdio::piped()).spawn()?;
        wait_for("the stop of the task", || Ok(volume(&cluster)?["state"] == "idle"))?;
        assert!(crate::volume_copies::problems(&cluster)?.contains("stopped for a backup"));
        client.kill()?;
        client.wait()?;
        assert_eq!(settle(&cluster)?, before);

        cluster.run(&["volumes", "backup", APP, "db.tar"])?;
        assert_eq!(settle(&cluster)?, before);
        let task = volume(&cluster)?["taskId"].clone();
        let archive = fs::read(scratch.join("db.tar"))?;
        fs::write(scratch.join("half.tar"), &archive[..archive.len() / 2])?;
        for (args, reason) in [
            (&["volumes", "restore", APP, "half.tar"][..], "incomplete"),
            (&["volumes", "restore", APP, "db.tar", "--to", "m3"], "space"),
            (&["volumes", "restore", APP, "."], "is a directory"),
            (&["volumes", "move", APP, "--to", "m3"], "full"),
        ] {
            let said = refusal(&cluster, args)?;
            assert!(said.contains(reason), "{args:?}: {said}");
            assert_eq!(settle(&cluster)?, before, "{args:?}");
            assert_eq!(volume(&cluster)?["taskId"], task, "{args:?} has stopped the task");
        }

        assert!(crate::volume_copies::problems(&cluster)?.contains("The move failed"));
        cluster.run(&["volumes", "cancel", APP])?;
        assert_eq!(crate::volume_copies::problems(&cluster)?, "");

        exec(&cluster, "rm data/large && echo saved > data/table")?;
        cluster.run(&["volumes", "backup", APP, "db.tar.gz"])?;
        assert!(fs::read(scratch.join("db.tar.gz"))?.starts_with(&[0x1f, 0x8b]));
        wait_until("the next task", || exec(&cluster, "echo changed > data/table"))?;
        cluster.run(&["volumes", "restore", APP, "db.tar.gz"])?;
        assert_eq!(exec(&cluster, "cat data/table")?, "saved\n");
        Ok(())
    })
}

/// Returns the directory with the programs of Debian's PostgreSQL.
fn postgres_programs() -> anyhow::Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut programs = versions.map(|version| version.path().join("bin"));
    programs.find(|programs| programs.join("initdb").exists()).context("PostgreSQL is not installed")
}

/// Runs a statement on the one of these addresses, separated by commas, that has the database.
fn sql(hosts: &str, statement: &str) -> anyhow::Result<String> {
    let database = format!("host={hosts} port={POSTGRES_PORT} user=postgres connect_timeout=2");
    let output =
        Command::new(postgres_programs()?.join("psql")).args(["-XAtc", statement, &database]).output()?;
    check_exit(output.status, format!("{statement}: {}", String::from_utf8_lossy(&output.stderr)))?;
    Ok(String::from_utf8(output.stdout)?)
}

/// Inserts numbers until `is_done`. Returns those that were committed, with the times.
fn keep_writing(hosts: &str, is_done: &AtomicBool) -> Vec<(u64, Instant)> {
    let numbers = (0_u64..).take_while(|_| !is_done.load(Ordering::Relaxed));
    let committed =
        numbers.filter(|number| sql(hosts, &format!("INSERT INTO commits VALUES ({number})")).is_ok());
    committed.map(|number| (number, Instant::now())).collect()
}

#[test]
fn postgresql_loses_no_commit_in_a_move_and_is_restored_after_its_machine_is_destroyed() -> anyhow::Result<()>
{
    if postgres_programs().is_err() {
        packages::install(&["postgresql"])?;
    }
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        // SIGINT is PostgreSQL's fast shutdown, which does not wait for clients.
        let mut database = app(&format!(
            "PATH={}:$PATH; [ -d data/pg ] || {{ initdb -D data/pg -U postgres -A trust --no-locale && \
             echo 'host all all all trust' >> data/pg/pg_hba.conf; }}; \
             postgres -D data/pg -h '*' -p {POSTGRES_PORT} -k '' & trap 'kill -INT $!' TERM; wait; wait",
            postgres_programs()?.display()
        ));
        database["portDefinitions"] = json!([{"port": POSTGRES_PORT}]);
        database["requirePorts"] = json!(true);
        database["healthChecks"] =
            json!([{"protocol": "MESOS_TCP", "portIndex": 0, "intervalSeconds": 2, "timeoutSeconds": 1}]);
        start(&mut cluster, &database)?;
        let hosts =
            cluster.machines.iter().map(|machine| machine.ip.to_string()).collect::<Vec<_>>().join(",");
        wait_until("the database", || sql(&hosts, "CREATE TABLE commits (number bigint)"))?;
        sql(
            &hosts,
            "CREATE TABLE items AS SELECT n, repeat(md5(n::text), 32) AS text FROM generate_series(1, 1000000) n",
        )?;
        sql(&hosts, "CHECKPOINT")?;

        let is_done = AtomicBool::new(false);
        let (moved, commits) = std::thread::scope(|scope| {
            let writer = scope.spawn(|| keep_writing(&hosts, &is_done));
            let moved = cluster.run(&["volumes", "move", APP, "--to", "m2"]);
            is_done.store(true, Ordering::Relaxed);
            (moved, writer.join().expect("the writer does not panic"))
        });
        moved?;
        let pause =
            commits.windows(2).map(|pair| pair[1].1 - pair[0].1).max().context("nothing was committed")?;
        println!("{} commits, with a pause of {pause:?}", commits.len());
        let check = |hosts: &str| -> anyhow::Result<()> {
            let stored = wait_until("the database", || sql(hosts, "SELECT number FROM commits"))?;
            let stored: BTreeSet<u64> = stored.lines().map(str::parse).collect::<Result<_, _>>()?;
            assert!(commits.iter().all(|(number, _)| stored.contains(number)));
            assert_eq!(
                sql(hosts, "SELECT count(*) FROM items WHERE text = repeat(md5(n::text), 32)")?,
                "1000000\n"
            );
            Ok(())
        };
        check(&cluster.machines[1].ip.to_string())?;

        cluster.run(&["volumes", "backup", APP, "db.tar"])?;
        cluster.destroy(1)?;
        wait_for("the loss of the agent", || Ok(volume(&cluster)?["state"] == "lost"))?;
        let said = refusal(&cluster, &["volumes", "restore", APP, "db.tar"])?;
        assert!(said.contains("--to"), "{said}");
        cluster.run(&["volumes", "restore", APP, "db.tar", "--to", "m3"])?;
        check(&cluster.machines[2].ip.to_string())
    })
}
