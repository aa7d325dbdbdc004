//! Tests of notifications, on clusters with TLS. All receivers are on the loopback interface.

mod channels;
mod mail;
mod outages;
mod receivers;
pub mod stand_in;

use std::net::SocketAddr;

use harness::cargo::check_exit;
use harness::http::{self, HttpResponse};
use harness::{Daemon, MasterAddresses, ProcessCluster, RestClient, add_master_args, wait_for};
use serde_json::{Value, json};

/// Machines named `agent-1` and so on, each with a master and an agent.
struct AlertCluster {
    machines: Vec<[Daemon; 2]>,
    addresses: Vec<MasterAddresses>,
    runtime: &'static str,
    base: ProcessCluster,
}

impl AlertCluster {
    fn start(count: usize, runtime: &'static str) -> anyhow::Result<Self> {
        let base = ProcessCluster::new()?;
        let addresses = vec![base.at, MasterAddresses::free()?, MasterAddresses::free()?];
        let mut cluster = Self { machines: Vec::new(), addresses, runtime, base };
        for index in 0..count {
            let machine = cluster.start_machine(index)?;
            cluster.machines.push(machine);
            // The agents share the ports of this machine.
            cluster.base.use_other_ports()?;
        }
        cluster.wait_for_agents(count)?;
        wait_for("the voters", || {
            Ok(cluster.get("/v2/masters")?.to_string().matches("\"voter\"").count() == count)
        })?;
        Ok(cluster)
    }

    fn start_machine(&self, index: usize) -> anyhow::Result<[Daemon; 2]> {
        let name = format!("agent-{}", index + 1);
        let dir = self.base.path(&format!("m{index}"));
        let mut command = self.base.clusterctl(&[])?;
        add_master_args(&mut command, &name, &dir, &self.addresses[index])
            .args(["--tls", "require", "--socket"]);
        command.arg(dir.with_extension("sock")).env("SSL_CERT_FILE", self.base.path("trusted.pem"));
        match index {
            0 => command.arg("--bootstrap"),
            _ => command.args([
                "--join",
                &self.base.at.rpc.to_string(),
                "--token",
                &self.run("tokens create master")?,
            ]),
        };
        let mut master = Daemon::start(&mut command, &dir.with_extension("log"))?;
        master.wait_until("the master", || self.get("/v1/ca"))?;
        let token = master.wait_until("a token", || self.run("tokens create agent"))?;
        let args = ["--no-resolver", "--gc-disk-headroom", "0", "--token", &token];
        Ok([master, self.base.agent_with(&name, self.runtime, &args)?])
    }

    /// Runs a command as the user of the first master.
    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.run_with(
            line,
            &[("CLUSTERCTL_MASTER", &format!("unix:{}", self.base.path("m0.sock").display()))],
        )
    }

    fn run_with(&self, line: &str, variables: &[(&str, &str)]) -> anyhow::Result<String> {
        let mut command = self.base.clusterctl(&Vec::from_iter(line.split(' ')))?;
        let output =
            command.env("XDG_CONFIG_HOME", self.base.dir.path()).envs(variables.iter().copied()).output()?;
        check_exit(output.status, String::from_utf8_lossy(&output.stderr))?;
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    fn problems(&self) -> anyhow::Result<String> {
        Ok(self.get("/v1/status")?["problems"].to_string())
    }
}

impl RestClient for AlertCluster {
    fn http(&self) -> SocketAddr {
        self.base.at.http
    }

    fn exchange(&self, method: &str, path: &str, body: &[u8]) -> anyhow::Result<HttpResponse> {
        http::unix(&self.base.path("m0.sock"), method, path, "application/json", body)
    }
}

/// Returns an app that runs on the hosts that match a pattern.
fn app(id: &str, image: &str, hosts: &str) -> Value {
    json!({
        "id": id, "cpus": 0.05, "mem": 32, "constraints": [["hostname", "LIKE", hosts]], "networks": [{"mode": "container/bridge"}],
        "container": {"docker": {"image": image}, "portMappings": []},
    })
}
