//! The everyday commands of `clusterctl compose`, by themselves and beside those of Compose.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use gantry_tests::machines::SeparateMachines;
use gantry_tests::{in_namespace, start_engine};
use harness::{DevCluster, DevOptions, docker, programs_dir};

use super::reference;

/// The image names a closed port of the test's own namespace, so that `pull` asks no registry.
const SHOP: &str = r#"
x-server: &server
  image: 127.0.0.1/box
  restart: always
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 0s}}
  command:
    - sh
    - -c
    - trap 'echo HUP >/signal' HUP; echo >>/starts; echo out; echo err >&2; nc -ll -p 80 -e echo hello & while :; do wait; done
services:
  db: *server
  web:
    <<: *server
    depends_on: {db: {condition: service_started, restart: true}}
    environment: {STAGE: '${STAGE:-live}'}
    ports: ['8000:80']
    secrets: [key]
    volumes: ['data:/data', './conf:/conf:ro']
  tool: {image: 127.0.0.1/box, profiles: [tools], entrypoint: [echo, tool], command: [default]}
  built: {build: ., profiles: [extra], command: sleep 999, stop_grace_period: 0s}
secrets:
  key: {file: ./key}
volumes:
  data:
"#;

const FUNCTIONS: &str = r#"
running() { compose ps --services --status running | sort | xargs; }
starts() { compose exec -T "$1" sh -c 'sleep 1; wc -l </starts'; }
soon() { for _ in $(seq 100); do "$@" && return; sleep 0.3; done; false; }
"#;

/// A shell in a project, in which `compose` is one of the two programs.
struct ProjectShell(PathBuf);

impl ProjectShell {
    fn new(directory: PathBuf, compose: &Command) -> anyhow::Result<Self> {
        fs::create_dir_all(directory.join("shop"))?;
        let files = [
            ("compose.yaml", SHOP),
            ("key", "secret\n"),
            ("conf", "shipped\n"),
            ("Dockerfile", "FROM 127.0.0.1/box\nENV A=b"),
        ];
        files.iter().try_for_each(|(name, text)| fs::write(directory.join("shop").join(name), text))?;
        let variables = compose.get_envs().filter_map(|(name, value)| Some(format!("{name:?}={:?}", value?)));
        let words =
            [compose.get_program()].into_iter().chain(compose.get_args()).map(|word| format!("{word:?}"));
        let line = Vec::from_iter(variables.chain(words)).join(" ");
        fs::write(directory.join("compose"), format!("#!/bin/sh\nexec env {line} \"$@\""))?;
        fs::set_permissions(directory.join("compose"), PermissionsExt::from_mode(0o755))?;
        Ok(Self(directory))
    }

    /// Returns the exit code and the standard output of a line.
    fn run(&self, line: &str) -> anyhow::Result<(Option<i32>, String)> {
        let script = format!("PATH={}:$PATH{FUNCTIONS}{line}", self.0.display());
        let output = Command::new("timeout")
            .args(["100", "sh", "-c", &script])
            .current_dir(self.0.join("shop"))
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        eprintln!("$ {line}\n{}{text}{}", String::from_utf8_lossy(&output.stderr), output.status);
        Ok((output.status.code(), text.trim().to_owned()))
    }
}

fn create_image(scratch: &Path) -> anyhow::Result<()> {
    let busybox = docker::which("busybox").context("install busybox")?;
    let programs = ["sh", "cat", "echo", "hostname", "id", "ls", "nc", "sleep", "stty", "true", "wc"]
        .map(|name| scratch.join(name));
    programs.iter().try_for_each(|program| fs::copy(&busybox, program).map(drop))?;
    docker::create_image_of_programs("127.0.0.1/box", &programs)
}

fn start_gantry(scratch: &Path) -> anyhow::Result<(DevCluster, ProjectShell)> {
    let options = DevOptions { runtime: "docker", http: 8080, ..DevOptions::default() };
    let cluster = DevCluster::start(&programs_dir()?, scratch, &options)?;
    let shell = ProjectShell::new(scratch.join("ours"), &cluster.clusterctl(&["compose"]))?;
    Ok((cluster, shell))
}

#[test]
fn everyday_command_lines_have_the_exit_code_and_effect_of_compose() -> anyhow::Result<()> {
    reference::compose()?;
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        create_image(scratch)?;
        let lines = || include_str!("commands.txt").lines().filter(|line| !line.starts_with('#'));
        let compose = ProjectShell::new(scratch.join("theirs"), &reference::compose()?)?;
        let expected = lines().map(|line| compose.run(line)).collect::<anyhow::Result<Vec<_>>>()?;
        assert!(
            expected.iter().filter(|(code, _)| *code == Some(0)).count() > 60,
            "Compose does not work here"
        );
        let (_cluster, gantry) = start_gantry(scratch)?;
        let mut differences = Vec::new();
        for (line, expected) in lines().zip(expected) {
            let found = gantry.run(line)?;
            differences.extend((found != expected).then(|| format!("{line}: {found:?}, not {expected:?}")));
        }
        assert!(differences.is_empty(), "{}", differences.join("\n"));
        Ok(())
    })
}

