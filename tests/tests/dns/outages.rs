//! Tests of DNS while masters, agents or outside resolvers are away.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use faults::netns_cluster::{DNS, Role};
use faults::network::NetworkNode;
use faults::{namespace, rest, start_cluster};
use gantry_tests::in_namespace;
use harness::cargo::run_command;
use harness::{
    ProcessCluster, RestClient, dns_query, free_address, http, programs_dir, wait_for, wait_until,
};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

const WEB: &str = "web.marathon.mesos";

/// Asks for the addresses of a name as C libraries do, which repeat a question that is lost.
fn ask(server: SocketAddr, name: &str) -> anyhow::Result<Message> {
    let ask = || dns_query::ask(server, name, RecordType::A);
    ask().or_else(|_| ask()).or_else(|_| ask())
}

fn code(server: SocketAddr, name: &str) -> anyhow::Result<ResponseCode> {
    Ok(ask(server, name)?.metadata.response_code)
}

/// Returns a loopback address that no other test uses, with the port that `resolv.conf` implies.
fn address_for_resolver() -> SocketAddr {
    let id = std::process::id() % 62_500;
    let (third, last) = ((id / 250) as u8, (id % 250) as u8 + 1);
    (Ipv4Addr::new(127, 30, third, last), 53).into()
}

#[test]
fn a_leader_that_is_cut_off_gives_no_old_answers() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let cluster = start_cluster(&programs_dir()?, scratch, 3, 1)?;
        let old = rest::leader(&cluster).context("no leader")?;
        let dns = |node: NetworkNode| SocketAddr::new(node.ip(), DNS);
        let create = |at: SocketAddr, name: &str| {
            let path = format!("/v2/apps/{}/{name}?force=true", namespace::APP_GROUP);
            let app = json!({"cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16});
            wait_until("an accepted app", || rest::change(at, "PUT", &path, &app))
        };
        let resolves = |node: NetworkNode, name: &str| {
            let name = format!("{name}-{}.marathon.mesos", namespace::APP_GROUP);
            wait_until(&format!("{name} on {}", node.ip()), || dns_query::address(dns(node), &name))
        };
        let masters = cluster.nodes(Role::Master);
        let at = |node: NetworkNode| cluster.processes[usize::from(node.0)].http();
        create(at(old), "first")?;
        for master in &masters {
            resolves(*master, "first")?;
        }

        let others: Vec<_> = cluster.network.nodes().into_iter().filter(|node| *node != old).collect();
        cluster.network.cut(old, &others)?;
        others.iter().try_for_each(|node| cluster.network.cut(*node, &[old]))?;
        let first = format!("first-{}.marathon.mesos", namespace::APP_GROUP);
        wait_for("the old leader to answer no more", || {
            Ok(code(dns(old), &first)? == ResponseCode::ServFail)
        })?;
        let connected: Vec<_> = masters.iter().copied().filter(|node| *node != old).collect();
        create(at(connected[0]), "second")?;
        for master in connected {
            resolves(master, "second")?;
            resolves(master, "first")?;
        }
        ensure!(code(dns(old), &first)? == ResponseCode::ServFail, "it still has no leader");

        cluster.network.heal(old, &others)?;
        others.iter().try_for_each(|node| cluster.network.heal(*node, &[old]))?;
        resolves(old, "second").map(drop)
    })
}

