//! Tests of host ports that other programs or other agents use, and of the ports of containers behind a bridge.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use anyhow::{Context, ensure};
use gantry_tests::{TestImage, in_namespace};
use harness::cargo::run_command;
use harness::{
    Daemon, DevSetup, ProcessCluster, RestClient, TASK_PORTS, add_agent_args, free_address, http,
    programs_dir, wait_for, wait_until,
};
use serde_json::{Value, json};

/// Other programs use most of the port range, and the app must get a port from the rest.
#[test]
fn an_app_gets_a_free_port_if_most_ports_are_taken() -> anyhow::Result<()> {
    let cluster = ProcessCluster::new()?;
    let taken: Vec<TcpListener> = (cluster.first_port..cluster.first_port + TASK_PORTS - 4)
        .filter_map(|port| TcpListener::bind(("0.0.0.0", port)).ok())
        .collect();
    let _programs = cluster.start("process")?;
    let actor = programs_dir()?.join("actor").display().to_string();
    let app = json!({"id": "/web", "cmd": format!("exec {actor} serve"), "cpus": 0.01, "mem": 16,
        "backoffSeconds": 0, "maxLaunchDelaySeconds": 1, "portDefinitions": [{"port": 0}],
        "healthChecks": [{"protocol": "HTTP", "path": "/health", "intervalSeconds": 1, "gracePeriodSeconds": 60}]});
    cluster.create_app(&app)?;
    wait_for("a task on a free port", || {
        let app = cluster.app("/web")?;
        anyhow::ensure!(app["tasksHealthy"] == json!(1), "{}", app["lastTaskFailure"]["message"]);
        Ok(true)
    })?;
    let port = cluster.tasks()?[0]["ports"][0].as_u64().unwrap_or(0);
    assert!(port >= u64::from(cluster.first_port + TASK_PORTS - 4), "{port}");
    assert_eq!(cluster.app("/web")?["lastTaskFailure"], Value::Null, "the first task has got it");
    drop(taken);
    cluster.remove_all()
}

#[test]
fn containers_behind_a_bridge_are_reached_by_their_host_ports() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "bridge")?;
    let cluster = ProcessCluster::new()?;
    let _programs = cluster.start("docker")?;
    let app = json!({"id": "/web", "args": ["serve"], "cpus": 0.01, "mem": 16, "env": {"ACTOR_PORT": "8080"},
        "taskKillGracePeriodSeconds": 1, "networks": [{"mode": "container/bridge"}],
        "container": {"type": "DOCKER", "docker": {"image": image.0}, "portMappings": [
            {"containerPort": 8080, "hostPort": 0, "name": "http"}, {"containerPort": 9090, "hostPort": 0}]},
        "healthChecks": [{"protocol": "HTTP", "path": "/health", "portIndex": 0, "intervalSeconds": 1}]});
    cluster.create_app(&app)?;
    cluster.wait_for_tasks(1)?;
    let task = cluster.tasks()?.remove(0);
    let ports: Vec<u64> =
        task["ports"].as_array().into_iter().flatten().filter_map(|port| port.as_u64()).collect();
    assert_eq!(ports.len(), 2, "{task}");
    let address: SocketAddr = format!("127.0.0.1:{}", ports[0]).parse()?;
    let mut env = String::new();
    wait_for("the container to answer", || {
        env = http::tcp(address, "GET", "/env", &[])?.body;
        Ok(true)
    })?;
    let variables = [
        format!("PORT0={}", ports[0]),
        format!("PORT1={}", ports[1]),
        format!("PORT_8080={}", ports[0]),
        format!("PORT_9090={}", ports[1]),
        format!("PORT_HTTP={}", ports[0]),
        format!("PORT={}", ports[0]),
        format!("PORTS={},{}", ports[0], ports[1]),
        "MARATHON_APP_ID=/web".to_owned(),
        "HOST=agent-1".to_owned(),
    ];
    for variable in variables {
        assert!(env.lines().any(|line| line == variable), "{variable} is not in\n{env}");
    }
    wait_for("the health check through the host port", || {
        Ok(cluster.app("/web")?["tasksHealthy"] == json!(1))
    })?;
    let addresses = &task["ipAddresses"][0]["ipAddress"];
    assert!(addresses.as_str().is_some_and(|address| address.starts_with("172.")), "{task}");
    cluster.remove_all()
}

