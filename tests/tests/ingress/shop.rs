//! An app with a route, and agents with an ingress that serve it.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, ensure};
use faults::namespace::APP_GROUP;
use faults::network::{BridgeNetwork, NetworkNode};
use harness::cargo::check_exit;
use harness::{
    Daemon, ProcessCluster, RestClient, TASK_PORTS, add_agent_args, free_address, programs_dir, wait_for,
    wait_until,
};
use serde_json::{Value, json};

/// The host of the app. Clients are given its address, and never look it up.
pub const HOST: &str = "shop.example.com";

/// Returns an app whose tasks answer `text`, and die at once of SIGTERM. Nothing but the drain delays that signal.
pub fn shop(text: &str, instances: u32) -> anyhow::Result<Value> {
    let cmd = format!("exec {} answer {text}", programs_dir()?.join("actor").display());
    Ok(json!({"cmd": cmd, "cpus": 1, "mem": 64, "instances": instances,
        "portDefinitions": [{"port": 0}], "routes": [{"host": HOST}],
        "healthChecks": [{"protocol": "MESOS_HTTP", "path": "/", "delaySeconds": 0, "intervalSeconds": 2,
            "timeoutSeconds": 1, "maxConsecutiveFailures": 60}],
        "taskKillDelaySeconds": 0, "upgradeStrategy": {"minHealthySeconds": 0}}))
}

/// Creates or changes the app, and waits until its deployment has ended.
pub fn deploy(master: &impl RestClient, app: &Value) -> anyhow::Result<()> {
    let path = format!("/v2/apps/{APP_GROUP}/shop");
    wait_until("the change of the app", || master.request_ok("PUT", &path, app))?;
    wait_for("the deployment to end", || Ok(master.get("/v2/deployments")? == json!([])))
}

/// Returns what the API says about the route of a host.
pub fn route_of(master: &impl RestClient, host: &str) -> anyhow::Result<Value> {
    let list = master.get("/v1/routes")?;
    let is_of_host = |route: &&Value| route["url"].as_str().is_some_and(|url| url.contains(host));
    let route = list["routes"].as_array().into_iter().flatten().find(is_of_host);
    route.cloned().with_context(|| list.to_string())
}

/// Waits until there is a local CA, and returns its certificate.
pub fn local_ca(master: &impl RestClient) -> anyhow::Result<String> {
    wait_until("the local CA", || {
        Ok(master.get("/v1/routes/ca")?["certificate"].as_str().context("no certificate")?.to_owned())
    })
}

/// Runs curl, and returns its output. Whatever host the URL names, it connects to `server`.
pub fn curl(server: SocketAddr, args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new("curl");
    command.args(["-sS", "--fail", "--noproxy", "*", "--max-time", "300"]);
    let output = command.args(["--connect-to", &format!("::{server}")]).args(args).output()?;
    check_exit(output.status, format!("{output:?}"))?;
    Ok(String::from_utf8(output.stdout)?)
}

/// An agent with an ingress, on loopback or on a machine of its own.
pub struct IngressAgent<'a> {
    cluster: &'a ProcessCluster,
    machine: Option<(&'a BridgeNetwork, NetworkNode)>,
    /// Its host name, and the name of its data directory.
    pub name: &'a str,
    /// The address for HTTP.
    pub http: SocketAddr,
    /// The address for HTTPS.
    pub https: SocketAddr,
}

impl<'a> IngressAgent<'a> {
    /// Returns the only agent of a cluster on loopback.
    pub fn new(cluster: &'a ProcessCluster) -> anyhow::Result<Self> {
        Ok(Self { cluster, machine: None, name: "agent-1", http: free_address()?, https: free_address()? })
    }

    /// Returns the agent of a machine.
    pub fn on(cluster: &'a ProcessCluster, network: &'a BridgeNetwork, node: NetworkNode) -> Self {
        let [http, https] = [80, 443].map(|port| SocketAddr::new(node.ip(), port));
        Self { cluster, machine: Some((network, node)), name: network.name(node), http, https }
    }

    /// Starts the agent with further arguments.
    pub fn start(&self, more: &[&str]) -> anyhow::Result<Daemon> {
        let (cluster, program) = (self.cluster, programs_dir()?.join("clusterctl"));
        let mut command = match self.machine {
            Some((network, node)) => network.command(node, &program),
            None => Command::new(program),
        };
        add_agent_args(&mut command, "process", &cluster.path(self.name), self.http.ip(), &[cluster.at.rpc]);
        command.arg(format!("--ports={}-{}", cluster.first_port, cluster.first_port + TASK_PORTS - 1));
        command.args([format!("--ingress-http={}", self.http), format!("--ingress-https={}", self.https)]);
        command.args(["--no-resolver", "--cpus=16", "--hostname", self.name]).args(more);
        Daemon::start(&mut command, &cluster.path(&format!("{}.log", self.name)))
    }

    /// Returns the id of the ingress process.
    pub fn ingress_pid(&self) -> anyhow::Result<u32> {
        let client = agent::ingress_supervisor::client(&self.cluster.path(self.name));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(client.status())?.pid)
    }

    /// Returns the answer of the app over HTTPS, whatever its certificate is.
    pub fn ask(&self) -> anyhow::Result<String> {
        curl(self.https, &["--insecure", &format!("https://{HOST}/")])
    }

    /// Waits until the app answers `text`.
    pub fn wait_for_answer(&self, text: &str) -> anyhow::Result<()> {
        wait_until("the ingress to serve the app", || {
            let answer = self.ask()?;
            ensure!(answer == text, "{answer}");
            Ok(())
        })
    }
}
