//! Tools that were written for Marathon and Mesos-DNS reach the tasks of a machine whose name is in no DNS, with the options that
//! `clusterctl init` gives its agent.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use devtools::clients::marathon_clients;
use harness::cargo::{output_of, root};
use harness::{
    Daemon, ProcessCluster, RestClient, free_address, http, packages, programs_dir, prometheus, wait_for,
};
use serde_json::json;

use crate::ingress::front_proxy::haproxy;

const MACHINE: &str = "rented-1";

/// A cluster whose app `/web` has two tasks.
struct RentedCluster {
    _programs: [Daemon; 2],
    cluster: ProcessCluster,
}

impl RentedCluster {
    fn start() -> anyhow::Result<Self> {
        let cluster = ProcessCluster::new()?;
        let options = ["--no-resolver", "--hostname", MACHINE, "--advertise-ip"];
        let programs = [cluster.master()?, cluster.agent_with("agent-1", "process", &options)?];
        let actor = programs_dir()?.join("actor");
        cluster.create_app(&json!({
            "id": "/web", "cmd": format!("exec {} answer \"up_on_port $PORT\n\"", actor.display()), "cpus": 0.01, "mem": 16,
            "instances": 2, "taskKillGracePeriodSeconds": 0, "labels": {"traefik.http.routers.web.rule": "PathPrefix(`/`)"},
            // Both its name and the `host` of its tasks select the machine.
            "constraints": [["hostname", "IS", MACHINE], ["hostname", "CLUSTER", "127.0.0.1"], ["hostname", "LIKE", "127.*"]],
        }))?;
        cluster.wait_until_running("/web", 2)?;
        Ok(Self { _programs: programs, cluster })
    }

    /// Starts a balancer, and waits until both tasks have answered at its address.
    fn balances(&self, balancer: &mut Command, address: SocketAddr) -> anyhow::Result<()> {
        let mut balancer = Daemon::start(balancer, &self.cluster.path("balancer.log"))?;
        let mut answers = BTreeSet::new();
        balancer.wait_until("answers of both tasks", || {
            let answer = http::tcp(address, "GET", "/", &[])?;
            ensure!(answer.status == 200, "status {}", answer.status);
            answers.insert(answer.body);
            ensure!(answers.len() == 2, "{answers:?}");
            Ok(())
        })
    }
}

#[test]
fn prometheus_scrapes_the_tasks_that_it_has_found() -> anyhow::Result<()> {
    let RentedCluster { cluster, .. } = &RentedCluster::start()?;
    let servers = json!({"servers": [format!("http://{}", cluster.http())], "refresh_interval": "1s"});
    let job = json!({"job_name": "apps", "scrape_interval": "1s", "marathon_sd_configs": [servers]});
    let (mut daemon, address) = prometheus::start(cluster.dir.path(), &json!({"scrape_configs": [job]}))?;
    daemon.wait_until("a sample of each task", || {
        let found = address.get("/api/v1/query?query=count(up_on_port)")?;
        ensure!(found["data"]["result"][0]["value"][1] == "2", "{found}");
        Ok(())
    })
}

#[test]
fn haproxy_balances_over_the_srv_records() -> anyhow::Result<()> {
    let (mut command, rented, address) = (Command::new(haproxy()?), RentedCluster::start()?, free_address()?);
    let config = format!(
        "global\n maxconn 50\ndefaults\n mode http\n timeout connect 5s\n timeout client 5s\n timeout server 5s\n\
         resolvers gantry\n nameserver master {}\n accepted_payload_size 8192\n\
         listen web\n bind {address}\n balance roundrobin\n \
         server-template web 4 _web._tcp.marathon.mesos resolvers gantry resolve-opts allow-dup-ip init-addr none\n",
        rented.cluster.at.dns
    );
    fs::write(rented.cluster.path("haproxy.cfg"), config)?;
    rented.balances(command.args(["-db", "-f"]).arg(rented.cluster.path("haproxy.cfg")), address)
}

