//! Tests that other programs understand the DNS answers of a cluster: `dig` and `kdig`, the resolvers of
//! glibc, musl and Go, and Prometheus' discovery by SRV records.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use harness::cargo::{root, run_command, scratch_dir};
use harness::packages::{self, PackagedProgram};
use harness::{DevCluster, DevOptions, RestClient, dns_query, free_address, prometheus, wait_until};
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

/// Programs that are needed. Go itself is large: Prometheus has its resolver, too.
pub const PROGRAMS: [PackagedProgram; 4] =
    [("dig", "bind9-dnsutils"), ("kdig", "knot-dnsutils"), ("cc", "gcc"), ("musl-gcc", "musl-tools")];
/// The name of an app with several tasks.
const APP: &str = "web.marathon.mesos";
/// The name of its service.
const SERVICE: &str = "_web._tcp.marathon.mesos";
const INSTANCES: usize = 40;

/// Runs every client and stops at the first failure.
pub fn run(programs: &Path) -> anyhow::Result<()> {
    println!("clients: DNS");
    packages::ensure_programs(&PROGRAMS)?;
    let scratch = scratch_dir("dns-clients")?;
    let more = ["--agents", "3"].map(str::to_owned).into();
    let options = DevOptions { runtime: "process", more, ..DevOptions::default() };
    let cluster = DevCluster::start(programs, &scratch, &options)?;
    cluster.create_app(&json!({"id": "/web", "cmd": "exec sleep 100000", "cpus": 0.01, "mem": 16,
        "instances": INSTANCES, "portDefinitions": [{"port": 0}]}))?;
    cluster.wait_for_tasks(INSTANCES)?;
    wait_until("the names of all tasks", || {
        let count = records(&cluster, SERVICE, RecordType::SRV)?.len();
        ensure!(count == INSTANCES, "{count} of {INSTANCES}");
        Ok(())
    })?;
    for program in ["dig", "kdig"] {
        query_program(&cluster, program).context(program)?;
    }
    for compiler in ["cc", "musl-gcc"] {
        c_library(&cluster, &scratch, compiler).with_context(|| format!("a program of {compiler}"))?;
    }
    go(&cluster).context("Prometheus")?;
    cluster.remove_all()
}

/// Returns the records that the master has for a name, as `dig +short` prints them.
fn records(cluster: &DevCluster, name: &str, kind: RecordType) -> anyhow::Result<BTreeSet<String>> {
    let answer = dns_query::ask_over_tcp(cluster.dns, name, kind)?;
    Ok(answer.answers.iter().map(|record| dns_query::data_text(&record.data)).collect())
}

/// Compares what a program for DNS queries shows. With UDP the program asks again over TCP when an answer is shortened.
fn query_program(cluster: &DevCluster, program: &str) -> anyhow::Result<()> {
    let ask = |options: &[&str]| {
        let mut command = Command::new(program);
        let (ip, port) = (format!("@{}", cluster.dns.ip()), cluster.dns.port().to_string());
        command.args(["-p", &port, &ip]).args(options);
        output(&mut command)
    };
    for (name, kind) in [(APP, RecordType::A), (SERVICE, RecordType::SRV)] {
        let expected = records(cluster, name, kind)?;
        // The first option is the default of both.
        for transport in ["+noignore", "+tcp"] {
            let shown = ask(&["+short", transport, name, &kind.to_string()])?;
            // Remarks begin with a semicolon.
            let found = shown.lines().filter(|line| !line.is_empty() && !line.starts_with(';'));
            let found: BTreeSet<String> = found.map(str::to_owned).collect();
            ensure!(found == expected, "{name} {transport}: {found:?} instead of {expected:?}");
            let whole = ask(&[transport, name, &kind.to_string()])?;
            let complaint =
                whole.lines().find(|line| line.contains("malformed") || line.contains("bad packet"));
            ensure!(complaint.is_none(), "{name} {transport}: {whole}");
        }
    }
    let missing = ask(&["missing.marathon.mesos", "A"])?;
    ensure!(missing.contains("status: NXDOMAIN"), "{missing}");
    Ok(())
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(
        output.status.success(),
        "{command:?}: {}: {text}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(text)
}

/// Runs a program with this C library as a task, so that it asks the resolver of its agent.
fn c_library(cluster: &DevCluster, scratch: &Path, compiler: &str) -> anyhow::Result<()> {
    let program: PathBuf = scratch.join(format!("resolve-{compiler}"));
    let source = root().join("tests/clients/resolve.c");
    run_command(Command::new(compiler).arg("-o").arg(&program).arg(source))?;
    let program = program.to_str().context("the path is text")?;
    let run = ["run", "--cpus", "0.01", "--mem", "32", "--", program, APP];
    let printed = output(&mut cluster.clusterctl(&run))?;
    let found = printed.lines().filter_map(|line| Some(line.split_once("address ")?.1.to_owned()));
    let (found, expected) = (found.collect::<BTreeSet<String>>(), records(cluster, APP, RecordType::A)?);
    ensure!(found == expected, "{found:?} instead of {expected:?}: {printed}");
    Ok(())
}

/// Runs Prometheus as a task. It finds services by their SRV records, and connects to a name with Go's own
/// resolver.
fn go(cluster: &DevCluster) -> anyhow::Result<()> {
    let program = prometheus::program("prometheus")?;
    let address = free_address()?;
    let leader = format!("leader.mesos:{}", cluster.http.port());
    let services = json!({"names": [SERVICE], "type": "SRV", "refresh_interval": "1s"});
    let config = json!({
        "global": {"scrape_interval": "1s", "scrape_timeout": "1s"},
        "scrape_configs": [
            {"job_name": "web", "dns_sd_configs": [services]},
            {"job_name": "leader", "static_configs": [{"targets": [leader]}]},
        ],
    });
    let start = format!(
        "printf %s \"$CONFIG\" > prometheus.yml; exec {} --config.file=prometheus.yml --storage.tsdb.path=data \
         --web.listen-address={address}",
        program.display()
    );
    cluster.create_app(&json!({"id": "/prometheus", "cmd": start, "cpus": 0.1, "mem": 512,
        "env": {"CONFIG": config.to_string(), "GODEBUG": "netdns=go"}}))?;
    let found = wait_until("Prometheus to find all services, and to reach the leader", || {
        let answer = address.get("/api/v1/targets?state=active")?;
        let targets: Vec<&Value> = answer["data"]["activeTargets"].as_array().into_iter().flatten().collect();
        let of = |job: &'static str| targets.iter().filter(move |target| target["labels"]["job"] == job);
        ensure!(of("leader").any(|target| target["health"] == "up"), "{answer}");
        let found = of("web").filter_map(|target| target["discoveredLabels"]["__address__"].as_str());
        let found: BTreeSet<String> = found.map(str::to_owned).collect();
        ensure!(found.len() == INSTANCES, "{found:?}");
        Ok(found)
    })?;
    // `0 1 31000 web-aj4bj-s1.marathon.mesos.` is shown as `web-aj4bj-s1.marathon.mesos:31000`.
    let shown = |record: &String| {
        let mut parts = record.trim_end_matches('.').split(' ').skip(2);
        let port = parts.next().unwrap_or_default();
        format!("{}:{port}", parts.next().unwrap_or_default())
    };
    let expected: BTreeSet<String> = records(cluster, SERVICE, RecordType::SRV)?.iter().map(shown).collect();
    ensure!(found == expected, "{found:?} instead of {expected:?}");
    Ok(())
}