#[test]
fn an_agent_whose_queries_a_firewall_drops_has_a_problem_with_the_port_to_open() -> anyhow::Result<()> {
    in_namespace(|_| {
        run_command(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let cluster = ProcessCluster::new()?;
        let _master = cluster.master()?;
        let resolver = address_for_resolver();
        let _agent =
            cluster.agent_with("agent-1", "process", &["--resolver-ip", &resolver.ip().to_string()])?;
        wait_until("the first answer", || dns_query::address(resolver, "leader.mesos"))?;
        let port = cluster.at.dns.port();
        let nft = |rules: &str| run_command(Command::new("nft").arg(rules));
        nft(&format!(
            "table inet closed {{ chain input {{ type filter hook input priority 0; meta l4proto {{ tcp, udp }} th dport {port} drop; }}; }}"
        ))?;
        let has_problem = || {
            let _may_fail = dns_query::address(resolver, WEB);
            let problems = cluster.get("/v1/status")?["problems"].to_string();
            anyhow::Ok(problems.contains(&format!("Open port {port} of")))
        };
        wait_for("the problem", has_problem)?;
        nft("delete table inet closed")?;
        wait_for("its end", || Ok(!has_problem()?))
    })
}

#[test]
fn tasks_get_answers_while_their_only_agent_does_not_run() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let _master = cluster.master()?;
    let (resolver, metrics) = (address_for_resolver(), free_address()?);
    let (ip, shown_at) = (resolver.ip().to_string(), metrics.to_string());
    let options = ["--resolver-ip", ip.as_str(), "--metrics", shown_at.as_str()];
    let agent = cluster.agent_with("agent-1", "process", &options)?;
    cluster.wait_for_agents(1)?;
    cluster.create_app(&json!({"id": "/web", "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16}))?;
    cluster.wait_for_tasks(1)?;
    wait_until("the first answer", || dns_query::address(resolver, WEB))?;
    let shown = http::tcp(metrics, "GET", "/metrics", &[])?.body;
    let count = |line: &str| line.strip_prefix("gantry_dns_queries_total{transport=\"udp\"} ")?.parse().ok();
    assert!(shown.lines().find_map(count).is_some_and(|count: u64| count > 0), "{shown}");
    let standby = || -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&std::fs::read(cluster.path("agent-1/resolver.json"))?)?)
    };

    let first = standby()?;
    let command_line = std::fs::read_to_string(format!("/proc/{}/cmdline", first["process"]["pid"]))?;
    assert_eq!(command_line, "gantry\0standby\0");
    // This kills it.
    drop(agent);
    for _ in 0..20 {
        assert_eq!(code(resolver, WEB)?, ResponseCode::NoError);
    }
    assert_eq!(code(resolver, "missing.marathon.mesos")?, ResponseCode::NXDomain, "a master is asked");

    let mut agent = cluster.agent_with("agent-1", "process", &options)?;
    let mut lost = Vec::new();
    wait_for("the standby process of the next agent", || {
        lost.extend(dns_query::address(resolver, WEB).or_else(|_| dns_query::address(resolver, WEB)).err());
        Ok(standby()? != first)
    })?;
    assert!(lost.is_empty(), "{lost:?}");
    cluster.remove_all()?;
    agent.stop()?;
    wait_for("the port to be free", || Ok(UdpSocket::bind(resolver).is_ok()))
}

