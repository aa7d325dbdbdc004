//! Attacks on DNS: queries that masters and resolvers would send to each other without end, and damaged
//! packets.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::netns_cluster::{DNS, NetnsCluster};
use gantry_tests::in_namespace;
use harness::dns_query;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use crate::security::attacked_cluster::{AttackedCluster, app};

/// Lets the test, which is no machine of the cluster, ask masters for names outside of the cluster.
const FORWARD: [&str; 2] = ["--dns-forward-for", "10.99.0.1"];

/// Maximum number of datagrams that one query may cause among the masters within a second.
const DATAGRAMS_MAX: u64 = 100;

fn question(name: &str) -> anyhow::Result<Vec<u8>> {
    let mut query = Message::new(fastrand::u16(..), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name)?, RecordType::A));
    Ok(query.to_vec()?)
}

/// Returns the DNS addresses of all masters.
fn servers(cluster: &NetnsCluster) -> Vec<SocketAddr> {
    cluster.http_addresses().iter().map(|http| SocketAddr::new(http.ip(), DNS)).collect()
}

/// Makes these servers the resolvers of every process in this test's mount namespace.
fn resolve_through(scratch: &Path, servers: &[SocketAddr]) -> anyhow::Result<()> {
    let file = scratch.join("resolv.conf");
    let lines: String = servers.iter().map(|server| format!("nameserver {}\n", server.ip())).collect();
    std::fs::write(&file, lines)?;
    harness::cargo::run_command(Command::new("mount").arg("--bind").arg(&file).arg("/etc/resolv.conf"))
}

/// Returns the number of datagrams that the masters have received, from the counters of their network
/// namespaces.
fn received(cluster: &NetnsCluster) -> anyhow::Result<u64> {
    let of = |process: u32| {
        let text = std::fs::read_to_string(format!("/proc/{process}/net/snmp"))?;
        let counts = text.lines().filter_map(|line| line.strip_prefix("Udp: ")).nth(1);
        let count = counts.and_then(|counts| counts.split(' ').next()?.parse::<u64>().ok());
        count.context("no datagram counter")
    };
    cluster.processes.iter().filter_map(|member| member.pid()).map(of).sum()
}

#[test]
fn masters_that_are_their_own_resolvers_start_no_storm() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        // The masters get the first addresses of the network, so their addresses are known before they start.
        let nodes = (0..3).map(|n| SocketAddr::new(faults::network::NetworkNode(n).ip(), DNS));
        resolve_through(scratch, &nodes.collect::<Vec<_>>())?;
        let mut target = AttackedCluster::start_with(scratch, 3, 0, &FORWARD)?;
        target.run_attack(|target| {
            let client = UdpSocket::bind("0.0.0.0:0")?;
            client.set_read_timeout(Some(Duration::from_secs(5)))?;
            for server in servers(&target.cluster) {
                let before = received(&target.cluster)?;
                client.send_to(&question("example.com.")?, server)?;
                let mut answer = [0; 512];
                let length = client.recv(&mut answer).context("no answer")?;
                println!("{server} answers {}", Message::from_vec(&answer[..length])?.metadata.response_code);
                std::thread::sleep(Duration::from_secs(1));
                let caused = received(&target.cluster)? - before;
                ensure!(caused <= DATAGRAMS_MAX, "one query causes {caused} datagrams in a second");
            }
            Ok(())
        })
    })
}

/// Forwards every query that arrives at `socket` to `to` and never answers. Stops when there were too many
/// queries.
fn relay(socket: &UdpSocket, to: SocketAddr, relayed: &AtomicUsize, ended: &AtomicBool) {
    let mut packet = [0; 1500];
    while !ended.load(Ordering::Relaxed) && relayed.load(Ordering::Relaxed) < 10 * DATAGRAMS_MAX as usize {
        if let Ok((length, _)) = socket.recv_from(&mut packet) {
            relayed.fetch_add(1, Ordering::Relaxed);
            let _ = socket.send_to(&packet[..length], to);
        }
    }
}

#[test]
fn a_resolver_that_asks_the_master_back_starts_no_storm() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        // The address of the test itself in the network that it creates.
        let own = SocketAddr::from(([10, 99, 0, 1], DNS));
        resolve_through(scratch, &[own])?;
        let mut target = AttackedCluster::start_with(scratch, 1, 0, &FORWARD)?;
        let (server, relayed, ended) =
            (servers(&target.cluster)[0], AtomicUsize::new(0), AtomicBool::new(false));
        let socket = UdpSocket::bind(own)?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        target.run_attack(|_| {
            std::thread::scope(|scope| {
                scope.spawn(|| relay(&socket, server, &relayed, &ended));
                let result = question("example.com.").and_then(|question| {
                    let client = UdpSocket::bind("0.0.0.0:0")?;
                    Ok(client.send_to(&question, server)?)
                });
                std::thread::sleep(Duration::from_secs(4));
                ended.store(true, Ordering::Relaxed);
                result
            })?;
            let relayed = relayed.load(Ordering::Relaxed);
            println!("the resolver got {relayed} queries");
            ensure!((1..DATAGRAMS_MAX as usize).contains(&relayed), "the resolver got {relayed} queries");
            Ok(())
        })
    })
}