#[test]
fn run_has_what_its_service_has_and_a_stopped_container_keeps_its_files() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        create_image(scratch)?;
        let (_cluster, gantry) = start_gantry(scratch)?;
        for (line, code, text) in [
            ("echo in | compose run web sh -c 'cat - /conf; nc db 80 >/data/a; exit 7'", 7, "in\nshipped"),
            ("compose up 2>&1 | grep Service", 0, "✔ Service db   Running\n ✔ Service web  Started"),
            ("compose exec -w /data -e A=b web sh -c 'echo $A $(cat a)'", 0, "b hello"),
            ("compose run -d db nc -ll -p 80 -e echo other >&2", 0, ""),
            ("compose exec web sh -c 'for n in 1 2 3 4 5 6 7 8; do nc db 80; done' | uniq", 0, "hello"),
            ("compose stop web && running", 0, "db"),
            ("compose start && starts web", 0, "2"),
            ("compose down && compose ps -aq", 0, ""),
        ] {
            assert_eq!(gantry.run(line)?, (Some(code), text.to_owned()), "{line}");
        }
        Ok(())
    })
}

#[test]
fn up_waits_for_a_service_that_crashes_for_a_while_and_names_one_that_goes_on() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let _engine = start_engine(scratch)?;
        create_image(scratch)?;
        let (_cluster, gantry) = start_gantry(scratch)?;
        let with_service = |name: &str, script: &str| {
            let service = serde_json::json!({"image": "127.0.0.1/box", "restart": "always", "command": ["sh", "-c", script]});
            fs::write(gantry.0.join("shop/compose.override.yaml"), format!("services: {{{name}: {service}}}"))
        };
        with_service("late", "echo >>/starts; [ $$(wc -l </starts) -gt 5 ] && exec sleep 999")?;
        assert_eq!(gantry.run("compose up db late >&2 && starts late")?, (Some(0), "6".to_owned()));
        // The time runs out before the limit of failures, and then after it.
        for limit in ["--max-failures 99", ""] {
            with_service("worker", &format!("echo no database {limit}; exit 3"))?;
            let (code, text) = gantry.run(&format!("compose up --wait-timeout 10 {limit} db worker 2>&1"))?;
            assert_eq!(code, Some(1));
            for part in ["service worker is not ready", "--timeout sets", "no database"] {
                assert!(text.contains(part), "{part} is missing in {text}");
            }
        }
        Ok(())
    })
}

#[test]
fn a_run_with_the_token_of_a_group_outlives_its_leader_and_is_never_repeated() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = SeparateMachines::new(scratch)?;
        create_image(scratch)?;
        cluster.start()?;
        for line in ["network enable", "ca init", "policies set / --strict"] {
            cluster.run(&Vec::from_iter(line.split(' ')))?;
        }
        let token = cluster.run(&["tokens", "create", "deploy", "--name", "ci", "--group", "/shop"])?;
        let mut compose = cluster.clusterctl(&["compose"])?;
        compose.env("CLUSTERCTL_TOKEN", token.lines().next().context("no token")?);
        let gantry = ProjectShell::new(scratch.join("ours"), &compose)?;
        let pushed = "services: {db: {pull_policy: never}, web: {pull_policy: never}}";
        fs::write(gantry.0.join("shop/compose.override.yaml"), pushed)?;
        let expect = |line: &str, text: &str| {
            assert_eq!(gantry.run(line)?, (Some(0), text.to_owned()), "{line}");
            anyhow::Ok(())
        };
        expect("compose run web sh -c 'cat /run/secrets/key; nc db 80'", "secret\nhello")?;
        expect("compose up >&2 && compose restart web && starts web && compose ls -q", "2\nshop")?;
        expect("head -c 30000000 /dev/zero | compose run web cat | (sleep 8; wc -c)", "30000000")?;
        expect("compose run db cat /dev/zero | head -c 1 >/dev/null; compose ps -aq | wc -l", "2")?;
        expect(
            "compose run db sh -c 'echo up; sleep 999' >out & soon grep up out; kill $!; wait; compose ps -aq | wc -l",
            "up\n2",
        )?;

        // Without TLS, only the first master has the key of the secrets.
        fs::write(gantry.0.join("shop/compose.yaml"), SHOP.replace("secrets: [key]", ""))?;
        let script =
            "echo began >>/data/log; until cat /data/go; do sleep 1; done; echo on >>/data/log; sleep 999";
        expect(&format!("compose run -d --name once web sh -c '{script}'"), "/shop/once")?;
        cluster.start_master(cluster.leader()?)?;
        expect(
            "soon compose exec web sh -c 'echo >/data/go' && soon sh -c 'compose exec web cat /data/log | grep on'",
            "on",
        )?;
        let restarted = super::failing(&mut cluster.clusterctl(&["restart", "/shop/once"])?)?;
        assert!(restarted.contains("no client has attached"), "{restarted}");
        expect("compose exec web cat /data/log", "began\non")?;
        expect("compose down -v >&2 && compose ls -aq", "")
    })
}