#[test]
fn tasks_get_answers_while_neither_a_master_nor_their_agent_runs() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let master = cluster.master()?;
    let resolver = address_for_resolver();
    let start_agent =
        || cluster.agent_with("agent-1", "process", &["--resolver-ip", &resolver.ip().to_string()]);
    let agent = start_agent()?;
    cluster.wait_for_agents(1)?;
    cluster.create_app(&json!({"id": "/web", "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16}))?;
    cluster.wait_for_tasks(1)?;
    let found = wait_until("the first answer", || dns_query::address(resolver, WEB))?;
    assert_eq!(found, Ipv4Addr::LOCALHOST);
    wait_for("the file with the answer", || {
        let written = std::fs::read(cluster.path("agent-1/resolver-answers"))?;
        Ok(written.windows(4).any(|part| part == Ipv4Addr::LOCALHOST.octets()))
    })?;

    drop(master);
    // This kills it, and its standby process answers.
    drop(agent);
    for _ in 0..5 {
        assert_eq!(code(resolver, WEB)?, ResponseCode::NoError);
    }
    let before = std::fs::read(cluster.path("agent-1/resolver.json"))?;
    let mut agent = start_agent()?;
    wait_for("the standby process of the next agent", || {
        Ok(std::fs::read(cluster.path("agent-1/resolver.json"))? != before)
    })?;
    for _ in 0..5 {
        assert_eq!(code(resolver, WEB)?, ResponseCode::NoError, "from the next agent");
    }
    let _master = cluster.master()?;
    cluster.remove_all()?;
    agent.stop().map(drop)
}

#[test]
fn an_agent_knows_a_large_app_when_all_masters_are_away() -> anyhow::Result<()> {
    const INSTANCES: usize = 100;
    const SERVICE: &str = "_web._tcp.marathon.mesos";
    let cluster = ProcessCluster::new()?;
    let master = cluster.master()?;
    let resolver = address_for_resolver();
    // The tasks are simulated, and the agent that is asked is a real one.
    let _hollow = cluster.agent_with("hollow", "hollow", &["--hollow", "10"])?;
    let _agent = cluster.agent_with("agent-1", "process", &["--resolver-ip", &resolver.ip().to_string()])?;
    cluster.wait_for_agents(11)?;
    cluster
        .create_app(&json!({"id": "/web", "cmd": "true", "cpus": 0.001, "mem": 1, "instances": INSTANCES,
        "portDefinitions": [{"port": 0}], "constraints": [["hostname", "LIKE", "hollow-.*"]]}))?;
    cluster.wait_for_tasks(INSTANCES)?;
    let all = || {
        let answer = dns_query::ask_over_tcp(resolver, SERVICE, RecordType::SRV)?;
        ensure!(answer.answers.len() == INSTANCES, "{} of {INSTANCES}", answer.answers.len());
        Ok(())
    };
    let some = || {
        let answer = dns_query::ask(resolver, SERVICE, RecordType::SRV)?;
        ensure!(answer.metadata.truncation && !answer.answers.is_empty(), "{answer:?}");
        Ok(())
    };
    wait_until("all tasks in one answer", || all().and_then(|()| some()))?;
    drop(master);
    for _ in 0..5 {
        some()?;
        all()?;
    }
    let _master = cluster.master()?;
    cluster.remove_all()
}

/// Questions that are sent in each second.
const QUESTIONS_PER_SECOND: u32 = 1_000;

/// Asks a server for many outside names, and returns how many answers came.
fn flood(server: SocketAddr, time: Duration) -> JoinHandle<anyhow::Result<u32>> {
    std::thread::spawn(move || {
        let (socket, start, mut sent, mut answers) =
            (UdpSocket::bind("127.0.0.1:0")?, Instant::now(), 0_u32, 0);
        socket.set_nonblocking(true)?;
        while start.elapsed() < time {
            while f64::from(sent) < start.elapsed().as_secs_f64() * f64::from(QUESTIONS_PER_SECOND) {
                let question = dns_query::question(&format!("host-{sent}.example.com"), RecordType::A)?;
                // A full buffer loses the question, as the network would.
                let _lost = socket.send_to(&question, server);
                sent += 1;
            }
            while socket.recv(&mut [0; 512]).is_ok() {
                answers += 1;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(answers)
    })
}

#[test]
fn a_dead_outside_resolver_keeps_no_name_of_the_cluster_away() -> anyhow::Result<()> {
    // It receives questions and never answers.
    let dead = UdpSocket::bind("127.0.0.1:0")?;
    let forward = ["--dns-forward".to_owned(), dead.local_addr()?.to_string()];
    let mut cluster = ProcessCluster::new()?;
    cluster.master_args = forward.to_vec();
    cluster.agent_args = forward.into();
    let _master = cluster.master()?;
    let resolver = address_for_resolver();
    let _agent = cluster.agent_with("agent-1", "process", &["--resolver-ip", &resolver.ip().to_string()])?;
    cluster.wait_for_agents(1)?;
    for server in [cluster.at.dns, resolver] {
        wait_until("the first answer", || dns_query::address(server, "leader.mesos"))?;
        let load = flood(server, Duration::from_secs(4));
        while !load.is_finished() {
            assert_eq!(code(server, "leader.mesos")?, ResponseCode::NoError);
            std::thread::sleep(Duration::from_millis(20));
        }
        let answers = load.join().expect("the thread does not panic")?;
        assert!(answers > 0, "outside names get an answer, too");
        assert_eq!(code(server, "other.example.com")?, ResponseCode::ServFail);
    }
    Ok(())
}

/// The time is a rule of the masters, and no measure of speed: they wait 10 s for an agent.
#[test]
fn a_machine_without_power_leaves_dns_within_12_s_also_if_it_has_led() -> anyhow::Result<()> {
    in_namespace(|scratch| {
        let mut cluster = gantry_tests::machines::SeparateMachines::new(scratch)?;
        cluster.master_args.clear();
        cluster.start()?;
        let id = format!("/{}/web", namespace::APP_GROUP);
        cluster.create_app(
            &json!({"id": id, "cmd": "exec sleep 1000000", "cpus": 0.01, "mem": 16, "instances": 3,
            "constraints": [["hostname", "UNIQUE"]]}),
        )?;
        let leader = cluster.leader()?;
        let server = cluster.machines[(leader + 1) % 3].addresses().dns;
        let name = format!("web-{}.marathon.mesos", namespace::APP_GROUP);
        let addresses = || anyhow::Ok(ask(server, &name)?.answers.len());
        wait_for("three addresses", || Ok(addresses()? == 3))?;

        cluster.destroy(leader)?;
        let cut_at = Instant::now();
        wait_for("two addresses", || Ok(addresses()? == 2))?;
        println!("it was named for {:?}", cut_at.elapsed());
        ensure!(cut_at.elapsed() < Duration::from_secs(12), "it was named for {:?}", cut_at.elapsed());
        Ok(())
    })
}
