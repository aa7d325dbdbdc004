//! Tests of the log archive: numbered lines appear once or in a reported gap, and reach an OTLP receiver.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, ensure};
use api::LogEntry;
use gantry_tests::machines::SeparateMachines;
use gantry_tests::{in_namespace, start_engine};
use harness::cargo::output_of;
use harness::python::{PythonEnv, interpreter_of};
use harness::{ProcessCluster, RestClient, docker, free_address, wait_for, wait_until};
use serde_json::{Value, json};

const IMAGE: &str = "gantry-test/counter";

fn create_image() -> anyhow::Result<()> {
    let programs = ["sh", "seq", "sleep"].into_iter().map(|name| docker::which(name).context(name));
    docker::create_image_of_programs(IMAGE, &programs.collect::<anyhow::Result<Vec<_>>>()?)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a command that must exit with 1 and give this reason. Returns its standard output.
fn refused(mut command: Command, reason: &str) -> anyhow::Result<String> {
    let output = command.output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && said.contains(reason),
        "{command:?}: {}: {said}",
        output.status
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Checks that each number up to `last` is there once and in order, or in a gap. Returns the number of gaps.
fn count_gaps(cluster: &ProcessCluster, app: &str, last: u64) -> anyhow::Result<usize> {
    let search = |more: &str| cluster.exchange("GET", &format!("/v1/log-search?path={app}{more}"), &[]);
    wait_for(app, || Ok(search("&tail=1")?.body.contains(&format!("n{last} "))))?;
    let mut before = 0;
    let mut gaps = Vec::new();
    for line in search("")?.body.lines() {
        let entry: LogEntry = serde_json::from_str(line)?;
        // Rotation may cut the lines around a gap.
        if let Some((number, _)) = entry.text.strip_prefix('n').and_then(|text| text.split_once(' ')) {
            let number: u64 = number.parse()?;
            ensure!(
                number == before + 1 || number > before && gaps.contains(&before),
                "{app}: {number} follows {before}"
            );
            before = number;
        }
        gaps.extend(entry.gap.map(|_| before));
    }
    ensure!(before == last, "{app} ends with {before}");
    Ok(gaps.len())
}

#[test]
fn numbered_lines_appear_once_or_in_a_gap_through_crashes_rotation_and_agent_kills() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        create_image()?;
        let cluster = ProcessCluster::new()?;
        let [_master, mut agent] = cluster.start("auto")?;
        let orders = scratch.join("orders");
        fs::create_dir(&orders)?;
        let apps = ["/process", "/container"];
        let order = |app: &str| orders.join(&app[1..]);
        for id in apps {
            // Runs what the test writes to a file, and then empties that.
            let cmd = format!(
                "f={}; while sleep 0.05; do if [ -s $f ]; then . $f; : >$f; $then; fi; done",
                order(id).display()
            );
            let mut app = json!({"id": id, "cmd": cmd, "cpus": 0.5, "mem": 128, "backoffSeconds": 0, "taskKillGracePeriodSeconds": 0});
            if id == "/container" {
                app["container"] = json!({"type": "DOCKER", "docker": {"image": IMAGE, "network": "HOST"},
                    "volumes": [{"hostPath": orders, "containerPath": orders, "mode": "RW"}]});
            }
            cluster.create_app(&app)?;
        }
        let print = |first: u64, last: u64, then: &str| {
            // Docker splits such lines in two.
            let script = format!("seq -f 'n%g {}' {first} {last}; then='{then}'", "x".repeat(20_000));
            for app in apps {
                fs::write(orders.join("next"), &script)?;
                fs::rename(orders.join("next"), order(app))?;
            }
            apps.iter().try_for_each(|app| wait_for("the lines", || Ok(fs::metadata(order(app))?.len() == 0)))
        };
        let restart = || {
            let agent = cluster.agent("agent-1", "auto")?;
            wait_until("the agent", || output_of(&mut cluster.clusterctl(&words("logs /container -n 1"))?))?;
            anyhow::Ok(agent)
        };

        print(1, 5, "exit 1")?;
        print(6, 10, "")?;
        apps.iter().try_for_each(|app| count_gaps(&cluster, app, 10).map(drop))?;
        print(11, 15, "")?;
        agent.kill()?;
        print(16, 20, "exit 1")?;
        agent = restart()?;
        print(21, 400, "")?;
        agent.kill()?;
        agent = restart()?;
        apps.iter().try_for_each(|app| count_gaps(&cluster, app, 400).map(drop))?;
        // These lines rotate both logs. Only a process can lose lines by that, those that it writes during the copy.
        print(401, 560, "")?;
        assert_eq!(count_gaps(&cluster, "/container", 560)?, 0);
        let early = output_of(&mut cluster.clusterctl(&words("logs /container --grep ^n[0-9]\\s"))?)?;
        assert_eq!(Vec::from_iter(early.lines().map(str::len)), [20_003; 9]);
        assert!(count_gaps(&cluster, "/process", 560)? <= 1);

        agent.kill()?;
        print(561, 1_700, "")?;
        let _agent = restart()?;
        cluster.remove_all()?;
        for app in apps {
            assert!(count_gaps(&cluster, app, 1_700)? > 0);
            let found = refused(cluster.clusterctl(&["logs", app, "--grep", "^n(1|1700) "])?, "was rotated")?;
            assert_eq!(found.lines().count(), 2);
        }
        Ok(())
    })
}