#[test]
fn a_master_is_no_resolver_for_other_machines() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 2, 0)?;
        target.run_attack(|target| {
            let servers = servers(&target.cluster);
            let code = || {
                let client = UdpSocket::bind("0.0.0.0:0")?;
                client.set_read_timeout(Some(Duration::from_secs(10)))?;
                client.send_to(&question("example.com.")?, servers[0])?;
                let mut answer = [0; 512];
                let length = client.recv(&mut answer).context("no answer")?;
                anyhow::Ok(Message::from_vec(&answer[..length])?.metadata.response_code)
            };
            ensure!(code()? == ResponseCode::Refused, "a foreign machine gets {}", code()?);
            // Whether the name has an address does not matter: the machine may have no resolver.
            let of_cluster = target.on_machine_of(servers[1].ip(), code)?;
            println!("a machine of the cluster gets {of_cluster}");
            Ok(())
        })
    })
}

/// Name that the resolver of the next test has an address for.
const KNOWN_NAME: &str = "known.example";
/// Number of questions without an answer, more than a server lets wait.
const UNANSWERED: usize = 700;

/// Answers questions for [`KNOWN_NAME`], and no others.
fn answer_known_name(socket: &UdpSocket, ended: &AtomicBool) {
    let mut packet = [0; 1500];
    while !ended.load(Ordering::Relaxed) {
        let Ok((length, from)) = socket.recv_from(&mut packet) else { continue };
        let Ok(mut message) = Message::from_vec(&packet[..length]) else { continue };
        let Some(name) = message.queries.first().map(|query| query.name().clone()) else { continue };
        if name.to_string().to_lowercase().starts_with(KNOWN_NAME) {
            message.metadata.message_type = MessageType::Response;
            message.add_answer(Record::from_rdata(name, 60, RData::A(A([192, 0, 2, 1].into()))));
            let _ = message.to_vec().map(|answer| socket.send_to(&answer, from));
        }
    }
}

#[test]
fn unanswered_questions_delay_no_other_client() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let own = SocketAddr::from(([10, 99, 0, 1], DNS));
        resolve_through(scratch, &[own])?;
        let mut target = AttackedCluster::start_with(scratch, 2, 0, &FORWARD)?;
        let servers = servers(&target.cluster);
        let (socket, ended) = (UdpSocket::bind(own)?, AtomicBool::new(false));
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        target.run_attack(|target| {
            std::thread::scope(|scope| {
                scope.spawn(|| answer_known_name(&socket, &ended));
                let attack = || {
                    let client = UdpSocket::bind("0.0.0.0:0")?;
                    for n in 0..UNANSWERED {
                        client.send_to(&question(&format!("{n}.example."))?, servers[0])?;
                    }
                    // The server's socket holds fewer datagrams than were just sent, and drops the rest.
                    std::thread::sleep(Duration::from_millis(300));
                    // The other master's machine has a share of its own.
                    target.on_machine_of(servers[1].ip(), || dns_query::address(servers[0], KNOWN_NAME))
                };
                let found = attack();
                ended.store(true, Ordering::Relaxed);
                found.map(drop)
            })
        })
    })
}

#[test]
fn damaged_packets_are_survived() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut target = AttackedCluster::start(scratch, 1, 1)?;
        let server = servers(&target.cluster)[0];
        let name = format!("running-{}.marathon.mesos", faults::namespace::APP_GROUP);
        let mut random = fastrand::Rng::with_seed(11);
        target.run_attack(|_| {
            let client = UdpSocket::bind("0.0.0.0:0")?;
            let valid = question(&format!("{name}."))?;
            let deadline = Instant::now() + Duration::from_secs(3);
            let mut sent = 0;
            while Instant::now() < deadline {
                let mut packet = valid.clone();
                // Every 16th packet may be much longer than a valid query.
                packet.resize(random.usize(0..=packet.len() * if sent % 16 == 0 { 40 } else { 1 }), 0xc0);
                for _ in 0..random.usize(0..6).min(packet.len()) {
                    let at = random.usize(0..packet.len());
                    packet[at] = random.u8(..);
                }
                client.send_to(&packet, server)?;
                sent += 1;
                if sent % 500 == 0 {
                    // A valid query may be lost among the damaged packets, so it is repeated.
                    let answer = (0..3).find_map(|_| dns_query::address(server, &name).ok());
                    answer.with_context(|| format!("no answer after {sent} packets"))?;
                }
            }
            println!("{sent} damaged packets");
            Ok(())
        })?;
        ensure!(dns_query::address(server, &name)?.is_ipv4(), "{}", app("running"));
        Ok(())
    })
}
