//! Benchmarks the DNS server against Knot DNS with the same names: answers per second, and per second of processor time.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::ensure;
use harness::packages::{self, PackagedProgram};
use harness::{dns_query, wait_until};
use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;

use super::dnsperf::{self, DnsLoad};
use super::servers::{DnsCluster, KnotServer};
use super::{DnsArgs, processors};
use crate::median;
use crate::servers::server_group::cpu_time;

/// Programs that are needed.
const PROGRAMS: [PackagedProgram; 2] = [("dnsperf", "dnsperf"), ("knotd", "knot")];
/// The servers in the table.
const GANTRY: &str = "Gantry";
const KNOT: &str = "Knot DNS";
/// Apps, and instances of each.
const ZONES: [(usize, usize); 3] = [(1_000, 1), (1, 500), (100_000, 1)];
/// Number of simulated agents, each with an address of its own.
const HOLLOW_AGENTS: u32 = 500;
/// Numbers of threads, on as many processors.
const THREADS: [usize; 2] = [1, 2];
/// Number of questions, which are asked again and again.
const QUESTIONS: usize = 200_000;
/// Share of questions for addresses; the others are for services.
const ADDRESSES_SHARE: f64 = 0.7;
/// Answers with more tasks are asked for over TCP.
const TASKS_OVER_UDP_MAX: usize = 4;
/// With two threads, answers per second of processor time are at least this share of those with one thread.
const TWO_THREADS_SHARE_MIN: f64 = 0.9;
/// Largest share of questions without an answer, or with an error code, of a measurement that counts.
const FAILURES_SHARE_MAX: f64 = 0.001;

/// Measures all zones with each number of threads, and prints a table. Returns the goals that were missed.
pub(super) fn run(options: &DnsArgs, programs: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    packages::ensure_programs(&PROGRAMS)?;
    println!(
        "| apps | tasks of each | threads | server | answers per second of processor time | answers per second | \
         bytes of an answer | failures |\n|---|---|---|---|---|---|---|---|"
    );
    let mut measured = Vec::new();
    for threads in THREADS {
        for (apps, instances) in ZONES {
            let dir = dir.join(format!("speed-{threads}-{apps}"));
            measured.extend(measure(options, programs, &dir, apps, instances, threads)?);
        }
    }
    Ok(missed_goals(&measured))
}

/// The medians of a server.
#[derive(Clone, Copy, Debug)]
struct ServerSpeed {
    /// Apps, and instances of each.
    zone: (usize, usize),
    threads: usize,
    server: &'static str,
    answers_per_processor_second: f64,
    failures_share: f64,
}

/// Returns where Gantry is slower than Knot DNS, or with two threads much slower than with one, and which
/// measurements do not count.
fn missed_goals(measured: &[ServerSpeed]) -> Vec<String> {
    let other = |one: &ServerSpeed, server, threads| {
        let is_other =
            |other: &&ServerSpeed| (other.zone, other.server, other.threads) == (one.zone, server, threads);
        measured
            .iter()
            .find(is_other)
            .map(|other| one.answers_per_processor_second / other.answers_per_processor_second)
    };
    let mut missed = Vec::new();
    for one in measured {
        let ServerSpeed { zone: (apps, instances), threads, server, failures_share, .. } = *one;
        let what = format!("apps {apps}, tasks of each {instances}, threads {threads}: {server}");
        if failures_share > FAILURES_SHARE_MAX {
            missed.push(format!(
                "{what} answers {:.1} % of the questions not or with an error",
                failures_share * 1e2
            ));
        }
        if server != GANTRY {
            continue;
        }
        if let Some(ratio) = other(one, KNOT, threads).filter(|ratio| *ratio < 1.0) {
            missed.push(format!("{what} has {ratio:.2} of the answers of {KNOT}"));
        }
        if let Some(share) = other(one, server, 1).filter(|share| *share < TWO_THREADS_SHARE_MIN) {
            missed.push(format!("{what} has {share:.2} of its answers with one thread"));
        }
    }
    missed
}

/// One measurement of a server.
#[derive(Clone, Copy, Debug)]
struct ServerLoad {
    load: DnsLoad,
    answers_per_processor_second: f64,
}

