//! The options of an agent, and parsers for the text forms of some of them. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dns::ForwardSettings;
use identity::{JoinToken, TlsMode};
use ingress::IngressOptions;
use spec::app::devices::{Device, check_devices, is_node};
pub use spec::wire::TRANSFER_PORT;
use spec::wire::check_attributes;
use system::disk_space::DISK_HEADROOM;

/// Host ports that placement may use by default, the same range as in Mesos.
pub const DEFAULT_PORTS: (u16, u16) = (31_000, 32_000);

/// The options of an agent.
#[derive(Clone, Debug)]
pub struct AgentOptions {
    /// Addresses of the masters, tried in turn until the leader is found.
    pub masters: Vec<SocketAddr>,
    /// Whether connections to masters use TLS. By default they do if the agent has a certificate or a token.
    pub tls: Option<TlsMode>,
    /// With which an agent without a certificate gets one.
    pub join_token: Option<JoinToken>,
    /// Directory for the agent's identity, its checkpoints and the sandboxes. Each agent needs its own.
    pub data_dir: PathBuf,
    /// The address at which the agent's tasks are reached.
    pub ip: IpAddr,
    /// The addresses at which visitors reach the machine; by default its public ones.
    pub public_ips: Vec<IpAddr>,
    /// The name of the machine; by default the address.
    pub hostname: Option<String>,
    /// Whether `HOST` of its tasks is the address instead of the name.
    pub advertises_ip: bool,
    /// Host ports that placement may use, as inclusive ranges; by default a range that no other agent on the machine
    /// uses.
    pub ports: Option<Vec<(u16, u16)>>,
    /// Further ports that tasks get if their app asks for them by number. Of the agents on one machine, only one
    /// can provide a port.
    pub fixed_ports: Vec<(u16, u16)>,
    /// Addresses on which containers publish their ports; `ip` if there are none, or the machine's own address if it
    /// does not have that one. The host's address on Docker's bridge comes in addition.
    pub publish_ips: Vec<IpAddr>,
    /// Capacity that is set instead of measured.
    pub capacity: CapacityOptions,
    /// Devices that tasks can get besides the NVIDIA GPUs of the machine.
    pub devices: Vec<Device>,
    /// Attributes that placement constraints refer to.
    pub attributes: BTreeMap<String, String>,
    /// The role that the agent's resources are reserved for; empty if they are for all apps.
    pub role: String,
    /// The runtimes that the agent uses.
    pub runtime: RuntimeChoice,
    /// The DNS server that tasks use.
    pub resolver: ResolverChoice,
    /// Whether a process of its own acts for the tasks while the agent does not run.
    pub standby_process: bool,
    /// The TCP port for transfers to other agents. A free one is used if it is 0 or taken.
    pub transfer_port: u16,
    /// MiB per second that are sent to other agents; 0 for no limit.
    pub transfer_limit: u32,
    /// Which servers answer names outside of the cluster for that server, and for which clients.
    pub forwarding: ForwardSettings,
    /// Domains in which tasks look up short names.
    pub search_domains: Vec<String>,
    /// Whether the agent runs an ingress.
    pub ingress: IngressChoice,
    /// The agent's part in the cluster network, if it takes any.
    pub network: Option<NetworkChoice>,
    /// The address at which the agent shows its metrics, if it does.
    pub metrics: Option<SocketAddr>,
    /// Docker's socket; `None` for `DOCKER_HOST` or the default path.
    pub docker_socket: Option<PathBuf>,
    /// The command that starts the shim of a process task; by default a subcommand of this program.
    pub shim: ShimCommand,
    /// How simulated tasks behave.
    pub hollow: HollowOptions,
    /// Share of the disk, 0 to 1, that has to stay free. While less is free, sandboxes of ended tasks are
    /// deleted before their time (Mesos' `--gc_disk_headroom`).
    pub gc_disk_headroom: f64,
    /// How long the output of tasks stays in the archive.
    pub log_retention: Duration,
    /// The most that the archive takes on disk.
    pub log_archive_bytes: u64,
    /// Whether a task is killed when its sandbox takes more space than the `disk` of its app.
    pub disk_limits: bool,
    /// Time between two measurements of CPU and memory use. Logs, disk limits, images and the machine are
    /// checked as often, but at least every 5 s.
    pub usage_interval: Duration,
    /// Prefix of the port variables (Marathon's `--env_vars_prefix`).
    pub env_vars_prefix: String,
    /// Whether all tasks are killed when the agent stops; otherwise they keep running.
    pub kill_tasks_on_exit: bool,
}

