//! Tests of shared volumes, tasks that run to completion and published ports, on machines that have a Docker Engine each.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::path::Path;

use anyhow::{Context, ensure};
use gantry_tests::in_namespace;
use gantry_tests::machines::{MACHINES, SeparateMachines};
use harness::{RestClient, docker, programs_dir, wait_for, wait_until};
use serde_json::{Value, json};

const IMAGE: &str = "gantry-test/shell:latest";
const SERVER_IMAGE: &str = "gantry-test/actor:latest";

fn app(name: &str, cmd: &str, fields: Value) -> Value {
    let mut app = json!({"id": format!("/shop/{name}"), "cmd": cmd, "cpus": 0.1, "mem": 32, "plainEnv": true,
        "taskKillGracePeriodSeconds": 1, "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0},
        "container": {"docker": {"image": IMAGE}}});
    app.as_object_mut()
        .into_iter()
        .for_each(|app| app.extend(fields.as_object().cloned().unwrap_or_default()));
    app
}

/// Writes a migration, and an app that reads what it has written. That finds its programs only in a volume.
fn write_shop(scratch: &Path, migration: &str) -> anyhow::Result<()> {
    let migrate = json!({"restart": {"policy": "NEVER"}, "runToCompletion": true,
        "sharedVolumes": [{"name": "db_data", "target": "/data"}]});
    let check = json!({"protocol": "COMMAND", "command": {"argv": ["cat", "/data/log"]}, "delaySeconds": 0,
        "intervalSeconds": 2, "timeoutSeconds": 1});
    let web = json!({"dependencies": ["/shop/migrate"], "healthChecks": [check],
        "sharedVolumes": [{"name": "db_data", "target": "/data", "readOnly": true}]});
    let tools = json!({"sharedVolumes": [{"name": "tools", "target": "/bin"}]});
    let apps = [
        app("migrate", migration, migrate),
        app("web", "exec sleep 1000", web),
        app("tools", "exec sleep 1000", tools),
    ];
    Ok(fs::write(scratch.join("shop.json"), json!(apps).to_string())?)
}

fn data(cluster: &SeparateMachines) -> anyhow::Result<Value> {
    let volumes = cluster.get("/v1/volumes")?["volumes"].take();
    let mut volumes = volumes.as_array().into_iter().flatten();
    volumes.find(|volume| volume["owner"] == "/shop/db_data").cloned().context("no such volume")
}

fn machine_of_data(cluster: &SeparateMachines) -> anyhow::Result<usize> {
    let host = data(cluster)?["host"].take();
    MACHINES.iter().position(|name| host == *name).context("no such machine")
}

fn log(cluster: &SeparateMachines) -> anyhow::Result<String> {
    wait_until("the log", || cluster.run(&["exec", "/shop/web", "--", "cat", "/data/log"]))
}

#[test]
fn a_migration_runs_once_and_its_volume_outlives_apps_moves_and_a_machine() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        let programs = ["sh", "sleep", "cat"].map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(IMAGE, &programs.into_iter().collect::<anyhow::Result<Vec<_>>>()?)?;

        write_shop(scratch, "echo no such $((6 * 7)) tables; exit 3")?;
        let failed = cluster.clusterctl(&["deploy", "--push", "shop.json"])?.output()?;
        let said = String::from_utf8(failed.stderr)?;
        assert!(!failed.status.success() && said.contains("no such 42 tables"), "{said}");
        assert_eq!(cluster.get("/v2/apps/shop/web")?["app"]["tasks"], json!([]));

        write_shop(scratch, "echo migrated$HOST$PORT >> /data/log")?;
        cluster.run(&["deploy", "--force", "shop.json"])?;
        assert!(cluster.run(&["deploy", "shop.json"])?.contains("nothing to do"));
        assert_eq!(log(&cluster)?, "migrated\n");

        cluster.run(&["remove", "--group", "/shop"])?;
        cluster.run(&["deploy", "shop.json"])?;
        assert_eq!(log(&cluster)?, "migrated\nmigrated\n");
        assert!(cluster.run(&["volumes", "remove", "/shop/db_data"]).is_err());

        cluster.run(&["volumes", "backup", "/shop/db_data", "db.tar"])?;
        let target = (machine_of_data(&cluster)? + 1) % MACHINES.len();
        cluster.run(&["volumes", "move", "/shop/db_data", "--to", MACHINES[target]])?;
        assert_eq!((machine_of_data(&cluster)?, log(&cluster)?.as_str()), (target, "migrated\nmigrated\n"));

        cluster.destroy(target)?;
        cluster.leader()?;
        wait_until("the loss", || cluster.run(&["agents", "off", MACHINES[target]]))?;
        wait_for("the reason", || {
            let status = cluster.clusterctl(&["status", "/shop/web"])?.output()?;
            Ok(String::from_utf8(status.stdout)?.contains("volumes restore /shop/db_data"))
        })?;
        let other = (target + 1) % MACHINES.len();
        cluster.run(&["volumes", "restore", "/shop/db_data", "db.tar", "--to", MACHINES[other]])?;
        assert_eq!(log(&cluster)?, "migrated\nmigrated\n");

        cluster.run(&["remove", "--group", "/shop", "--force"])?;
        cluster.run(&["volumes", "remove", "/shop/db_data"])?;
        wait_for("the deletion", || {
            let mut left = fs::read_dir(cluster.machines[other].disk.join("agent/volumes"))?.flatten();
            Ok(!left.any(|entry| entry.path().join("db_data").exists()))
        })
    })
}

fn answer(ip: IpAddr, port: u16) -> anyhow::Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect((ip, port))?, String::new());
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut answer)?;
    ensure!(answer.contains(" 200 "), "{answer}");
    Ok(answer)
}

#[test]
fn every_agent_serves_a_published_port_without_a_flag_and_loopback_stays_local() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        cluster.start()?;
        docker::create_image(SERVER_IMAGE, &programs_dir()?.join("actor"))?;
        let routes = json!([{"tcpPort": 8081, "publish": "all"}, {"tcpPort": 8082, "publish": "loopback"}, {"tcpPort": 8083}]);
        let web = json!({"id": "/shop/web", "args": ["serve"], "cpus": 0.1, "mem": 32, "routes": routes,
            "upgradeStrategy": {"minHealthySeconds": 0}, "container": {"docker": {"image": SERVER_IMAGE}}});
        fs::write(scratch.join("web.json"), web.to_string())?;
        cluster.run(&["deploy", "--push", "web.json"])?;
        for machine in &cluster.machines {
            wait_until("an answer", || answer(machine.ip, 8081))?;
            assert!(answer(machine.ip, 8082).is_err() && answer(machine.ip, 8083).is_err());
            let connect = machine.command("bash").args(["-c", "exec 3<>/dev/tcp/127.0.0.1/8082"]).status()?;
            assert!(connect.success(), "{}", machine.name);
        }

        cluster.start_agent(0)?;
        answer(cluster.machines[0].ip, 8081)?;
        cluster.run(&["remove", "/shop/web"])?;
        let is_closed = |ip| TcpStream::connect((ip, 8081)).is_err();
        wait_for("closed ports", || Ok(cluster.machines.iter().all(|machine| is_closed(machine.ip))))
    })
}
