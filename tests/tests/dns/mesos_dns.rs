//! Compares a running master with recorded answers and the test vectors of Mesos-DNS: the DNS server, its options, and the HTTP
//! API (`master --mesos-dns-http`).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use harness::{
    Daemon, ProcessCluster, RestClient, add_agent_args, dns_query, free_address, http, programs_dir,
    wait_until,
};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{RData, RecordType};
use serde_json::{Value, json};

/// The types of records, as the cases, the HTTP API and DNS name them.
const TYPES: [(&str, &str, RecordType); 3] =
    [("A", "As", RecordType::A), ("AAAA", "AAAAs", RecordType::AAAA), ("SRV", "SRVs", RecordType::SRV)];

/// A cluster of simulated agents whose master has the HTTP API at an address of its own.
struct MesosDnsCluster {
    _agents: Vec<Daemon>,
    _master: Daemon,
    cluster: ProcessCluster,
    api: SocketAddr,
}

impl MesosDnsCluster {
    /// Starts agents at these IP addresses, `host-0` and so on. They run no program and open no port.
    fn start(agents: &[&str], more: &[&str]) -> anyhow::Result<Self> {
        let (mut cluster, api) = (ProcessCluster::new()?, free_address()?);
        cluster.master_args = vec!["--mesos-dns-http".to_owned(), api.to_string()];
        cluster.master_args.extend(more.iter().map(|argument| (*argument).to_owned()));
        let master = cluster.master()?;
        let mut running = Vec::new();
        for (number, ip) in agents.iter().enumerate() {
            let (name, first_port) = (format!("host-{number}"), 31_000 + 10 * number);
            let mut command = cluster.clusterctl(&[])?;
            add_agent_args(&mut command, "hollow", &cluster.path(&name), ip.parse()?, &[cluster.at.rpc]);
            command.args(["--hostname", &name, "--ports", &format!("{first_port}-{}", first_port + 9)]);
            running.push(Daemon::start(&mut command, &cluster.path(&format!("{name}.log")))?);
            // The agents are numbered in the order in which they register.
            cluster.wait_for_agents(number + 1)?;
        }
        Ok(Self { _agents: running, _master: master, cluster, api })
    }

    fn get(&self, path: &str) -> anyhow::Result<Value> {
        http::tcp(self.api, "GET", path, &[])?.success()
    }
}

/// Returns the file with all cases.
fn case_file() -> anyhow::Result<Value> {
    Ok(serde_json::from_str(include_str!("../../../dns/tests/data/mesos-dns.json"))?)
}