#[test]
fn a_container_that_is_followed_through_many_rotations_has_each_line_once() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        create_image()?;
        let cluster = ProcessCluster::new()?;
        let _programs = cluster.start("docker")?;
        // The files with the first lines are gone when standard error gets its only line.
        let cmd = format!(
            "sleep 2; for n in $(seq 1500); do echo n$n {}; sleep 0.01; done; echo 'n1501 ' >&2; sleep 999",
            "x".repeat(2_000)
        );
        let parameters =
            ["max-size=100k", "max-file=20"].map(|value| json!({"key": "log-opt", "value": value}));
        cluster.create_app(&json!({"id": "/web", "cmd": cmd, "cpus": 0.5, "mem": 64,
            "container": {"type": "DOCKER", "docker": {"image": IMAGE, "network": "HOST", "parameters": parameters}}}))?;
        assert_eq!(count_gaps(&cluster, "/web", 1_501)?, 0);
        Ok(())
    })
}

#[test]
fn a_group_searches_all_releases_on_three_machines_and_hears_of_a_silent_one() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        create_image()?;
        cluster.start()?;
        cluster.run(&words("ca init"))?;
        cluster.run(&words("policies set / --strict"))?;
        let token = cluster.run(&words("tokens create deploy --name ci --group /shop"))?;
        let checkout = scratch.join("shop");
        fs::create_dir(&checkout)?;
        let command = |line: &str| {
            let mut command = cluster.clusterctl(&words(line))?;
            command.current_dir(&checkout).env("CLUSTERCTL_TOKEN", token.lines().next().context("no token")?);
            anyhow::Ok(command)
        };
        let lines = |line: &str| {
            anyhow::Ok(Vec::from_iter(output_of(&mut command(line)?)?.lines().map(str::to_owned)))
        };
        for release in 1..=2 {
            let web = json!({"image": IMAGE, "pull_policy": "never", "network_mode": "none", "stop_grace_period": "0s",
                "command": ["sh", "-c", format!("seq -f r{release}-%g 100; exec sleep 1000")],
                "deploy": {"replicas": 3, "placement": {"max_replicas_per_node": 1}, "update_config": {"monitor": "0s", "parallelism": 0}}});
            fs::write(checkout.join("compose.yaml"), json!({"services": {"web": web}}).to_string())?;
            lines("compose up")?;
        }
        wait_for("all lines", || Ok(lines("logs /shop/web --since 1h")?.len() == 600))?;
        let all = lines("compose logs --since 1h --timestamps --no-log-prefix")?;
        assert!(all.len() == 600 && all.is_sorted_by_key(|line| &line[..30]), "{all:?}");
        assert_eq!(lines("compose logs --grep r --tail 150 --timestamps --no-log-prefix")?, all[450..]);
        let middle = format!("{}Z", &all[300][..23]);
        let older = lines(&format!("compose logs web --until {middle} --timestamps --no-log-prefix"))?;
        let newer = lines(&format!("compose logs web --since {middle} --timestamps --no-log-prefix"))?;
        assert!(!older.is_empty() && [older, newer].concat() == all);

        lines("compose down")?;
        for logs in ["logs /shop/web", "compose logs", "compose logs web"] {
            assert_eq!(lines(&format!("{logs} --grep -42$"))?.len(), 6, "{logs}");
        }
        refused(command("logs /shop/web --since 1h -n 2")?, "add --grep")?;
        refused(command("logs / --grep 42")?, "is for the group /shop")?;
        refused(command("logs /shopping --since 1h")?, "is for the group /shop")?;
        refused(command("logs /shop/typo --grep 42")?, "does not exist")?;
        refused(command("logs /shop/web --grep (")?, "unclosed group")?;
        refused(command("logs /shop/web --since 1h --until 2h")?, "later than since")?;
        refused(command("log-shipping disable")?, "needs the role admin")?;

        let search = command("logs /shop/web --grep -42$")?;
        cluster.machines[1].agent = None;
        assert_eq!(refused(search, "lines on m2 may be missing")?.lines().count(), 4);
        Ok(())
    })
}

const OTLP: PythonEnv = PythonEnv {
    name: "otlp",
    packages: &["opentelemetry-proto==1.46.2"],
    probe: "import opentelemetry.proto",
};

/// Prints the records of a file of requests. Concatenated messages decode as one.
const DECODER: &str = "
import json, sys
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
for logs in ExportLogsServiceRequest.FromString(open(sys.argv[1], 'rb').read()).resource_logs:
    for record in logs.scope_logs[0].log_records:
        found = {pair.key: pair.value.string_value for pair in [*logs.resource.attributes, *record.attributes]}
        print(json.dumps({**found, 'time': record.time_unix_nano, 'body': record.body.string_value or record.body.bytes_value.hex()}))
