//! Options of the daemons: `dev`, `master` and `agent`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, ValueEnum};
use commands::args::{duration, duration_text, mebibytes};
use master::context::options::ClusterLabel;
use planner::control;
use planner::placement::PlacementPolicy;

use super::names::{ForwardArgs, MesosDnsArgs, SearchArgs, ZoneArgs};
use super::tls::TlsArgs;

/// The runtimes that an agent offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RuntimeArg {
    /// Docker if an engine responds, and processes.
    Auto,
    /// Docker only.
    Docker,
    /// Processes only, for apps without an image.
    Process,
    /// Simulated tasks: nothing is started.
    Hollow,
}

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Keep the cluster in this directory, so that the next start continues with it; its tasks keep running
    /// when this process exits. Without it the tasks end on exit, and the cluster is kept only if they have written
    /// to volumes.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Stop every task of the cluster in --data-dir, or of the one that the next start would continue with, delete its
    /// data, and exit. The cluster must not be running.
    #[arg(long)]
    pub remove: bool,
    /// Address of the REST API.
    #[arg(long, default_value = "127.0.0.1:8080", value_name = "IP:PORT")]
    pub http: SocketAddr,
    /// Address of the DNS server.
    #[arg(long, default_value = "127.0.0.1:8053", value_name = "IP:PORT")]
    pub dns: SocketAddr,
    /// How tasks are run.
    #[arg(long, value_enum, default_value_t = RuntimeArg::Auto)]
    pub runtime: RuntimeArg,
    /// Number of masters: 1, 3 or 5. The first one listens on --http and --dns, the others on free ports.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = master_count)]
    pub masters: u8,
    /// Number of agents, each with its own loopback address (127.0.0.1, 127.0.0.2, ...).
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub agents: u8,
    /// Ranges of the host ports for tasks; each agent gets a part.
    #[arg(long, default_value = "31000-32000", value_name = "FROM-TO[,FROM-TO]")]
    pub ports: String,
    /// Further host ports, for apps that ask for them by number, such as 80,443; the first agent provides them. By default all
    /// ports outside --ports.
    #[arg(long, value_name = "FROM-TO[,FROM-TO]")]
    pub fixed_ports: Option<String>,
    /// Address of the DNS resolver for tasks, port 53; a free loopback address by default. For containers it also
    /// listens on Docker's bridge.
    #[arg(long, value_name = "IP")]
    pub resolver_ip: Option<IpAddr>,
    /// Address at which apps are served in plain HTTP, each also as APP.localhost. [default: 127.0.0.1:7080, or a free port]
    #[arg(long, value_name = "IP:PORT")]
    pub ingress_http: Option<SocketAddr>,
    /// Address at which apps are served over HTTPS. [default: 127.0.0.1:7443, or a free port]
    #[arg(long, value_name = "IP:PORT")]
    pub ingress_https: Option<SocketAddr>,
    /// Also write the record of each request to agent-1/ingress/access.log in the data directory, as JSON.
    #[arg(long)]
    pub ingress_access_log: bool,
    #[command(flatten)]
    pub publish: PublishArgs,
    #[command(flatten)]
    pub sandboxes: SandboxArgs,
    #[command(flatten)]
    pub agent_limits: AgentLimitArgs,
    #[command(flatten)]
    pub names: ZoneArgs,
    #[command(flatten)]
    pub mesos_dns: MesosDnsArgs,
    #[command(flatten)]
    pub forwarding: ForwardArgs,
    #[command(flatten)]
    pub search: SearchArgs,
    #[command(flatten)]
    pub rest: RestArgs,
    #[command(flatten)]
    pub documents: DocumentArgs,
    /// Use TLS, as clusters on several machines do. The other subcommands then need the Unix socket of the first master.
    #[arg(long)]
    pub tls: bool,
    /// Allow addresses other than loopback although nothing is encrypted or authenticated.
    #[arg(long)]
    pub insecure: bool,
}