#[test]
fn traefik_2_balances_with_its_marathon_provider() -> anyhow::Result<()> {
    let mut command = Command::new(packages::from_conda("traefik=2")?);
    let (rented, address) = (RentedCluster::start()?, free_address()?);
    command.args(["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]);
    command.arg(format!("--entryPoints.web.address={address}"));
    command.arg(format!("--providers.marathon.endpoint=http://{}", rented.cluster.http()));
    rented.balances(&mut command, address)
}

#[test]
fn marathon_python_and_the_dcos_cli_list_addresses_that_answer() -> anyhow::Result<()> {
    let [marathon, dcos] = marathon_clients::interpreters()?;
    let RentedCluster { cluster, .. } = &RentedCluster::start()?;
    for (interpreter, client) in [(marathon, "marathon"), (dcos, "dcos")] {
        let mut command = Command::new(interpreter);
        command
            .arg(root().join("tests/clients/task_addresses.py"))
            .args([client, &format!("http://{}", cluster.http())]);
        let printed =
            output_of(command.env("PYTHONDONTWRITEBYTECODE", "1").env("DCOS_DIR", cluster.path("dcos")))?;
        assert_eq!(printed.matches("up_on_port").count(), 2, "{client}: {printed}");
    }
    Ok(())
}

#[test]
fn traefik_2_and_marathon_python_lose_no_request_in_ten_updates() -> anyhow::Result<()> {
    let [interpreter, _] = marathon_clients::interpreters()?;
    let mut traefik = Command::new(packages::from_conda("traefik=2")?);
    let (RentedCluster { cluster, .. }, address) = (&RentedCluster::start()?, free_address()?);
    let update = |number: u32| {
        let cmd = format!("exec {} answer release-{number}", programs_dir()?.join("actor").display());
        let checks =
            json!([{"path": "/", "intervalSeconds": 1, "timeoutSeconds": 5, "maxConsecutiveFailures": 60}]);
        cluster.request_ok(
            "PUT",
            "/v2/apps/web",
            &json!({"cmd": cmd, "instances": 3, "healthChecks": checks}),
        )?;
        wait_for("the update", || Ok(cluster.get("/v2/deployments")? == json!([])))
    };
    update(0)?;

    let master = format!("http://{}", cluster.http());
    traefik.args(["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]);
    traefik.args([
        format!("--entryPoints.web.address={address}"),
        format!("--providers.marathon.endpoint={master}"),
    ]);
    let mut traefik = Daemon::start(&mut traefik, &cluster.path("traefik.log"))?;
    let visit = || http::tcp(address, "GET", "/", &[])?.success().map(drop);
    traefik.wait_until("its route", visit)?;
    let failures = std::thread::scope(|scope| {
        let updating = scope.spawn(|| (1..=10).try_for_each(update));
        let mut failures = Vec::new();
        while !updating.is_finished() {
            failures.extend(visit().err());
            std::thread::sleep(Duration::from_millis(20));
        }
        updating.join().expect("it does not panic").map(|()| failures)
    })?;
    ensure!(
        failures.is_empty(),
        "{} requests through Traefik failed: {:?}",
        failures.len(),
        failures.first()
    );

    // Alone, so that it does not profit from Traefik's event stream.
    traefik.stop()?;
    let mut python = Command::new(interpreter);
    python.arg(root().join("tests/clients/follow_tasks.py")).arg(master).env("PYTHONDONTWRITEBYTECODE", "1");
    let _python = Daemon::start(&mut python, &cluster.path("python.log"))?;
    let has_seen = |release: &str| wait_for(release, || Ok(cluster.log("python").contains(release)));
    has_seen("release-10")?;
    (11..=20).try_for_each(update)?;
    has_seen("release-20")?;
    let answers = cluster.log("python");
    assert_eq!(answers.lines().find(|line| line.starts_with("failed")), None);
    Ok(())
}
