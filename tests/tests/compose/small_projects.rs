//! Small projects under `clusterctl dev`, in namespaces of their own.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use gantry_tests::{in_namespace, start_engine};
use harness::{DevCluster, DevOptions, RestClient, docker, programs_dir, wait_until};

use super::{failing, replaced_by, succeeding};

const SHOP: &str = r#"
x-quick: &quick
  image: gantry-test/shell
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 0s}}
services:
  prepare:
    <<: *quick
    command: [sh, -c, 'cat /motd /run/secrets/token >> /data/log; . /check.sh']
    volumes: ['./data:/data', './check.sh:/check.sh:ro']
    configs: [motd]
    secrets: [token]
  web_server:
    <<: *quick
    command: peer serve 80 shop
    volumes: ['./data:/data:ro', './app.conf:/app.conf:ro']
    depends_on: {prepare: {condition: service_completed_successfully}}
  idle:
    <<: *quick
    command: sleep 1000
configs:
  motd: {content: 'hello '}
secrets:
  token: {file: ./token}
"#;

fn start(scratch: &Path, runtime: &'static str) -> anyhow::Result<DevCluster> {
    let options = DevOptions { runtime, http: 8080, ..DevOptions::default() };
    DevCluster::start(&programs_dir()?, scratch, &options)
}

fn write_project(directory: &Path, files: &[(&str, &str)]) -> anyhow::Result<()> {
    fs::create_dir_all(directory)?;
    Ok(files.iter().try_for_each(|(name, text)| fs::write(directory.join(name), text))?)
}

#[test]
fn a_project_replaces_only_what_has_changed_and_keeps_its_data() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let programs = ["sh", "cat", "sleep"].map(|name| docker::which(name).context(name));
        let programs = programs.into_iter().chain([Ok(programs_dir()?.join("peer"))]);
        docker::create_image_of_programs(
            "gantry-test/shell",
            &programs.collect::<anyhow::Result<Vec<_>>>()?,
        )?;
        let (cluster, shop) = (start(scratch, "docker")?, scratch.join("shop"));
        let ports = ("compose.override.yaml", "services: {web_server: {ports: ['8000:80']}}");
        write_project(&shop, &[("compose.yaml", SHOP), ports, ("token", "a"), ("app.conf", "1")])?;
        let run =
            |line: &str| succeeding(cluster.clusterctl(&Vec::from_iter(line.split(' '))).current_dir(&shop));
        run("ca init")?;

        write_project(&shop, &[("check.sh", "echo the table is missing; exit 3")])?;
        let failure = failing(cluster.clusterctl(&["deploy", "compose.yaml"]).current_dir(&shop))?;
        assert!(failure.contains("the table is missing"), "{failure}");
        assert_eq!(cluster.app("/shop/web-server")?["tasksRunning"], 0);

        write_project(&shop, &[("check.sh", "echo prepared")])?;
        run("deploy compose.yaml")?;
        wait_until("the published port", || {
            let answer =
                succeeding(Command::new(programs_dir()?.join("peer")).args(["ask", "127.0.0.1:8000"]))?;
            assert!(answer.starts_with("shop "), "{answer}");
            Ok(())
        })?;
        let listed = run("compose ps")?;
        assert!(listed.contains("1 completed") && listed.contains(":8000"), "{listed}");
        let logs = cluster.clusterctl(&["compose", "logs", "prepare"]).current_dir(&shop).output()?;
        let status = cluster.get("/v1/status/shop/prepare");
        assert!(
            logs.status.success() && String::from_utf8_lossy(&logs.stdout).contains("prepared"),
            "{logs:?}\n{status:?}"
        );
        assert!(run("exec /shop/idle -- peer ask web_server:80")?.starts_with("shop "));
        assert!(replaced_by(&cluster, || run("compose up -d"))?.is_empty());

        write_project(&shop, &[("app.conf", "2"), ("token", "b")])?;
        assert_eq!(replaced_by(&cluster, || run("compose up"))?, ["/shop/web-server"]);
        let log = "exec /shop/web-server -- cat /app.conf /data/log";
        assert_eq!(run(log)?, "2hello ahello ahello b");

        write_project(&shop.join("data"), &[("late", "arrived")])?;
        run("compose up --keep-local data/late")?;
        assert_eq!(run("exec /shop/web-server -- cat /data/late")?, "arrived");

        // The service that takes over the port of an orphan is refused until that may be removed.
        let renamed = SHOP.replace("web_server:", "front:");
        let ports = (ports.0, &*ports.1.replace("web_server", "front"));
        write_project(&shop, &[("compose.yaml", &renamed), ports])?;
        let refusal = failing(cluster.clusterctl(&["compose", "up"]).current_dir(&shop))?;
        assert!(refusal.contains("--remove-orphans") && refusal.contains("8000"), "{refusal}");
        assert_eq!(replaced_by(&cluster, || run("compose up --remove-orphans"))?, ["/shop/front"]);
        assert!(!run("compose ps")?.contains("web_server"));

        assert!(run("compose down")?.contains("kept: /shop/dir.data"));
        assert!(run("compose down --volumes")?.contains("kept: /shop/dir.data"));
        Ok(())
    })
}