";

/// Answers 503 once, and then appends requests to a file until one has the line `the-end`. Refuses the line `poison`.
fn receive(listener: &TcpListener, file: &Path) -> anyhow::Result<()> {
    let mut file = fs::File::create(file)?;
    for (number, stream) in listener.incoming().enumerate() {
        let mut stream = BufReader::new(stream?);
        let head: Vec<_> =
            stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        for line in
            ["POST /v1/logs HTTP/1.1", "content-type: application/x-protobuf", "authorization: Bearer s3cret"]
        {
            assert!(head.iter().any(|sent| sent == line), "{head:?}");
        }
        let mut body = vec![
            0;
            head.iter()
                .find_map(|line| line.strip_prefix("content-length: "))
                .context("no length")?
                .parse()?
        ];
        stream.read_exact(&mut body)?;
        let text = String::from_utf8_lossy(&body);
        let status = match number {
            0 => 503,
            _ if text.contains("poison") => 400,
            _ => file.write_all(&body).map(|()| 200)?,
        };
        write!(stream.get_mut(), "HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n")?;
        if text.contains("the-end") {
            break;
        }
    }
    Ok(())
}

fn ship_after_outage(seconds: u64) -> anyhow::Result<()> {
    let python = interpreter_of(&OTLP)?;
    let mut cluster = ProcessCluster::new()?;
    cluster.agent_args.push("--usage-interval=200ms".to_owned());
    let programs = cluster.start("process")?;
    let command = |line: &str| cluster.clusterctl(&words(line));
    output_of(&mut command("ca init")?)?;
    let [headers, received] = ["headers", "received"].map(|name| cluster.path(name));
    fs::write(&headers, "Authorization: Bearer s3cret\n")?;
    let address = free_address()?;
    refused(command("log-shipping enable ftp://127.0.0.1")?, "url")?;
    output_of(command(&format!("log-shipping enable http://{address} --headers"))?.arg(headers))?;
    let shown = cluster.get("/v1/log-shipping")?.to_string();
    assert!(shown.contains("Authorization") && !shown.contains("s3cret"), "{shown}");

    let cmd = format!(
        "for s in $(seq {seconds}); do seq -f $s-%g 100; sleep 1; done; printf '\\377\\n'; exec sleep 9999"
    );
    cluster.create_app(&json!({"id": "/shop/web", "cmd": cmd, "cpus": 0.1, "mem": 32}))?;
    let status = || anyhow::Ok(String::from_utf8(command("status")?.output()?.stdout)?);
    wait_for("the problem", || Ok(status()?.contains("logs are not shipped")))?;
    thread::sleep(Duration::from_secs(seconds));
    wait_for("the last line", || {
        Ok(command("logs /shop/web --since 1m")?.output()?.stdout.ends_with(b"\xff\n"))
    })?;
    cluster.remove_all()?;
    drop(programs);

    let listener = TcpListener::bind(address)?;
    let file = received.clone();
    let receiver = thread::spawn(move || receive(&listener, &file));
    let _programs = cluster.start("process")?;
    let records: Vec<Value> = wait_until("all lines", || {
        let decoded = output_of(Command::new(&python).args(["-c", DECODER]).arg(&received))?;
        ensure!(decoded.contains("\"ff\""), "{} so far", decoded.lines().count());
        Ok(decoded.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    })?;
    let wanted =
        (1..=seconds).flat_map(|second| (1..=100).map(move |number| json!(format!("{second}-{number}"))));
    assert!(records.iter().map(|record| record["body"].clone()).eq(wanted.chain([json!("ff")])));
    assert_eq!(
        ["service.name", "service.namespace", "log.iostream"].map(|key| &records[0][key]),
        ["web", "shop", "stdout"]
    );
    assert!(records[0]["time"].as_u64() > Some(1_700_000_000_000_000_000));
    wait_for("the all-clear", || Ok(!status()?.contains("logs are not shipped")))?;

    output_of(&mut command("run -- echo poison")?)?;
    wait_for("the rejection", || Ok(status()?.contains("has rejected lines")))?;
    output_of(&mut command("run -- echo the-end")?)?;
    wait_for("the line after it", || Ok(receiver.is_finished()))?;
    receiver.join().expect("the requests are valid")?;
    output_of(&mut command("log-shipping disable")?)?;
    wait_for("the end of the problem", || Ok(!status()?.contains("has rejected lines")))
}

#[test]
fn lines_wait_for_their_receiver_and_a_refused_batch_blocks_no_others() -> anyhow::Result<()> {
    ship_after_outage(1)
}

#[test]
fn all_lines_arrive_after_a_long_outage_of_the_receiver() -> anyhow::Result<()> {
    ship_after_outage(std::env::var("GANTRY_TEST_OUTAGE_SECONDS").map_or(Ok(600), |seconds| seconds.parse())?)
}