/// Returns a list of the file with the cases.
fn cases(key: &str) -> anyhow::Result<Vec<Value>> {
    serde_json::from_value(case_file()?[key].take()).with_context(|| format!("no {key}"))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the apps that have the tasks of a case.
fn apps(case: &Value) -> Vec<Value> {
    let mut tasks: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for task in list(&case["tasks"]) {
        let app = text(&task["task"]).split(".instance-").next().unwrap_or_default();
        tasks.entry(format!("/{}", app.replace('_', "/"))).or_default().push(task);
    }
    let app = |(id, tasks): (String, Vec<&Value>)| {
        let number = |task: &&Value| list(&case["agents"]).position(|agent| *agent == task["agentIp"]);
        let hosts: BTreeSet<usize> = tasks.iter().filter_map(number).collect();
        let constraint = match hosts.first() {
            Some(host) if hosts.len() == 1 => json!(["hostname", "CLUSTER", format!("host-{host}")]),
            _ => json!(["hostname", "UNIQUE"]),
        };
        let ports = &tasks[0]["ports"];
        let protocol = if list(ports).count() == 2 { "udp,tcp" } else { "tcp" };
        let mut port = json!({"port": 0, "protocol": protocol});
        if ports[0]["name"].is_string() {
            port["name"] = ports[0]["name"].clone();
        }
        json!({"id": id, "cmd": "true", "cpus": 0.01, "mem": 1, "instances": tasks.len(),
            "constraints": [constraint], "portDefinitions": [port]})
    };
    tasks.into_iter().map(app).collect()
}

/// Records by name.
type Records = BTreeMap<String, BTreeSet<String>>;

/// Returns the records of one type without what differs from run to run: the hashes of task ids are left
/// out, and ports are replaced by their index in `ports`.
fn comparable(records: &Value, ports: &[u64]) -> Records {
    let service = |value: &str| {
        let (host, port) = value.rsplit_once(':').unwrap_or_default();
        let index = ports.iter().position(|known| known.to_string() == port);
        format!(
            "{}:{}",
            without_hash(host),
            index.map_or_else(|| port.to_owned(), |index| format!("#{index}"))
        )
    };
    let mut found = Records::new();
    for (name, values) in records.as_object().into_iter().flatten() {
        let values = list(values).map(text);
        let values =
            values.map(|value| if name.starts_with('_') { service(value) } else { value.to_owned() });
        found.entry(without_hash(name)).or_default().extend(values);
    }
    found
}

/// Replaces the hash in the name of one task: `web-aj4bj-s1` becomes `web-#-s1`.
fn without_hash(name: &str) -> String {
    let label = |label: &str| {
        let mut parts: Vec<&str> = label.split('-').collect();
        if let [_, .., hash, agent] = &mut parts[..]
            && hash.len() == 5
            && agent.strip_prefix('s').is_some_and(|number| number.parse::<u32>().is_ok())
        {
            *hash = "#";
        }
        parts.join("-")
    };
    name.split('.').map(label).collect::<Vec<_>>().join(".")
}

/// Whether Mesos-DNS would have a name, too, in the clusters of the cases.
fn is_of_mesos_dns(name: &str) -> bool {
    let others = ["marathon.mesos.", "metronome.mesos."];
    !name.ends_with(".app.mesos.") && !name.starts_with("_framework.") && !others.contains(&name)
}

#[test]
fn a_running_cluster_has_the_records_of_mesos_dns() -> anyhow::Result<()> {
    let cases = cases("cases")?;
    // An app declares all of its ports, so there is no discovery information without them.
    let possible = |case: &&Value| list(&case["tasks"]).all(|task| task["ports"] != json!([]));
    let agents: BTreeSet<Vec<&str>> =
        cases.iter().map(|case| list(&case["agents"]).map(text).collect()).collect();
    let mut compared = 0;
    for agents in agents {
        let setup = MesosDnsCluster::start(&agents, &[])?;
        let of_these_agents = cases.iter().filter(|case| case["agents"] == json!(agents));
        for case in of_these_agents.filter(possible) {
            compare(&setup, case).with_context(|| case["id"].to_string())?;
            compared += 1;
        }
    }
    assert!(compared > 5, "{compared}");
    Ok(())
}

fn compare(setup: &MesosDnsCluster, case: &Value) -> anyhow::Result<()> {
    let cluster = &setup.cluster;
    apps(case).iter().try_for_each(|app| cluster.create_app(app))?;
    cluster.wait_for_tasks(list(&case["tasks"]).count())?;
    let sorted = |leader: u16, tasks: BTreeSet<u64>| -> Vec<u64> {
        std::iter::once(u64::from(leader)).chain(tasks).collect()
    };
    let leader: SocketAddr = text(&case["leader"]).parse()?;
    let recorded = list(&case["tasks"]).flat_map(|task| list(&task["hostPorts"])).filter_map(Value::as_u64);
    let recorded = sorted(leader.port(), recorded.collect());
    let tasks = cluster.tasks()?;
    let own = tasks.iter().flat_map(|task| list(&task["ports"])).filter_map(Value::as_u64);
    let own = sorted(cluster.at.http.port(), own.collect());

    let all = wait_until("the records of Mesos-DNS", || {
        let all = setup.get("/v1/axfr")?;
        for (of_case, of_api, _) in TYPES {
            let mut found = comparable(&all["Records"][of_api], &own);
            found.retain(|name, _| is_of_mesos_dns(name));
            let expected = comparable(&case["expect"][of_case], &recorded);
            ensure!(found == expected, "{found:#?} instead of {expected:#?}");
        }
        Ok(all)
    })?;
    // The list by task has no other records than the one by name.
    let by_task = setup.get("/v1/enumerate")?;
    let tasks = list(&by_task["frameworks"]).flat_map(|framework| list(&framework["tasks"]));
    let records: Vec<&Value> = tasks.flat_map(|task| list(&task["records"])).collect();
    ensure!(records.is_empty() == list(&case["tasks"]).next().is_none(), "{by_task}");
    for record in &records {
        let of_api = format!("{}s", text(&record["rtype"]));
        let listed = &all["Records"][of_api.as_str()][text(&record["name"])];
        ensure!(list(listed).any(|value| *value == record["host"]), "{record} is not in {listed}");
    }
    // DNS has what the API lists.
    for (_, of_api, kind) in TYPES {
        for (name, values) in all["Records"][of_api].as_object().into_iter().flatten() {
            let answer = dns_query::ask_over_tcp(cluster.at.dns, name, kind)?;
            let found: BTreeSet<String> = answer.answers.iter().map(|record| shown(&record.data)).collect();
            let listed: BTreeSet<String> = list(values).map(|value| text(value).to_owned()).collect();
            ensure!(found == listed, "{name}: {found:?} instead of {listed:?}");
        }
    }
    cluster.remove_all()
}

fn shown(data: &RData) -> String {
    match data {
        RData::SRV(service) => format!("{}:{}", service.target, service.port),
        other => other.ip_addr().map(|ip| ip.to_string()).unwrap_or_default(),
    }
}

#[test]
fn a_running_cluster_has_the_labels_and_codes_of_mesos_dns() -> anyhow::Result<()> {
    const IP: &str = "1.2.3.11";
    let setup = MesosDnsCluster::start(&[IP], &[])?;
    let (cluster, dns) = (&setup.cluster, setup.cluster.at.dns);
    let app = |id: &str| json!({"id": format!("/{id}"), "cmd": "true", "cpus": 0.01, "mem": 1, "portDefinitions": []});
    cluster.create_app(&app("chronos"))?;
    let mut names = BTreeSet::from(["chronos".to_owned(), "chronos.*".to_owned()]);
    for case in cases("labels")? {
        match cluster.call("POST", "/v2/apps", &app(text(&case[0])))? {
            (201, _) => names.insert(text(&case[1]).to_owned()),
            // The text is no id of an app.
            (400 | 422, _) => continue,
            (status, answer) => bail!("{case}: {status} {answer}"),
        };
    }
    assert!(names.len() > 8, "{names:?}");
    for name in names {
        let found = wait_until(&name, || dns_query::address(dns, &format!("{name}.marathon.mesos")))?;
        assert_eq!(found.to_string(), IP, "{name}");
    }

    for case in cases("responses")? {
        let kind = TYPES.iter().find(|(name, ..)| *name == text(&case["type"]));
        let (_, _, kind) = kind.context("an unknown type")?;
        let answer = dns_query::ask(dns, text(&case["name"]), *kind)?;
        let found: Vec<String> = answer.answers.iter().map(|record| shown(&record.data)).collect();
        let code = match text(&case["code"]) {
            "NOERROR" => ResponseCode::NoError,
            _ => ResponseCode::NXDomain,
        };
        assert_eq!((answer.metadata.response_code, &json!(found)), (code, &case["answers"]), "{case}");
    }
    cluster.remove_all()
}

/// Returns whether a master takes these options. The master fails all the same, but only because it lacks `--bootstrap`.
fn are_valid(options: &[String]) -> anyhow::Result<bool> {
    let dir = tempfile::tempdir()?;
    let mut command = Command::new(programs_dir()?.join("clusterctl"));
    command.args(["master", "--name", "m", "--data-dir"]).arg(dir.path().join("m"));
    command.args(["--http", "--rpc", "--dns"].map(|option| format!("{option}=127.0.0.1:0"))).args(options);
    let output = command.output()?;
    Ok(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains("--bootstrap"))
}

#[test]
fn a_master_takes_the_settings_that_mesos_dns_takes() -> anyhow::Result<()> {
    let joined = |resolvers: &Value| list(resolvers).map(text).collect::<Vec<_>>().join(",");
    let mut all = Vec::new();
    for case in cases("domains")? {
        all.push((vec![format!("--dns-domain={}", text(&case[0]))], case[1].clone()));
    }
    for case in cases("resolvers")?.iter().filter(|case| !case[0].is_null()) {
        all.push((vec![format!("--dns-forward={}", joined(&case[0]))], case[1].clone()));
    }
    let zones = case_file()?["zoneResolvers"].take();
    for case in list(&zones["cases"]) {
        let mut options = vec![format!("--dns-domain={}", text(&zones["domain"]))];
        for (domain, resolvers) in case[0].as_object().into_iter().flatten() {
            options.push(format!("--dns-forward-zone={domain}={}", joined(resolvers)));
        }
        all.push((options, case[1].clone()));
    }
    for (options, expected) in all {
        assert_eq!(json!(are_valid(&options)?), expected, "{options:?}");
    }
    Ok(())
}

#[test]
fn the_http_api_answers_as_mesos_dns() -> anyhow::Result<()> {
    let setup = MesosDnsCluster::start(&["10.0.0.10"], &["--no-mesos-dns-lists"])?;
    let port = setup.cluster.at.http.port().to_string();
    let leader = json!({"service": "_leader._tcp.mesos.", "host": "leader.mesos.", "ip": "127.0.0.1",
        "port": port});
    assert_eq!(setup.get("/v1/version")?["Service"], "Mesos-DNS");
    for (path, expected) in [
        ("/v1/services/_leader._tcp.mesos.", json!([leader])),
        ("/v1/services/_myservice._tcp.mesos.", json!([{"service": "", "host": "", "ip": "", "port": ""}])),
        ("/v1/hosts/leader.mesos", json!([{"host": "leader.mesos.", "ip": "127.0.0.1"}])),
        ("/mesos_dns/v1/hosts/leader.mesos", json!([{"host": "leader.mesos.", "ip": "127.0.0.1"}])),
    ] {
        wait_until(path, || {
            let found = setup.get(path)?;
            ensure!(found == expected, "{found}");
            Ok(())
        })?;
    }
    // The master asks the resolvers of its machine, since it has no option that names others.
    let machine = std::fs::read_to_string("/etc/resolv.conf")?;
    let has_resolver = machine.lines().any(|line| line.starts_with("nameserver"));
    assert_eq!(list(&setup.get("/v1/config")?["Resolvers"]).next().is_some(), has_resolver, "{machine}");
    for list in ["/v1/axfr", "/v1/enumerate"] {
        assert_eq!(http::tcp(setup.api, "GET", list, &[])?.status, 404, "{list}");
    }
    Ok(())
}

#[test]
fn a_watch_shows_the_services_of_a_name_after_each_change() -> anyhow::Result<()> {
    let setup = MesosDnsCluster::start(&["10.0.0.10"], &[])?;
    let mut stream = TcpStream::connect(setup.api)?;
    stream.set_read_timeout(Some(http::TIMEOUT))?;
    // With HTTP/1.1 the event would come in chunks, whose lengths stand between its lines.
    write!(stream, "GET /v1/watch/_web._tcp.marathon.mesos. HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let mut next = || -> anyhow::Result<Vec<Value>> {
        let data = lines.find_map(|line| Some(line.strip_prefix("data: ")?.to_owned()));
        Ok(serde_json::from_str(&data.context("the connection has ended")?)?)
    };
    assert_eq!(next()?[0]["port"], "", "there is no such app");
    let app = json!({"id": "/web", "cmd": "true", "cpus": 0.01, "mem": 1, "portDefinitions": [{"port": 0}]});
    setup.cluster.create_app(&app)?;
    setup.cluster.wait_for_tasks(1)?;
    let task = setup.cluster.tasks()?.remove(0);
    let shown = next()?;
    assert_eq!(
        (shown[0]["ip"].as_str(), &shown[0]["port"]),
        (Some("10.0.0.10"), &json!(task["ports"][0].to_string()))
    );
    setup.cluster.remove_all()?;
    assert_eq!(next()?[0]["port"], "", "the app was removed");
    Ok(())
}