fn measure(
    options: &DnsArgs,
    programs: &Path,
    dir: &Path,
    apps: usize,
    instances: usize,
    threads: usize,
) -> anyhow::Result<Vec<ServerSpeed>> {
    // With two processors and two threads, the client and the server share them.
    let (own, others) = (processors(0, threads), processors(threads, usize::MAX));
    let mut cluster = DnsCluster::start(programs, dir, 1, &own)?;
    cluster.add_hollow_agents(HOLLOW_AGENTS, &others, &[])?;
    cluster.create_apps(apps, instances, 1)?;
    cluster.wait_until_running(apps * instances)?;
    let (at, questions) = (cluster.dns()[0], dir.join("questions"));
    let records = records(at, apps, instances)?;
    std::fs::write(&questions, random_questions(apps))?;
    let knot = KnotServer::start(dir, &records, threads, &own)?;
    let mut servers =
        [(GANTRY, at, cluster.master_pid(), Vec::new()), (KNOT, knot.at, knot.pid(), Vec::new())];
    for _ in 0..options.rounds.max(1) {
        for (_, at, process, results) in &mut servers {
            let before = cpu_time(*process);
            let load = dnsperf::run(*at, &questions, options.seconds, threads, &others)?;
            let used = cpu_time(*process).saturating_sub(before).as_secs_f64();
            results.push(ServerLoad { load, answers_per_processor_second: load.answers / used.max(0.01) });
        }
    }
    let speed = |(server, _, _, results): (&'static str, SocketAddr, u32, Vec<ServerLoad>)| {
        let median = |of: fn(&ServerLoad) -> f64| median(results.iter().map(of).collect());
        let answers_per_processor_second = median(|result| result.answers_per_processor_second);
        println!(
            "| {apps} | {instances} | {threads} | {server} | {answers_per_processor_second:.0} | {:.0} | {:.0} | \
             {:.0} |",
            median(|result| result.load.answers_per_second),
            median(|result| result.load.answer_bytes),
            median(|result| result.load.failures),
        );
        if server == GANTRY {
            crate::guard::rate(
                &format!("a CPU second, {apps} apps, {threads} threads"),
                answers_per_processor_second,
            );
        }
        let failures_share = median(|result| result.load.failures / result.load.answers.max(1.0));
        ServerSpeed { zone: (apps, instances), threads, server, answers_per_processor_second, failures_share }
    };
    Ok(servers.into_iter().map(speed).collect())
}

fn names(app: usize) -> [(String, RecordType); 2] {
    [
        (format!("n{app}.marathon.mesos"), RecordType::A),
        (format!("_n{app}._tcp.marathon.mesos"), RecordType::SRV),
    ]
}

/// Waits until all tasks have names, and returns the records as lines of a zone file.
fn records(server: SocketAddr, apps: usize, instances: usize) -> anyhow::Result<BTreeSet<String>> {
    let ask: fn(SocketAddr, &str, RecordType) -> anyhow::Result<Message> =
        if instances > TASKS_OVER_UDP_MAX { dns_query::ask_over_tcp } else { dns_query::ask };
    let mut lines = BTreeSet::new();
    for app in 0..apps {
        // The service has a record of each task. Several tasks may have one address.
        for (name, kind) in names(app).into_iter().rev() {
            let answer = wait_until(&name, || {
                let answer = ask(server, &name, kind)?;
                let count = answer.answers.len();
                ensure!(count == instances || (kind == RecordType::A && count > 0), "{count} records");
                Ok(answer)
            })?;
            for record in answer.answers.iter().chain(&answer.additionals) {
                let data = dns_query::data_text(&record.data);
                lines.insert(format!("{} {} {} {data}", record.name, record.ttl, record.record_type()));
            }
        }
    }
    Ok(lines)
}

/// Returns the questions in the format of dnsperf. They are the same in each run.
fn random_questions(apps: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(1);
    let question = |_| {
        let [address, service] = names(rng.usize(0..apps));
        let (name, kind) = if rng.f64() < ADDRESSES_SHARE { address } else { service };
        format!("{name} {kind}\n")
    };
    (0..QUESTIONS).map(question).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_missed_beside_knot_with_two_threads_and_by_failures() {
        let speed = |server, threads, answers_per_processor_second, failures_share| ServerSpeed {
            zone: (1_000, 1),
            threads,
            server,
            answers_per_processor_second,
            failures_share,
        };
        let good = [speed(GANTRY, 1, 100.0, 0.0), speed(KNOT, 1, 99.0, 0.0), speed(GANTRY, 2, 91.0, 0.0)];
        assert_eq!(missed_goals(&good), [""; 0]);
        let bad = [
            speed(GANTRY, 1, 100.0, 0.01),
            speed(KNOT, 1, 200.0, 0.0),
            speed(GANTRY, 2, 80.0, 0.0),
            speed(KNOT, 2, 80.0, 0.0),
        ];
        let expected = [
            "threads 1: Gantry answers 1.0 % of the questions not or with an error",
            "threads 1: Gantry has 0.50 of the answers of Knot DNS",
            "threads 2: Gantry has 0.80 of its answers with one thread",
        ];
        assert_eq!(missed_goals(&bad), expected.map(|text| format!("apps 1000, tasks of each 1, {text}")));
    }
}