/// Parses the number of masters. Even numbers are refused: they tolerate no more failures than one master
/// less.
fn master_count(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("1, 3 or 5".to_owned()),
    }
}

/// Where the ports of containers can be reached.
#[derive(Clone, Debug, Args)]
pub struct PublishArgs {
    /// IP addresses of this machine on which containers publish their ports, 0.0.0.0 for all; the agent's own
    /// address by default. Other containers always reach these ports by the machine's address on Docker's bridge.
    #[arg(long = "publish-ip", value_delimiter = ',', value_name = "IP")]
    pub ips: Vec<IpAddr>,
}

/// How long the files of ended tasks are kept.
#[derive(Clone, Debug, Args)]
pub struct SandboxArgs {
    /// Fraction of the disk to keep free, 0 to 1. Below that, the sandboxes of finished tasks are deleted early, oldest first.
    #[arg(long, default_value_t = 0.1, value_parser = share, value_name = "SHARE")]
    pub gc_disk_headroom: f64,
    /// How long the output of tasks stays in the log archive.
    #[arg(long, default_value = "7d", value_parser = duration, value_name = "TIME")]
    pub log_retention: Duration,
    /// Disk space for the log archive. When it is full, the app that takes the most loses its oldest lines.
    #[arg(long, default_value = "2G", value_parser = mebibytes::<u32>, value_name = "SIZE")]
    pub log_archive_size: u32,
}

/// Limits of one agent.
#[derive(Clone, Debug, Args)]
pub struct AgentLimitArgs {
    /// Maximum number of tasks placed on one agent. A lower value stops no running task; simulated agents have
    /// no limit.
    #[arg(long, default_value_t = planner::limits::AGENT_TASKS_MAX, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_tasks_per_agent: u32,
}

/// Options of the REST API.
#[derive(Clone, Debug, Args)]
pub struct RestArgs {
    /// Additional host name of this master's REST API, without a port; may be repeated. IP addresses,
    /// localhost, this machine's name, the masters' addresses and their DNS names (leader.mesos) are always
    /// allowed. Requests for other names are rejected with 421, since a web page could send them (DNS
    /// rebinding); `*` allows all.
    #[arg(long = "allowed-host", value_name = "NAME", value_parser = host_name)]
    pub allowed_hosts: Vec<String>,
    /// Name of the cluster on the pages of the web UI, with a colour: grey, red, orange, green, blue or purple.
    #[arg(long = "ui-label", value_name = "TEXT[:COLOUR]")]
    pub label: Option<ClusterLabel>,
}

/// Parses a host name without a scheme, a port or a path, or `*`.
fn host_name(text: &str) -> Result<String, String> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    match text {
        "*" => Ok(text.to_owned()),
        _ if !text.is_empty() && text.chars().all(is_name) => Ok(text.to_owned()),
        _ => Err("a name alone, such as gantry.example.com, or *".to_owned()),
    }
}

/// Options that decide which app definitions are accepted.
#[derive(Clone, Debug, Args)]
pub struct DocumentArgs {
    /// Optional features that app definitions may use: vips, task_killing, external_volumes, secrets,
    /// gpu_resources.
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub enable_features: Vec<String>,
    /// Role of apps directly under /. With this option apps that have persistent volumes need another role than *, as in
    /// Marathon. [default: *]
    #[arg(long, value_name = "ROLE")]
    pub mesos_role: Option<String>,
    /// Network for containers whose definition does not specify one.
    #[arg(long, value_name = "NAME")]
    pub default_network_name: Option<String>,
}

/// Defaults of a master, as its help shows them.
static AGENT_TIMEOUT: LazyLock<String> = LazyLock::new(|| duration_text(control::AGENT_TIMEOUT_MILLIS));
static LAUNCH_TIMEOUT: LazyLock<String> = LazyLock::new(|| duration_text(control::LAUNCH_TIMEOUT_MILLIS));