#[test]
fn a_busy_port_and_a_failing_health_check_fail_up_and_show_in_ps() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        docker::create_image_of_programs("gantry-test/peer", &[programs_dir()?.join("peer")])?;
        let (cluster, shop) = (start(scratch, "docker")?, scratch.join("shop"));
        let compose = |verb: &str| {
            let mut command = cluster.clusterctl(&["compose", verb]);
            command.current_dir(&shop);
            command
        };
        let _holder = std::net::TcpListener::bind("0.0.0.0:8000")?;
        let web = "image: gantry-test/peer, command: peer serve 80 shop, stop_grace_period: 0s";
        let cases = [
            ("ports: ['8000:80']", "no machine can listen on its port"),
            (
                "healthcheck: {test: [CMD, peer, ask, '127.0.0.1:81'], interval: 1s, retries: 2}",
                "is not healthy",
            ),
        ];
        for (keys, cause) in cases {
            write_project(&shop, &[("compose.yaml", &format!("services: {{web: {{{web}, {keys}}}}}"))])?;
            let (failure, listed) = (failing(&mut compose("up"))?, succeeding(&mut compose("ps"))?);
            assert!(failure.contains(cause) && !failure.contains("not complete after"), "{failure}");
            assert!(listed.contains(cause), "{listed}");
            succeeding(&mut compose("down"))?;
        }
        Ok(())
    })
}

#[test]
fn a_refused_project_changes_nothing_and_says_how_to_get_it_accepted() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        succeeding(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let (cluster, shop) = (start(scratch, "process")?, scratch.join("shop"));
        let text = "services:\n  a: {image: x, privileged: true}\n  b: {image: x, cap_add: [NET_ADMIN], volumes: ['/srv/b:/b']}\n";
        write_project(&shop, &[("compose.yaml", text)])?;
        let command = |line: &str| {
            let mut command = cluster.clusterctl(&Vec::from_iter(line.split(' ')));
            command.current_dir(&shop);
            command
        };
        succeeding(&mut command("policies set / --strict"))?;
        let refusal = failing(&mut command("compose up"))?;
        let allowing = "policies set /shop --docker-parameter cap-add --host-path '/srv/b' --privileged yes";
        for part in ["compose.yaml:2: services.a: ", "compose.yaml:3: services.b: ", allowing] {
            assert!(refusal.contains(part), "{part} is missing in {refusal}");
        }
        succeeding(&mut command(&allowing.replace('\'', "")))?;
        assert!(succeeding(&mut command("compose up --plan"))?.contains("/shop/b is new"));

        write_project(&shop, &[("compose.yaml", "services: {web: {image: x, ports: ['8080:80']}}")])?;
        let refusal = failing(&mut command("compose up"))?;
        assert!(refusal.contains("--http"), "{refusal}");
        assert_eq!(cluster.get("/v2/apps")?["apps"], serde_json::json!([]));
        Ok(())
    })
}

