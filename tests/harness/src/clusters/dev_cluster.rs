//! [`DevCluster`] runs `clusterctl dev`, a cluster in one process, as a child process and stops it cleanly.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::http::{self, HttpResponse};
use crate::{ClaimedPorts, Daemon, RestClient, preferred_address, programs_dir};

/// Number of ports that the agents of a cluster have for their tasks, unless `--ports` is given.
const PORTS_OF_CLUSTER: u16 = 100;

/// A task that is replaced keeps running for as long as clients may have cached its name. This option shortens that time.
pub const SHORT_DNS_TTL: &str = "--dns-ttl=1";

/// The options with which a cluster is started.
#[derive(Clone, Debug, Default)]
pub struct DevOptions {
    /// The runtime of the agents (`--runtime`).
    pub runtime: &'static str,
    /// Preferred port of REST. If it is taken, or 0, a free port is used.
    pub http: u16,
    /// Preferred port of DNS, chosen in the same way.
    pub dns: u16,
    /// The data directory (`--data-dir`); a temporary one if not given.
    pub data_dir: Option<PathBuf>,
    /// Whether the cluster uses TLS and access tokens (`--tls`). Such a cluster needs a data directory.
    pub is_protected: bool,
    /// The filter of its log (`GANTRY_LOG`); by default that of this program, or else `info`.
    pub log_filter: Option<&'static str>,
    /// Further arguments.
    pub more: Vec<String>,
}

impl DevOptions {
    /// Claims ports for the tasks, unless the options name some. Simulated tasks open none.
    fn claim_ports(&self) -> anyhow::Result<Option<ClaimedPorts>> {
        if self.runtime == "hollow" || self.more.iter().any(|option| option.starts_with("--ports")) {
            return Ok(None);
        }
        ClaimedPorts::for_tasks(PORTS_OF_CLUSTER).map(Some)
    }
}

/// A running cluster. It removes its tasks when it is dropped, unless it has a data directory.
pub struct DevCluster {
    /// The process.
    pub daemon: Daemon,
    clusterctl: PathBuf,
    /// Address of the REST API.
    pub http: SocketAddr,
    /// Address of the DNS server.
    pub dns: SocketAddr,
    /// The socket of the first master if the cluster is protected: there its user needs neither TLS nor a token.
    pub socket: Option<PathBuf>,
    _ports: Option<ClaimedPorts>,
    /// Where a cluster without a data directory creates one, which it keeps if its tasks have written data.
    temporary: Option<tempfile::TempDir>,
}

impl DevCluster {
    /// Starts a cluster with the `clusterctl` in `programs` and a log in `scratch`. Returns when its agent is
    /// connected.
    pub fn start(programs: &Path, scratch: &Path, options: &DevOptions) -> anyhow::Result<Self> {
        let clusterctl = programs.join("clusterctl");
        let (http, dns) = (preferred_address(options.http)?, preferred_address(options.dns)?);
        let mut command = Command::new(&clusterctl);
        command.args(["dev", "--runtime", options.runtime]);
        command.args(["--http", &http.to_string(), "--dns", &dns.to_string()]).args(&options.more);
        let ports = options.claim_ports()?;
        command.args(ports.iter().map(|ports| format!("--ports={ports}")));
        let mut temporary = None;
        if let Some(dir) = &options.data_dir {
            command.arg("--data-dir").arg(dir);
        } else {
            let parent = temporary.insert(tempfile::tempdir()?).path();
            std::fs::set_permissions(parent, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
            command.env("TMPDIR", parent);
        }
        let own_filter = std::env::var("GANTRY_LOG").unwrap_or_else(|_| "info".to_owned());
        command.env("GANTRY_LOG", options.log_filter.unwrap_or(&own_filter));
        let mut socket = None;
        if options.is_protected {
            let dir = options.data_dir.as_ref().context("a protected cluster needs a data directory")?;
            socket = Some(dir.join("master/rest.sock"));
            command.arg("--tls");
        }
        // Ctrl-C must reach only this program, which then stops the cluster cleanly.
        let daemon = Daemon::start(command.process_group(0), &scratch.join("clusterctl.log"))?;
        let mut cluster =
            Self { daemon, clusterctl, http, dns, socket: socket.clone(), _ports: ports, temporary };
        cluster.daemon.wait_until("the cluster to come up", || {
            let agents = exchange(http, socket.as_deref(), "GET", "/v2/agents", &[])?.success()?;
            ensure!(agents["agents"][0]["presence"] == "connected", "{agents}");
            Ok(())
        })?;
        Ok(cluster)
    }

    /// Returns a `clusterctl` command with these arguments against this cluster.
    pub fn clusterctl(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.clusterctl);
        let scheme = if self.socket.is_some() { "https" } else { "http" };
        command.args(["--master", &format!("{scheme}://{}", self.http)]).args(args);
        command
    }