#[derive(Debug, Args)]
pub struct MasterArgs {
    /// Name of this master; the data directory belongs to this name.
    #[arg(long)]
    pub name: String,
    /// Directory of the replicated log.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Address of the REST API.
    #[arg(long, default_value = "127.0.0.1:8080", value_name = "IP:PORT")]
    pub http: SocketAddr,
    /// Address for connections from agents and other masters.
    #[arg(long, default_value = "127.0.0.1:5050", value_name = "IP:PORT")]
    pub rpc: SocketAddr,
    /// Address of the DNS server.
    #[arg(long, default_value = "127.0.0.1:8053", value_name = "IP:PORT")]
    pub dns: SocketAddr,
    /// Start a new cluster if the data directory is empty. For the first master only.
    #[arg(long, conflicts_with = "join")]
    pub bootstrap: bool,
    /// Join the cluster of these masters (their --rpc addresses) if the data directory is empty. The master
    /// becomes a voter when it has caught up, and replaces a dead master of the same name.
    #[arg(long, value_delimiter = ',', value_name = "IP:PORT")]
    pub join: Vec<SocketAddr>,
    /// IP address that this master announces to clients, agents and other masters, when it listens on
    /// 0.0.0.0.
    #[arg(long, value_name = "IP")]
    pub advertise: Option<IpAddr>,
    /// MiB per second that the leader relays in all between agents that cannot connect to each other; 0 for no limit.
    #[arg(long, default_value_t = master::context::options::RELAY_LIMIT, value_parser = mebibytes::<u32>, value_name = "MiB")]
    pub relay_limit: u32,
    /// Keep the cluster at this feature level, for `clusterctl upgrade`.
    #[arg(long, hide = true, value_parser = held_level)]
    pub hold_level: Option<u8>,
    /// How long an agent may be disconnected before its tasks are marked unreachable. The session of an unresponsive machine
    /// times out after 10 s.
    #[arg(long, default_value = AGENT_TIMEOUT.as_str(), value_parser = duration, value_name = "TIME")]
    pub agent_timeout: Duration,
    /// Time within which a placed task must run, including the pull of its image; after that time the task is replaced.
    #[arg(long, default_value = LAUNCH_TIMEOUT.as_str(), value_parser = duration, value_name = "TIME")]
    pub task_launch_timeout: Duration,
    /// How to choose among the agents that can take a task: `spread` (the least used), `pack` (the fullest)
    /// or `first` (in order of their ids). GPUs are packed with the first two.
    #[arg(long, default_value = "spread", value_name = "POLICY")]
    pub placement: PlacementPolicy,
    #[command(flatten)]
    pub agent_limits: AgentLimitArgs,
    #[command(flatten)]
    pub names: ZoneArgs,
    #[command(flatten)]
    pub mesos_dns: MesosDnsArgs,
    #[command(flatten)]
    pub forwarding: ForwardArgs,
    #[command(flatten)]
    pub rest: RestArgs,
    #[command(flatten)]
    pub documents: DocumentArgs,
    #[command(flatten)]
    pub identity: TlsArgs,
    /// Unix socket at which this user and root reach the REST API on this machine, without a certificate; `rest.sock` in
    /// the data directory by default, if the master uses TLS.
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// Allow addresses other than loopback although nothing is encrypted or authenticated.
    #[arg(long)]
    pub insecure: bool,
}