const FILES: &str = r#"
x-quick: &quick {image: gantry-test/shell, command: sleep 1000, stop_grace_period: 0s, deploy: {update_config: {monitor: 0s}}}
services:
  app: {<<: *quick, environment: {V: $V}, volumes: ['./app.db:/app.db', './notes:/notes', './server.key:/key:ro']}
  named: {<<: *quick, image: gantry-test/named, volumes: ['./server.key:/key:ro']}
  server: {<<: *quick, command: "sh -c 'until test -s /end; do sleep 0.1; done; : >/end'"}
  seed: {image: gantry-test/shell, command: sh -c 'echo run >>/seeds/runs', volumes: ['seeds:/seeds'], deploy: {update_config: {monitor: 1s}}}
  export: {<<: *quick, profiles: [tools], volumes: ['./backups:/backups', 'seeds:/seeds']}
volumes: {seeds: {}}
"#;

#[test]
fn mounted_files_keep_their_owners_and_what_is_written_to_them() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        let programs =
            ["sh", "cat", "sleep", "stat"].into_iter().map(|name| docker::which(name).context(name));
        docker::create_image_of_programs(
            "gantry-test/shell",
            &programs.collect::<anyhow::Result<Vec<_>>>()?,
        )?;
        let (cluster, shop) = (start(scratch, "docker")?, scratch.join("shop"));
        let named = ("Dockerfile", "FROM gantry-test/shell\nCOPY passwd /etc/\nUSER db");
        write_project(
            &shop,
            &[("compose.yaml", FILES), ("app.db", "old"), ("notes", "old"), (".env", "V=1"), named],
        )?;
        write_project(&shop, &[("passwd", "db:x:999:999::/:/bin/sh\n"), ("server.key", "key")])?;
        let prepare =
            "chown 999:999 server.key && chmod 600 server.key && docker build -qt gantry-test/named .";
        succeeding(Command::new("sh").args(["-c", prepare]).current_dir(&shop))?;
        let compose = |args: &[&str]| {
            let mut command = cluster.clusterctl(&[&["compose"], args].concat());
            command.current_dir(&shop);
            command
        };
        let shell = |service, script| succeeding(&mut compose(&["exec", "-T", service, "sh", "-c", script]));
        succeeding(&mut compose(&["up"]))?;
        assert_eq!(
            [shell("app", "stat -c %u:%a /key")?, shell("named", "stat -c %u:%a /key")?],
            ["999:400\n"; 2]
        );

        shell("app", "echo rows >/app.db; echo note >/notes")?;
        write_project(&shop, &[(".env", "V=2")])?;
        let refusal = failing(&mut compose(&["up"]))?;
        let advice =
            refusal.split('`').find(|it| it.starts_with("clusterctl")).with_context(|| refusal.clone())?;
        succeeding(&mut cluster.clusterctl(&Vec::from_iter(advice.split(' ').skip(1))))?;
        let kept = FILES
            .replace("'./notes:/notes'", "{type: bind, source: ./notes, target: /notes, x-persistent: true}");
        write_project(&shop, &[("compose.yaml", &kept)])?;
        succeeding(&mut compose(&["up"]))?;
        assert_eq!(shell("app", "echo $V; cat /app.db /notes")?, "2\nrows\nnote\n");
        fs::remove_file(shop.join("app.db"))?;
        assert!(
            replaced_by(&cluster, || succeeding(&mut compose(&["up"])))?
                .iter()
                .all(|app| app == "/shop/seed")
        );

        shell("server", "echo rows >/own; echo now >/end")?;
        harness::wait_until("the exit", || {
            anyhow::ensure!(succeeding(&mut compose(&["ps", "-a", "server"]))?.contains("1 completed"));
            Ok(())
        })?;
        succeeding(&mut compose(&["up"]))?;
        assert_eq!(shell("server", "cat /own")?, "rows\n");

        harness::wait_until("one run of the seed for each `up`", || {
            let runs = succeeding(&mut compose(&["run", "--rm", "export", "cat", "/seeds/runs"]))?;
            anyhow::ensure!(runs.matches("run\n").count() == 4, "{runs}");
            Ok(())
        })?;

        for content in ["first", "second"] {
            succeeding(&mut compose(&[
                "run",
                "--rm",
                "export",
                "sh",
                "-c",
                &format!("echo {content} >/backups/dump"),
            ]))?;
            assert_eq!(fs::read_to_string(shop.join("backups/dump"))?.trim(), content);
        }
        Ok(())
    })
}
