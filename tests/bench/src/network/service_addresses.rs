//! What a service address adds to a TCP connection between two machines, and how soon a change is in effect.
//!
//! The machines are network namespaces. Tasks only hold their ports: this program listens there, and is the client too.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::NetworkStatus;
use harness::{
    Daemon, MasterAddresses, NetNamespace, RestClient, add_agent_args, add_master_args, cargo, wait_for,
    wait_until,
};
use serde_json::{Map, Value, json};

use crate::{measured_programs, median};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
pub(super) const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
/// The numbers of services that are compared, and how many of them one app has.
const SERVICES: [usize; 2] = [5, 5000];
const SERVICES_PER_APP: usize = 100;
/// Connections of each kind. They take turns, so that both meet the same noise.
const CONNECTIONS: usize = 10_000;
const CHANGES: usize = 9;
/// The goals.
const OVERHEAD_MAX: f64 = 0.1;
pub(super) const DELAY_MAX: Duration = Duration::from_millis(200);

/// Measures, and returns whether the goals are met.
pub(super) fn run() -> anyhow::Result<bool> {
    let dir = cargo::scratch_dir("bench-network")?;
    let (client, server) = (NetNamespace::new()?, NetNamespace::new()?);
    client.link(&format!("{CLIENT}/24"), &server, &format!("{SERVER}/24"))?;
    let [http, rpc, dns] = [8080, 5050, 5353].map(|port| SocketAddr::new(CLIENT, port));
    let clusterctl = || Command::new(measured_programs().join("clusterctl"));
    let mut master = clusterctl();
    add_master_args(&mut master, "master", &dir.join("master"), &MasterAddresses { http, rpc, dns });
    let _master = client
        .enter(|| Daemon::start(master.args(["--bootstrap", "--insecure"]), &dir.join("master.log")))?;
    let agent = |ip: IpAddr, data: &Path| {
        let mut agent = clusterctl();
        add_agent_args(&mut agent, "process", data, ip, &[rpc]).args(["--no-resolver", "--cpus", "8"]);
        Daemon::start(&mut agent, &data.with_extension("log"))
    };
    let _agents =
        [client.enter(|| agent(CLIENT, &dir.join("a")))?, server.enter(|| agent(SERVER, &dir.join("b")))?];
    client.enter(|| {
        http.wait_for_agents(2)?;
        http.request_ok("POST", "/v1/network/enable", &json!({}))?;
        let measured = measure(http, &server);
        http.remove_all()?;
        // That ends the processes of the tunnels.
        http.request_ok("POST", "/v1/network/disable", &Value::Null)?;
        wait_for("the end of the network", || {
            Ok(!(client.run("ip link")? + &server.run("ip link")?).contains("gantry"))
        })?;
        measured
    })
}

fn measure(master: SocketAddr, server: &NetNamespace) -> anyhow::Result<bool> {
    let (mut deployed, mut is_met) = (0, true);
    for services in SERVICES {
        while deployed < services - 1 {
            let end = (deployed + SERVICES_PER_APP).min(services - 1);
            deploy(master, &format!("other-{deployed}"), deployed..end)?;
            deployed = end;
        }
        let (mut delays, mut times) = (Vec::new(), None);
        for round in 0..CHANGES {
            let (id, number) = (format!("measured-{services}-{round}"), 1_000_000 + round);
            let direct = deploy(master, &id, number..number + 1)?;
            let listener = server.enter(|| TcpListener::bind(direct))?;
            let service = wait_until("the service address", || {
                let addresses = master.read::<NetworkStatus>("/v1/network")?.addresses;
                let found = addresses.iter().find(|it| it.name.starts_with(&format!("s{number}.")));
                let service = SocketAddr::new(found.context("it has none")?.address.parse()?, 80);
                connect(service, &listener).map(|_| service)
            })?;
            if times.is_none() {
                let pairs =
                    (0..CONNECTIONS).map(|_| Ok((connect(direct, &listener)?, connect(service, &listener)?)));
                let (direct, service) = pairs.collect::<anyhow::Result<(Vec<_>, Vec<_>)>>()?;
                times = Some([direct, service].map(median));
            }
            // The leader pauses after a table.
            std::thread::sleep(Duration::from_secs(1));
            let begun = Instant::now();
            master.request_ok("DELETE", &format!("/v2/apps/{id}"), &Value::Null)?;
            while connect(service, &listener).is_ok() {
                ensure!(begun.elapsed() < 50 * DELAY_MAX, "the service address still works");
                std::thread::sleep(Duration::from_millis(1));
            }
            delays.push(begun.elapsed().as_secs_f64());
        }
        let ([direct, service], delay) =
            (times.context("no rounds")?, Duration::from_secs_f64(median(delays)));
        let overhead = service / direct - 1.0;
        println!(
            "{services:4} services: connect {direct:.1} µs directly, {service:.1} µs by a service address ({:+.1} %); a change takes {} ms",
            100.0 * overhead,
            delay.as_millis()
        );
        crate::guard::cost(&format!("connect beside a direct one, {services} services"), service / direct);
        crate::guard::cost(&format!("change, {services} services, ms"), delay.as_secs_f64() * 1e3);
        if overhead >= OVERHEAD_MAX || delay > DELAY_MAX {
            println!("missed: less than {} % more, and {DELAY_MAX:?}", 100.0 * OVERHEAD_MAX);
        }
        is_met &= overhead < OVERHEAD_MAX && delay <= DELAY_MAX;
    }
    Ok(is_met)
}

/// Deploys an app on the server, with a service address for each of the numbers. Returns the address of its task.
pub(super) fn deploy(
    master: SocketAddr,
    id: &str,
    numbers: std::ops::Range<usize>,
) -> anyhow::Result<SocketAddr> {
    let labels: Map<_, _> = numbers.map(|n| (format!("VIP_{n}"), json!(format!("/s{n}:80")))).collect();
    master.create_app(&json!({"id": id, "cmd": "exec sleep 100000", "cpus": 0.01, "mem": 16,
        "constraints": [["hostname", "IS", SERVER]], "upgradeStrategy": {"minHealthySeconds": 0},
        "portDefinitions": [{"port": 0, "labels": labels}]}))?;
    let id = format!("/{id}");
    master.wait_until_running(&id, 1)?;
    Ok(SocketAddr::new(SERVER, serde_json::from_value(master.app(&id)?["tasks"][0]["ports"][0].take())?))
}

/// Returns the time that `connect` takes, in microseconds.
pub(super) fn connect(address: SocketAddr, listener: &TcpListener) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let _stream = TcpStream::connect(address)?;
    let time = begun.elapsed();
    // The server closes first, so that the client's ports are free again.
    drop(listener.accept()?);
    Ok(time.as_secs_f64() * 1e6)
}