#[derive(Debug, Args)]
pub struct AgentArgs {
    /// The --rpc addresses of the masters. Host names are resolved when the agent starts; later it knows the
    /// addresses of all masters from the leader.
    #[arg(long, required = true, value_delimiter = ',', value_parser = host_and_port, value_name = "HOST:PORT")]
    pub masters: Vec<String>,
    /// Directory of the agent's identity, the sandboxes and the checkpoints of its tasks.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// IP address at which the tasks of this agent are reached.
    #[arg(long, value_name = "IP")]
    pub ip: IpAddr,
    /// Address at which visitors reach this machine, as behind NAT. [default: its first public IPv4 and IPv6 address]
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub public_ip: Vec<IpAddr>,
    /// Host name of this agent, shown as the host of its tasks.
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Give --ip as the host of its tasks, because --hostname is in no DNS outside the cluster.
    #[arg(long)]
    pub advertise_ip: bool,
    /// Ranges of the host ports for tasks. Agents on one machine need different ones. By default 31000-32000, or
    /// 30000-30999 and so on if another agent on this machine has these.
    #[arg(long, value_name = "FROM-TO[,FROM-TO]")]
    pub ports: Option<String>,
    /// Further host ports, for apps that ask for them by number, such as 80,443. Allow each on one agent of a
    /// machine only.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FROM-TO[,FROM-TO]")]
    pub fixed_ports: String,
    /// TCP port at which other agents get files, images and volumes from this one. If it is taken, a free one is used.
    #[arg(long, default_value_t = agent::options::TRANSFER_PORT, value_name = "PORT")]
    pub transfer_port: u16,
    /// MiB per second that this agent sends to other agents in all; 0 for no limit.
    #[arg(long, default_value_t = 0, value_parser = mebibytes::<u32>, value_name = "MiB")]
    pub transfer_limit: u32,
    /// `clusterctl upgrade` passes it to masters and agents alike. An agent stores nothing that the last release would misread.
    #[arg(long, hide = true, value_parser = held_level)]
    pub hold_level: Option<u8>,
    /// Remove all tasks, the ingress and the network, and exit, for `clusterctl uninstall`.
    #[arg(long, hide = true)]
    pub remove_tasks: bool,
    /// CPU cores for tasks; all cores of the machine by default.
    #[arg(long)]
    pub cpus: Option<f64>,
    /// Memory for tasks, in MiB or with a unit such as 8G; all memory of the machine by default.
    #[arg(long, value_parser = mebibytes::<u64>, value_name = "MiB")]
    pub mem: Option<u64>,
    /// Disk for tasks, in MiB or with a unit; the size of the disk with the data directory by default.
    #[arg(long, value_parser = mebibytes::<u64>, value_name = "MiB")]
    pub disk: Option<u64>,
    /// NVIDIA GPUs for tasks; all GPUs of the machine by default. Of the agents on one machine, only one can have
    /// them: start the others with 0.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=spec::limits::AGENT_DEVICES_MAX as i64))]
    pub gpus: Option<u32>,
    /// Other devices for tasks, each with a name that apps ask for and its device node, such as
    /// fpga=/dev/fpga0,fpga=/dev/fpga1.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME=/dev/PATH,...")]
    pub devices: String,
    /// Attributes for placement constraints, for example rack:r1;zone:z1.
    #[arg(long, default_value = "", value_name = "NAME:VALUE;...")]
    pub attributes: String,
    /// Role of this agent, for example slave_public: only apps that list it in `acceptedResourceRoles` are placed here.
    #[arg(long, default_value = "*", value_name = "ROLE")]
    pub role: String,
    /// How tasks are run.
    #[arg(long, value_enum, default_value_t = RuntimeArg::Auto)]
    pub runtime: RuntimeArg,
    /// Run a load balancer that serves the routes of all apps on ports 80 and 443 of this machine. It keeps running while the
    /// agent restarts.
    #[arg(long, conflicts_with = "count")]
    pub ingress: bool,
    /// Address of the load balancer for plain HTTP; implies --ingress. TCP and UDP routes use the same IP. [default: 0.0.0.0:80]
    #[arg(long, value_name = "IP:PORT", conflicts_with = "count")]
    pub ingress_http: Option<SocketAddr>,
    /// Address of the load balancer for HTTPS; implies --ingress. [default: 0.0.0.0:443]
    #[arg(long, value_name = "IP:PORT", conflicts_with = "count")]
    pub ingress_https: Option<SocketAddr>,
    /// Also write the record of each request to ingress/access.log in the data directory, as JSON; implies --ingress.
    #[arg(long, conflicts_with = "count")]
    pub ingress_access_log: bool,
    #[command(flatten)]
    pub publish: PublishArgs,
    #[command(flatten)]
    pub hollow: HollowArgs,
    #[command(flatten)]
    pub sandboxes: SandboxArgs,
    /// Let the sandbox of a task take more space than the `disk` of its app. Otherwise the task is killed.
    #[arg(long)]
    pub no_disk_limits: bool,
    /// Time between two measurements of CPU and memory use. Logs, disk limits, images and the machine are
    /// checked as often, but at least every 5 s.
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub usage_interval: Duration,
    /// Address of the DNS resolver for tasks, port 53; a free loopback address by default. For containers it also
    /// listens on Docker's bridge.
    #[arg(long, value_name = "IP")]
    pub resolver_ip: Option<IpAddr>,
    /// Do not run a DNS resolver: tasks use the resolvers of the machine.
    #[arg(long, conflicts_with = "resolver_ip")]
    pub no_resolver: bool,
    /// Serve Prometheus metrics of this agent's DNS resolver at http://IP:PORT/metrics.
    #[arg(long, value_name = "IP:PORT", conflicts_with = "count")]
    pub metrics: Option<SocketAddr>,
    #[command(flatten)]
    pub forwarding: ForwardArgs,
    #[command(flatten)]
    pub search: SearchArgs,
    #[command(flatten)]
    pub identity: TlsArgs,
}

