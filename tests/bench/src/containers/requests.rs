//! `cargo xtask bench logs --parts requests`: finds one request among a million, through `clusterctl`, a master and an agent.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use harness::cargo::{self, output_of};
use harness::process_memory::ProcessMemory;
use harness::{Daemon, free_address, wait_until};
use log_archive::{Archive, nanos};
use routes::requests::{RequestRecord, SpoolLine};

use super::logs::timed;
use crate::measured_programs;
use crate::servers::gantry::GantryServers;
use crate::servers::server_group::{ServerGroup, ServerKind};

const REQUESTS: u64 = 1_000_000;
const PER_SPOOL: u64 = 10_000;
const NANOS_APART: u64 = 10_000_000;
const SECONDS_MAX: f64 = 1.0;

pub(super) async fn run(dir: &Path) -> anyhow::Result<()> {
    let (clusterctl, data) = (measured_programs().join("clusterctl"), dir.join("ingress-agent"));
    let masters = GantryServers::new(&measured_programs(), dir, 1)?;
    let mut agent = Command::new(&clusterctl);
    harness::add_agent_args(&mut agent, "process", &data, Ipv4Addr::LOCALHOST.into(), &masters.rpc());
    agent.args([
        "--no-resolver".to_owned(),
        format!("--ingress-http={}", free_address()?),
        format!("--ingress-https={}", free_address()?),
    ]);
    let oldest = generate(&data)?;
    let masters = ServerGroup::start(masters, dir, 1).await?;
    let requests = |args: &[&str]| {
        let mut command = Command::new(&clusterctl);
        command.arg(format!("--master=http://{}", masters.kind.address(0))).arg("requests").args(args);
        command
    };

    let mut agent = Daemon::start(&mut agent, &dir.join("ingress-agent.log"))?;
    wait_until("the agent", || {
        ensure!(!output_of(&mut requests(&["-n1"]))?.is_empty(), "it has no request");
        Ok(())
    })?;
    let mut times = Vec::new();
    for args in [
        &["--id", &oldest][..],
        &["--errors", "--since=1d"],
        &["--at=1h", "--status=404"],
        &["--summary", "--since=1d"],
    ] {
        let before = ProcessMemory::of(agent.pid())?.peak >> 10;
        let (seconds, lines) = timed(&mut requests(args), 3)?;
        let after = ProcessMemory::of(agent.pid())?.peak >> 10;
        println!(
            "requests {}: {seconds:.2} s, {lines} lines; the agent's peak memory goes from {before} to {after} MiB",
            args.join(" ")
        );
        times.push(seconds);
    }
    agent.stop()?;
    ingress::IngressClient::new(data.join("ingress")).stop().await?;
    std::fs::remove_dir_all(data.join("logs"))?;
    ensure!(times[0] < SECONDS_MAX, "missed: finding one request takes {SECONDS_MAX} s or more");
    Ok(())
}

/// Fills an agent's archive with the requests of the last hours. Returns the id of the oldest.
fn generate(data: &Path) -> anyhow::Result<String> {
    cargo::run_command(Command::new("mkdir").args(["-m", "700"]).arg(data))?;
    let mut archive = Archive::open(&data.join("logs"), |_| false)?;
    let began = nanos(system::clock::now()) - REQUESTS * NANOS_APART;
    let mut rng = fastrand::Rng::with_seed(1);
    let (mut spool, mut oldest) = (Vec::new(), None);
    for number in 1..=REQUESTS {
        let id = uuid::Uuid::from_u128(rng.u128(..)).to_string();
        let record = RequestRecord {
            id: &id,
            status: [500, 404].get(rng.usize(..1000)).copied().unwrap_or(200),
            micros: rng.u64(500..200_000),
            bytes: rng.u64(..50_000),
            route: "shop.example.com",
            method: "GET",
            protocol: "HTTP/2.0",
            host: "shop.example.com",
            path: &format!("/products/{}", rng.u32(..100_000)),
            client: &Ipv4Addr::from(rng.u32(..)).to_string(),
            backend: "127.0.0.1:31000",
            task: "web.instance-67e55044-10b1-11ea-9a9f-362b9e155667._app.1",
            version: "2027-01-31T12:00:00.000Z",
            error: "",
        };
        SpoolLine::write_record(began + number * NANOS_APART, "/web", &record, &mut spool);
        oldest.get_or_insert(id);
        if number % PER_SPOOL == 0 {
            archive.requests.add_spool(number, &std::mem::take(&mut spool)[..])?;
        }
    }
    println!("{REQUESTS} requests take {} MB in the archive", archive.bytes() / 1_000_000);
    Ok(oldest.unwrap_or_default())
}