    /// Like [`Self::clusterctl`], but needs no login if the cluster is protected.
    pub fn clusterctl_as_owner(&self, args: &[&str]) -> Command {
        let Some(socket) = &self.socket else { return self.clusterctl(args) };
        let mut command = Command::new(&self.clusterctl);
        command.args(["--master", &format!("unix:{}", socket.display())]).args(args);
        command
    }

    /// Kills the cluster without any cleanup, as a power cut would.
    pub fn kill(mut self) {
        let _ = self.daemon.kill();
    }
}

impl RestClient for DevCluster {
    fn http(&self) -> SocketAddr {
        self.http
    }

    fn exchange(&self, method: &str, path: &str, body: &[u8]) -> anyhow::Result<HttpResponse> {
        exchange(self.http, self.socket.as_deref(), method, path, body)
    }
}

/// Sends a request to a master, through its socket if one is given.
fn exchange(
    http: SocketAddr,
    socket: Option<&Path>,
    method: &str,
    path: &str,
    body: &[u8],
) -> anyhow::Result<HttpResponse> {
    match socket {
        Some(socket) => http::unix(socket, method, path, "application/json", body),
        None => Ok(http::tcp(http, method, path, body)?),
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if let Err(error) = self.daemon.stop() {
            eprintln!("cannot stop a test cluster: {error:#}");
        }
        let (Some(parent), Some(programs)) = (&self.temporary, self.clusterctl.parent()) else { return };
        for kept in std::fs::read_dir(parent.path()).into_iter().flatten().flatten() {
            if let Err(error) = remove_dev_cluster(programs, &kept.path()) {
                eprintln!("cannot remove a test cluster, its tasks may still run: {error:#}");
            }
        }
    }
}

/// A directory in which a cluster keeps its data, so that it can be killed and started again. Declare the setup before the
/// cluster: it is then dropped after the cluster, and removes the tasks that the cluster left.
pub struct DevSetup {
    /// The directory, which is removed when dropped.
    pub dir: tempfile::TempDir,
    /// How the cluster is started.
    pub options: DevOptions,
    /// Tasks keep these while the cluster is down.
    ports: Option<ClaimedPorts>,
}

impl DevSetup {
    /// Returns a setup for tasks of this runtime.
    pub fn new(runtime: &'static str) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("gantry-test-").tempdir()?;
        let data_dir = Some(dir.path().join("data"));
        Ok(Self { dir, options: DevOptions { runtime, data_dir, ..DevOptions::default() }, ports: None })
    }

    /// Starts the cluster on the ports that it had before, with [`SHORT_DNS_TTL`] unless the options have another one.
    pub fn start(&mut self) -> anyhow::Result<DevCluster> {
        if self.ports.is_none() {
            self.ports = self.options.claim_ports()?;
        }
        let mut options = self.options.clone();
        options.more.extend(self.ports.iter().map(|ports| format!("--ports={ports}")));
        if !options.more.iter().any(|option| option.starts_with("--dns-ttl")) {
            options.more.push(SHORT_DNS_TTL.to_owned());
        }

        let cluster = DevCluster::start(&programs_dir()?, self.dir.path(), &options)?;
        (self.options.http, self.options.dns) = (cluster.http.port(), cluster.dns.port());
        Ok(cluster)
    }
}

impl Drop for DevSetup {
    fn drop(&mut self) {
        let Some(data) = &self.options.data_dir else { return };
        if let Err(error) = programs_dir().and_then(|programs| remove_dev_cluster(&programs, data)) {
            eprintln!("cannot remove a test cluster, its tasks may still run: {error:#}");
        }
    }
}

/// Removes all tasks of the cluster with the data directory `dir`, also if the cluster was killed, and the
/// directory.
pub fn remove_dev_cluster(programs: &Path, dir: &Path) -> anyhow::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    let mut command = Command::new(programs.join("clusterctl"));
    command.args(["dev", "--remove", "--data-dir"]).arg(dir).env("GANTRY_LOG", "error").process_group(0);
    let status = command.stdout(Stdio::null()).status()?;
    ensure!(
        status.success(),
        "cannot remove the cluster in {}: clusterctl ended with {status}",
        dir.display()
    );
    Ok(())
}
