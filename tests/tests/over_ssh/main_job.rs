//! `docs/connect.md` and the READMEs of the examples, on three machines from `init`.

use anyhow::{Context, ensure};
use gantry_tests::{SshMachines, on_ssh_machines};
use harness::cargo::{self, Profile, root};
use harness::packages::ensure_programs;
use harness::{programs_dir, wait_until};

use super::{NAMES, TRACES, assert_fails};
use crate::documentation::import_busybox;

const PROGRAMS: &str = "target/x86_64-unknown-linux-gnu/debug";

/// Returns all blocks of commands in a document, or with `FILE#HEADING` those from that heading on.
fn commands<const N: usize>(place: &str) -> anyhow::Result<[String; N]> {
    let (file, heading) = place.split_once('#').unwrap_or((place, ""));
    let text = std::fs::read_to_string(root().join(file))?;
    let (_, text) =
        text.split_once(&format!("# {heading}")).with_context(|| format!("there is no {place}"))?;
    let blocks = text.split("```").filter_map(|block| block.strip_prefix("sh\n").map(str::to_owned));
    Vec::from_iter(blocks)
        .try_into()
        .ok()
        .with_context(|| format!("{file} has other blocks than this test runs"))
}

fn wait_for_output(machines: &SshMachines, script: &str, expected: &str) -> anyhow::Result<()> {
    wait_until(script, || {
        let output = machines.shell(script)?;
        ensure!(output.contains(expected), "expected {expected} in: {output}");
        Ok(())
    })
}

#[test]
fn posted_apps_resolve_everywhere_and_the_examples_run_as_written() -> anyhow::Result<()> {
    ensure_programs(&[("jq", "jq"), ("dig", "bind9-dnsutils")])?;
    let (programs, examples) = (programs_dir()?, ["search-engine", "word2vec"]);
    if !examples.iter().all(|name| programs.join(name).exists()) {
        cargo::build(&examples, Profile::Dev)?;
    }
    on_ssh_machines(3, |machines| {
        // The laptop has a checkout in which the examples are built.
        machines.write_program("bin/cargo", "#!/bin/sh")?;
        machines.shell(&format!("mkdir -p {PROGRAMS}; ln -s '{}/examples' .", root().display()))?;
        for name in examples {
            machines.shell(&format!("strip '{}/{name}' -o {PROGRAMS}/{name}", programs.display()))?;
        }
        let _image = import_busybox("busybox")?;
        machines.shell("for name in m1 m2 m3; do docker save busybox | ssh $name docker load; done")?;

        let [init, env, post, deploy, dig, resolve, remove, post_ps_lite] =
            commands("docs/connect.md#Post apps with curl")?;
        machines.on("m2", "systemctl stop systemd-resolved")?;
        assert_fails(machines, &init, "--host-dns needs systemd-resolved");
        machines.on("m2", "systemctl start systemd-resolved")?;
        assert!(machines.shell(&init)?.contains("clusterctl env"));
        assert!(machines.shell(&format!("{env}{post}{deploy}"))?.starts_with(r#"{"id":"/web""#));
        wait_for_output(machines, &dig, "10.99.0.1")?;
        assert!(machines.shell(&resolve)?.contains("Address: 10.99.0.1"));
        let on_master = r#"ssh ann@m2 'eval "$(sudo $(command -v clusterctl) env)"
            curl -fsS --cacert $GANTRY_CA --oauth2-bearer $GANTRY_TOKEN $GANTRY_URL/v2/apps'"#;
        assert!(machines.shell(on_master)?.contains(r#""id":"/web""#));
        machines.shell(&remove)?;

        search_engine_finds_passages(machines)?;
        word2vec_learns(machines, &format!("{env}{post_ps_lite}"))?;
        host_dns_is_narrow_and_lasts_until_uninstall(machines)
    })
}

fn search_engine_finds_passages(machines: &SshMachines) -> anyhow::Result<()> {
    let [deploy] = commands("examples/search-engine/README.md")?;
    machines.shell(&deploy)?;
    let search = "port=$(clusterctl -o json tasks /searchengine | jq '.[0].ports[0]')
        ssh m1 curl -fsS searchengine.marathon.mesos:$port/search?q=whale";
    wait_for_output(machines, search, "snippet")?;
    machines.shell("clusterctl remove /indexer /searchengine").map(drop)
}

/// Workers learn the model only if each container has resolved the scheduler's name.
fn word2vec_learns(machines: &SshMachines, post: &str) -> anyhow::Result<()> {
    let [job, apps, remove] = commands("examples/word2vec/README.md")?;
    let printed = machines.shell(&job)?;
    let model = machines.shell(&format!("{PROGRAMS}/word2vec train target/text8"))?;
    let loss = model.lines().next().context("no model")?;
    assert_eq!(printed.matches(loss).count(), 4, "{printed}");
    for script in [apps.as_str(), post] {
        let plan = "clusterctl deploy --plan examples/word2vec/sw2v*.json";
        assert_fails(machines, plan, "/mnt/dcos are not allowed");
        print!("{}", machines.shell(script)?);
        for (machine, role) in NAMES.iter().zip(["scheduler", "server", "worker"]) {
            wait_for_output(
                machines,
                &format!("ssh {machine} getent hosts sw2v{role}.marathon.mesos"),
                "10.99.0.1",
            )?;
        }
        let worker = wait_until("a worker", || {
            machines.shell("clusterctl -o json tasks /sw2vworker | jq -er '.[0].id'")
        })?;
        wait_for_output(machines, &format!("clusterctl logs {worker}"), loss)?;
        machines.shell(&format!("{remove}clusterctl policies remove /sw2vworker"))?;
    }
    Ok(())
}

fn host_dns_is_narrow_and_lasts_until_uninstall(machines: &SshMachines) -> anyhow::Result<()> {
    assert_fails(machines, "ssh m2 resolvectl query other.test", "No appropriate name servers");
    let resolves = || wait_for_output(machines, "ssh m2 getent hosts leader.mesos", "10.99.0.1");
    for change in ["systemctl restart systemd-resolved", "clusterctl install host-dns"] {
        machines.on("m2", change)?;
        resolves()?;
    }
    let _connection_may_break = machines.on("m2", "touch /run/old; systemctl reboot");
    wait_until("the reboot", || machines.on("m2", "test ! -e /run/old; docker version"))?;
    resolves()?;
    machines.shell("clusterctl uninstall -y ssh://root@m1 ssh://root@m2 ssh://root@m3")?;
    for name in NAMES {
        machines.on(name, "docker rmi busybox")?;
        assert_eq!(machines.on(name, TRACES)?, "", "{name}");
        assert!(!machines.on(name, "resolvectl domain")?.contains("mesos"));
    }
    Ok(())
}