impl AgentOptions {
    /// The default options for an agent at `ip`.
    pub fn new(masters: Vec<SocketAddr>, data_dir: PathBuf, ip: IpAddr) -> Self {
        Self {
            masters,
            tls: None,
            join_token: None,
            data_dir,
            ip,
            public_ips: Vec::new(),
            hostname: None,
            advertises_ip: false,
            ports: None,
            fixed_ports: Vec::new(),
            publish_ips: Vec::new(),
            capacity: CapacityOptions::default(),
            devices: Vec::new(),
            attributes: BTreeMap::new(),
            role: String::new(),
            runtime: RuntimeChoice::Auto,
            resolver: ResolverChoice::Auto,
            standby_process: false,
            transfer_port: 0,
            transfer_limit: 0,
            forwarding: ForwardSettings::default(),
            search_domains: Vec::new(),
            ingress: IngressChoice::Off,
            network: None,
            metrics: None,
            docker_socket: None,
            shim: ShimCommand::of_this_program(),
            hollow: HollowOptions::default(),
            gc_disk_headroom: DISK_HEADROOM,
            log_retention: Duration::from_hours(7 * 24),
            log_archive_bytes: 2 << 30,
            disk_limits: true,
            usage_interval: Duration::from_secs(5),
            env_vars_prefix: String::new(),
            kill_tasks_on_exit: false,
        }
    }
}

/// Capacity that is set instead of measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CapacityOptions {
    /// CPU cores.
    pub cpus: Option<f64>,
    /// Memory in MiB.
    pub mem_mib: Option<u64>,
    /// Disk in MiB.
    pub disk_mib: Option<u64>,
    /// NVIDIA GPUs; by default all of the machine.
    pub gpus: Option<u32>,
}

/// The runtimes that an agent uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RuntimeChoice {
    /// Docker if it is available, and processes.
    #[default]
    Auto,
    /// Only Docker.
    Docker,
    /// Only processes.
    Process,
    /// Only simulated tasks.
    Hollow,
}

impl std::str::FromStr for RuntimeChoice {
    type Err = OptionError;

    fn from_str(text: &str) -> Result<Self, OptionError> {
        Ok(match text {
            "auto" => Self::Auto,
            "docker" => Self::Docker,
            "process" => Self::Process,
            "hollow" => Self::Hollow,
            _ => {
                return Err(OptionError(format!(
                    "'{text}' is not a runtime: use auto, docker, process or hollow"
                )));
            }
        })
    }
}

/// The DNS server that tasks use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResolverChoice {
    /// The agent's own server, on a free loopback address and on Docker's bridge.
    #[default]
    Auto,
    /// The agent's own server, on port 53 of this address.
    On(IpAddr),
    /// The machine's DNS server; names of the cluster do not resolve in tasks.
    Off,
}

/// Whether an agent runs an ingress, and how. The agent sets the directory and the build in its options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum IngressChoice {
    /// It runs none, and stops one that an earlier run has left.
    #[default]
    Off,
    /// In a process of its own, which outlives the agent.
    Process(IngressOptions),
    /// In such a process, but only for published ports, and while there are any.
    OnDemand(IngressOptions),
    /// In the agent's process.
    Embedded(IngressOptions),
}

/// How an agent takes part in the cluster network, once that is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkChoice {
    /// It sets up the machine, unless another agent has started first.
    Auto,
    /// It leaves that to another agent of the machine.
    Shared,
    /// It uses only Docker's own networks, which need no root and give short names on one machine.
    PerGroup,
}

/// The behaviour of simulated tasks. It is determined by the seed and the task id.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HollowOptions {
    /// Longest time from launch to running; each task has a random part of it.
    pub start_delay: Duration,
    /// Fraction of launches that fail, 0 to 1.
    pub failure_rate: f64,
    /// Average run time after which tasks exit by themselves; run times are exponentially distributed.
    pub exit_after: Option<Duration>,
    /// The exit code of tasks that exit by themselves.
    pub exit_code: i32,
    /// Random seed; different seeds give different runs.
    pub seed: u64,
    /// Number of racks among the agents of one process. Each agent gets an attribute `rack` with the value
    /// `r0`, `r1` and so on.
    pub racks: Option<u32>,
    /// If set, the agents of one process follow the tables, and this many of them stand for ingresses.
    pub ingresses: Option<u32>,
}

/// An option value that could not be parsed, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OptionError(String);

/// Parses `rack:r1;zone:z1`, Mesos' format of attributes.
pub fn parse_attributes(text: &str) -> Result<BTreeMap<String, String>, OptionError> {
    let mut attributes = BTreeMap::new();
    for part in text.split(';').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, value) = part
            .split_once(':')
            .map(|(name, value)| (name.trim(), value.trim()))
            .filter(|(name, value)| !name.is_empty() && !value.is_empty())
            .ok_or_else(|| {
                OptionError(format!("'{part}' is not an attribute: write name:value;name:value"))
            })?;
        if attributes.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(OptionError(format!("attribute '{name}' is given twice")));
        }
    }
    check_attributes(&attributes).map_err(OptionError)?;
    Ok(attributes)
}