/// Checks that a text is a host name or an IP address with a port.
fn host_and_port(text: &str) -> Result<String, String> {
    let parts = text.rsplit_once(':').filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    parts.map(|_| text.to_owned()).ok_or_else(|| "write HOST:PORT, such as 10.0.0.1:5050".to_owned())
}

/// Parses a share, 0 to 1.
fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "write a number from 0 to 1, such as 0.1".to_owned())
}

/// Options of simulated agents.
#[derive(Debug, Args)]
pub struct HollowArgs {
    /// With --runtime hollow: run this many simulated agents in one process, named hollow-0001 and so on, with
    /// consecutive IP addresses from --ip on.
    /// Each needs one open file for its session (`ulimit -n`).
    #[arg(long = "hollow", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub count: Option<u32>,
    /// Maximum start time of a simulated task.
    #[arg(long = "hollow-start-delay", default_value = "0s", value_parser = duration, value_name = "TIME")]
    pub start_delay: Duration,
    /// Fraction of simulated tasks that fail to start, 0 to 1.
    #[arg(long = "hollow-failure-rate", default_value_t = 0.0, value_name = "SHARE")]
    pub failure_rate: f64,
    /// Average run time after which simulated tasks exit, at a constant rate.
    #[arg(long = "hollow-exit-after", value_parser = duration, value_name = "TIME")]
    pub exit_after: Option<Duration>,
    /// Exit code of simulated tasks that exit.
    #[arg(long = "hollow-exit-code", default_value_t = 0, value_name = "CODE")]
    pub exit_code: i32,
    /// Seed of the simulation; other seeds give other runs.
    #[arg(long = "hollow-seed", default_value_t = 0)]
    pub seed: u64,
    /// Number of racks that the simulated agents are spread over, as the attribute `rack`.
    #[arg(long = "hollow-racks", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub racks: Option<u32>,
    /// Have the simulated agents join the cluster network and accept transfers, and the first N also take the routing table.
    #[arg(long = "hollow-ingresses", value_name = "N", requires = "count")]
    pub ingresses: Option<u32>,
}

fn held_level(text: &str) -> Result<u8, String> {
    let level = text.parse().map_err(|_| "it must be a number")?;
    if level < base::releases::OLDEST_LEVEL {
        return Err(base::releases::too_old("the cluster"));
    }
    Ok(level)
}