/// A fixed port outside the default range must work on `clusterctl dev` without `--fixed-ports`.
#[test]
fn dev_gives_apps_the_ports_that_their_documents_name() -> anyhow::Result<()> {
    let image = TestImage::new("actor", "fixed")?;
    let mut setup = DevSetup::new("auto")?;
    let cluster = setup.start()?;
    let [of_process, of_container] = [free_address()?, free_address()?];
    let actor = programs_dir()?.join("actor").display().to_string();
    let process = |id: &str| {
        json!({"id": id, "cmd": format!("exec {actor} serve"), "cpus": 0.01, "mem": 16,
            "portDefinitions": [{"port": of_process.port()}], "requirePorts": true})
    };
    cluster.create_app(&process("/process"))?;
    cluster.create_app(
        &json!({"id": "/container", "args": ["serve"], "cpus": 0.01, "mem": 16, "env": {"ACTOR_PORT": "80"},
        "taskKillGracePeriodSeconds": 1, "networks": [{"mode": "container/bridge"}],
        "container": {"type": "DOCKER", "docker": {"image": image.0},
            "portMappings": [{"containerPort": 80, "hostPort": of_container.port()}]}}),
    )?;
    cluster.wait_for_tasks(2)?;
    for address in [of_process, of_container] {
        wait_until(&format!("a response from {address}"), || {
            let status = http::tcp(address, "GET", "/", &[])?.status;
            ensure!(status == 200, "{status}");
            Ok(())
        })?;
    }
    // The next app with this port has to wait, and is told which app has it.
    cluster.create_app(&process("/second"))?;
    let reason = format!("port {} is taken by a task of /process", of_process.port());
    wait_for("the port to be named", || {
        Ok(cluster.get("/v2/queue?extensions=true")?.to_string().contains(&reason))
    })?;
    cluster.remove_all()
}

/// Starts an agent that is given no ports.
pub fn agent_without_ports(cluster: &ProcessCluster, name: &str) -> anyhow::Result<Daemon> {
    let mut command = cluster.clusterctl(&[])?;
    let ip = Ipv4Addr::LOCALHOST.into();
    add_agent_args(&mut command, "process", &cluster.path(name), ip, &[cluster.at.rpc]);
    command.args(["--hostname", name, "--no-resolver"]);
    Daemon::start(&mut command, &cluster.path(&format!("{name}.log")))
}

/// Waits until an agent has registered this many times, and checks at which port its range begins.
fn check_ports(cluster: &ProcessCluster, name: &str, registrations: usize, first: u16) -> anyhow::Result<()> {
    wait_for(&format!("{name} to register"), || {
        Ok(cluster.log(name).matches("registered with the leader").count() >= registrations)
    })?;
    wait_until(&format!("the ports of {name}"), || {
        let agents = cluster.get("/v2/agents")?;
        let mut listed = agents["agents"].as_array().into_iter().flatten();
        let found = listed.any(|agent| agent["hostname"] == name && agent["ports"][0]["begin"] == first);
        ensure!(found, "{agents}");
        Ok(())
    })
}

/// The test has a network of its own, since ports belong to one.
#[test]
fn agents_without_given_ports_use_separate_ones_and_running_tasks_keep_theirs() -> anyhow::Result<()> {
    in_namespace(|_| {
        run_command(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let cluster = ProcessCluster::new()?;
        let _master = cluster.master()?;
        let first = agent_without_ports(&cluster, "agent-1")?;
        check_ports(&cluster, "agent-1", 1, 31_000)?;
        let second = agent_without_ports(&cluster, "agent-2")?;
        check_ports(&cluster, "agent-2", 1, 30_000)?;
        assert!(cluster.log("agent-2").contains("30000-30999"), "{}", cluster.log("agent-2"));
        let app = |id: &str, cmd: &str| {
            json!({"id": id, "cmd": cmd, "cpus": 0.01, "mem": 16, "portDefinitions": [{"port": 0}],
                "constraints": [["hostname", "IS", "agent-1"]]})
        };
        cluster.create_app(&app("/web", "exec sleep 1000000"))?;
        let tasks = cluster.wait_for_tasks(1)?;
        let ports = cluster.tasks()?[0]["ports"].clone();

        // A new agent takes the range of one that is away. The other one keeps its range over a restart.
        drop((first, second));
        let _third = agent_without_ports(&cluster, "agent-3")?;
        check_ports(&cluster, "agent-3", 1, 31_000)?;
        let _second = agent_without_ports(&cluster, "agent-2")?;
        check_ports(&cluster, "agent-2", 2, 30_000)?;
        let _first = agent_without_ports(&cluster, "agent-1")?;
        check_ports(&cluster, "agent-1", 2, 29_000)?;
        assert_eq!(cluster.wait_for_tasks(1)?, tasks);
        assert_eq!(cluster.tasks()?[0]["ports"], ports);

        // Nothing listens on that port, which the agent does not offer any more. A new command gets its own port only.
        let actor = programs_dir()?.join("actor").display().to_string();
        let port = |ports: &Value| ports[0].as_u64().and_then(|port| u16::try_from(port).ok());
        let of_web = port(&ports).context("no port")?;
        let cmd = format!("ACTOR_PORT={of_web} {actor} serve; exec {actor} serve");
        cluster.create_app(&app("/other", &cmd))?;
        wait_until("the other app on its own port", || {
            ensure!(TcpStream::connect(("127.0.0.1", of_web)).is_err(), "it listens on the port of /web");
            let own = port(&cluster.get("/v2/apps/other/tasks")?["tasks"][0]["ports"]).context("no task")?;
            TcpStream::connect(("127.0.0.1", own))?;
            Ok(())
        })?;
        cluster.remove_all()
    })
}