/// Parses `fpga=/dev/fpga0,fpga=/dev/fpga1`: the kind of each device, and the path of its device node.
pub fn parse_devices(text: &str) -> Result<Vec<Device>, OptionError> {
    let device = |part: &str| {
        let (kind, path) = part.split_once('=').filter(|(_, path)| is_node(path)).ok_or_else(|| {
            OptionError(format!("'{part}' is not a device: write NAME=/dev/PATH, such as fpga=/dev/fpga0"))
        })?;
        Ok(Device { kind: kind.to_owned(), id: path.into(), model: String::new() })
    };
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let devices = parts.map(device).collect::<Result<Vec<_>, _>>()?;
    check_devices(&devices).map_err(OptionError)?;
    Ok(devices)
}

/// Parses a role; `*` is none.
pub fn parse_role(text: &str) -> Result<String, OptionError> {
    spec::app::check_role(text).map_err(OptionError)?;
    Ok(if text == "*" { String::new() } else { text.to_owned() })
}

/// Parses `31000-32000,33000` into sorted inclusive ranges; overlapping and adjacent ones are merged.
pub fn parse_ports(text: &str) -> Result<Vec<(u16, u16)>, OptionError> {
    let invalid =
        |part: &str| OptionError(format!("'{part}' is not a range of ports: write 31000-32000,33000"));
    let mut ranges = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port != 0);
        match (port(first), port(last)) {
            (Some(first), Some(last)) if first <= last => ranges.push((first, last)),
            _ => return Err(invalid(part)),
        }
    }
    Ok(join_ranges(ranges))
}

/// Returns inclusive ranges sorted; overlapping and adjacent ones are merged.
pub(crate) fn join_ranges(mut ranges: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    ranges.sort();
    let mut joined: Vec<(u16, u16)> = Vec::new();
    for (first, last) in ranges {
        match joined.last_mut() {
            Some(before) if first <= before.1.saturating_add(1) => before.1 = before.1.max(last),
            _ => joined.push((first, last)),
        }
    }
    joined
}

/// The command that starts this program as a shim.
#[derive(Clone, Debug)]
pub struct ShimCommand {
    /// The program file.
    pub program: PathBuf,
    /// Arguments before `--spec FILE`.
    pub args: Vec<OsString>,
    /// Additional environment of the shim, not of the task.
    pub env: Vec<(OsString, OsString)>,
}

impl ShimCommand {
    /// The subcommand `shim` of the running program, which also works if its file has been replaced.
    pub(crate) fn of_this_program() -> Self {
        Self { program: "/proc/self/exe".into(), args: vec!["shim".into()], env: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_parsed() {
        let read =
            |text| parse_attributes(text).map(|map| format!("{map:?}")).map_err(|error| error.to_string());
        assert_eq!(read("rack:r1; zone : z:1;").unwrap(), r#"{"rack": "r1", "zone": "z:1"}"#);
        assert_eq!(read("").unwrap(), "{}");
        for wrong in ["rack", "rack:", ":r1", "a:1;a:2"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        let large: String = (0..70).map(|n| format!("a{n}:{};", "x".repeat(1_000))).collect();
        assert!(read(&large).unwrap_err().contains("more than 65536"));
    }

    #[test]
    fn port_ranges_are_parsed_and_merged() {
        for (text, ranges) in [
            ("31000-32000", vec![(31000, 32000)]),
            ("5,1-3, 4 ,9-10,2-3", vec![(1, 5), (9, 10)]),
            ("65535", vec![(65535, 65535)]),
            ("", vec![]),
        ] {
            assert_eq!(parse_ports(text).unwrap(), ranges);
        }
        for wrong in ["0", "2-1", "x", "1-2-3", "70000"] {
            assert!(parse_ports(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn devices_are_parsed() {
        let devices = parse_devices("fpga=/dev/fpga0, fpga=/dev/fpga1,tpu=/dev/accel0").unwrap();
        let parts: Vec<_> = devices.iter().map(|device| (device.kind.as_str(), &*device.id)).collect();
        assert_eq!(parts, [("fpga", "/dev/fpga0"), ("fpga", "/dev/fpga1"), ("tpu", "/dev/accel0")]);
        for wrong in ["/dev/fpga0", "fpga=fpga0", "FPGA=/dev/fpga0", "a=/dev/x,b=/dev/x"] {
            assert!(parse_devices(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn roles_are_parsed() {
        assert_eq!(
            (parse_role("*").unwrap().as_str(), parse_role("public").unwrap().as_str()),
            ("", "public")
        );
        assert!(parse_role("").is_err() && parse_role("a b").is_err());
    }

    #[test]
    fn runtime_names_are_parsed() {
        assert_eq!("docker".parse(), Ok(RuntimeChoice::Docker));
        assert!("Docker".parse::<RuntimeChoice>().is_err());
    }
}
