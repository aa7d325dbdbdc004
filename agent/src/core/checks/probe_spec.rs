//! Decides what to probe, where and when, from the checks of an app. Pure.
//!
//! Checks that Marathon ran itself (HTTP, HTTPS, TCP) use the address that clients use: the agent's address
//! and the host port, or the container's own address on a container network. Checks that Mesos ran inside the
//! task's network (MESOS_*) use the container port, or loopback if the task shares the host's network
//! (marathon.md sections 2.8, 5.4 and 5.6).

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use spec::app::{HealthCheck, HealthProtocol, HostPort, HttpScheme, IpProtocol, NetworkMode, ReadinessCheck};
use spec::routing::AppRouting;
use spec::task::port_conflict;
use spec::task::runtime::RuntimeKind;
use spec::task::task_ports::{TaskPort, task_ports};

use super::CheckKey;
use crate::core::CheckTarget;

/// Replaces an interval of 0, which would be a busy loop.
const INTERVAL_SECONDS_MIN: u32 = 1;
/// Replaces a timeout of 0, so that no probe waits forever; also Marathon's default.
const TIMEOUT_SECONDS_DEFAULT: u32 = 20;
/// The pauses between attempts to connect to a port that is still closed grow up to this.
const PORT_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A readiness check has no grace period of its own, so it has the default one of health checks.
const READINESS_START_PERIOD: Duration = Duration::from_secs(300);
const PORT_TIMEOUT: Duration = Duration::from_secs(2);

/// One check of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeSpec {
    /// The check that this belongs to.
    pub key: CheckKey,
    /// Time until the first probe: what is left of the delay, which begins with the task.
    pub initial_delay: Duration,
    /// Time between the end of a probe and the next one.
    pub interval: Duration,
    /// Time from now in which there are further probes between these, until one passes: what is left of the grace period.
    pub start_period: Duration,
    /// Whether there are such probes from now on, and at least until the first regular one. No setting has asked for a delay then.
    pub probes_early: bool,
    /// Longest duration of a probe.
    pub timeout: Duration,
    /// The port in the container to which Docker forwards the probe; `None` if it connects to the task itself.
    pub forwarded_to: Option<ContainerPort>,
    /// What to say when the connection is refused, if the task has this port of its machine.
    pub if_refused: Option<String>,
    /// The port of the machine that the check names by its number, where another task may answer.
    pub shared_port: Option<u16>,
    /// What each probe does.
    pub action: ProbeAction,
}

/// A published port, as the container has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContainerPort {
    /// Where the container has to listen.
    pub address: SocketAddr,
    /// Whether the app names no `containerPort`, so that the masters have chosen the number.
    pub is_left_open: bool,
}

/// What a probe does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeAction {
    /// A GET over HTTP or HTTPS, evaluated by its status.
    Http(HttpProbe),
    /// Opens a TCP connection.
    Connect(SocketAddr),
    /// Runs a program with its arguments inside the task's container or environment.
    Command(Vec<String>),
    /// The check cannot be run, for this reason: every probe fails.
    Impossible(String),
    /// Every probe succeeds: the task is hollow.
    AlwaysPasses,
}

/// The HTTP request of a probe, and how its response is evaluated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpProbe {
    /// Whether the request is sent over TLS.
    pub scheme: HttpScheme,
    /// The address to connect to.
    pub target: SocketAddr,
    /// The path, with a leading slash.
    pub path: String,
    /// Names to ask for if the app does not answer for `target`.
    pub route_hosts: Vec<String>,
    /// Status codes that pass; if empty, 200 to 399.
    pub codes: Vec<u16>,
    /// Whether informational answers are ignored instead of failing the check.
    pub ignore_1xx: bool,
    /// Whether the response body is part of the result.
    pub keep_body: bool,
}

impl ProbeAction {
    /// Returns the address to which the probe connects.
    fn target(&self) -> Option<SocketAddr> {
        match self {
            Self::Http(http) => Some(http.target),
            Self::Connect(target) => Some(*target),
            Self::Command(_) | Self::Impossible(_) | Self::AlwaysPasses => None,
        }
    }
}

impl HttpProbe {
    /// The URL that is requested.
    pub fn url(&self) -> String {
        let scheme = match self.scheme {
            HttpScheme::Http => "http",
            HttpScheme::Https => "https",
        };
        format!("{scheme}://{}{}", self.target, self.path)
    }
}

/// The probes for all checks of a task; `agent` is the agent's address.
pub(crate) fn probe_specs(target: &CheckTarget, agent: IpAddr) -> Vec<ProbeSpec> {
    let endpoints = TaskEndpoints {
        agent,
        target,
        ports: task_ports(&target.task, &target.app, &target.host_ports),
        container_network: target.app.networks.iter().any(|network| network.mode == NetworkMode::Container),
    };
    let health = (0..)
        .zip(&target.app.health_checks)
        .map(|(index, check)| health_spec(CheckKey::Health(index), check, &endpoints));
    let readiness = (0..)
        .zip(&target.app.readiness_checks)
        .map(|(index, check)| readiness_spec(index, check, &endpoints));
    let primary = target
        .app
        .primary_check
        .iter()
        .map(|check| health_spec(CheckKey::Primary, &check.as_health_check(), &endpoints));
    let ports = target.probed_ports().into_iter().map(|index| port_spec(index, &endpoints));
    let mut specs: Vec<ProbeSpec> = health.chain(readiness).chain(primary).chain(ports).collect();
    let age = Duration::from_millis(target.age_millis);
    for spec in &mut specs {
        spec.initial_delay = spec.initial_delay.saturating_sub(age);
        spec.start_period = spec.start_period.saturating_sub(age);
    }
    if target.runtime == RuntimeKind::Hollow {
        // A simulated task stands for a program that needs until its first regular check.
        for spec in &mut specs {
            spec.action = ProbeAction::AlwaysPasses;
            spec.probes_early = false;
        }
    }
    specs
}

/// The addresses and ports of a task.
struct TaskEndpoints<'a> {
    agent: IpAddr,
    target: &'a CheckTarget,
    ports: Vec<TaskPort<'a>>,
    container_network: bool,
}

impl TaskEndpoints<'_> {
    /// The address at which clients reach this port of the task.
    fn external_address(&self, port: PortRef) -> Result<SocketAddr, String> {
        if !self.container_network {
            return Ok(SocketAddr::new(self.agent, self.port_number(port, |port| port.published)?));
        }
        let address = self.target.addresses.first().ok_or("the container has no address of its own")?;
        Ok(SocketAddr::new(*address, self.port_number(port, |port| port.declared_port())?))
    }

    /// The address at which the task reaches this port itself.
    fn internal_address(&self, port: PortRef, family: IpProtocol) -> Result<SocketAddr, String> {
        let v6 = family == IpProtocol::V6;
        if self.target.app.is_host_mode() {
            let loopback = if v6 { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() };
            return Ok(SocketAddr::new(loopback, self.port_number(port, |port| port.published)?));
        }
        match self.target.addresses.iter().find(|address| address.is_ipv6() == v6) {
            Some(address) => {
                Ok(SocketAddr::new(*address, self.port_number(port, |port| port.declared_port())?))
            }
            None => self.external_address(port),
        }
    }

    /// Returns where the container has to listen for this probe to pass, if it connects to a published port.
    fn forwarded_to(&self, probe: &ProbeAction) -> Option<ContainerPort> {
        let target = probe.target().filter(|target| target.ip() == self.agent)?;
        let port = self.ports.iter().find(|port| port.host == Some(target.port()))?;
        let mut addresses = self.target.addresses.iter();
        let address = addresses.find(|address| address.is_ipv6() == target.is_ipv6())?;
        let address = SocketAddr::new(*address, port.declared_port());
        Some(ContainerPort { address, is_left_open: port.is_left_open() })
    }

    /// Returns what to say when nothing listens on a port that the task has in the network of its machine. The app may listen on a
    /// port of its own choice, whatever the definition says.
    fn if_refused(&self, probe: &ProbeAction) -> Option<String> {
        let target = probe.target().filter(|_| self.target.app.is_host_mode())?;
        let (index, port) =
            self.ports.iter().enumerate().find(|(_, port)| port.host == Some(target.port()))?;
        if self.target.app.has_image_with_default_port() {
            return Some(format!(
                "nothing listens at {target} yet: add `\"networks\": [{{\"mode\": \"container/bridge\"}}]` to the app, and the \
                 port of its image to `portMappings`, or let it listen on 0.0.0.0:$PORT{index}"
            ));
        }
        let condition = match port.declared.host {
            HostPort::Fixed(_) => "",
            _ => "`requirePorts` and ",
        };
        // The program of the task has its own port until it ends, whatever the masters know.
        let end_first = port_conflict::strategy_to_end_first("0");
        Some(format!(
            "nothing listens at {target} yet: let the app listen on 0.0.0.0:$PORT{index}, or set `port` in \
             `portDefinitions` to its port, with {condition}{end_first}"
        ))
    }

    /// Returns the port of a probe if that is in the network of the machine, and was not given to the task.
    fn shared_port(&self, probe: &ProbeAction) -> Option<u16> {
        let (port, app) = (probe.target()?.port(), &self.target.app);
        // Of several containers, another one may listen.
        let is_alone = !app.template().is_composite();
        (app.is_host_mode() && is_alone && !self.target.host_ports.contains(&port)).then_some(port)
    }

    /// Returns the hosts for which the load balancer sends requests to the task.
    fn route_hosts(&self) -> Vec<String> {
        let mut hosts = Vec::new();
        for route in AppRouting::of(&self.target.app).routes {
            let is_served = route.options.rules.is_none_or(|rules| rules.redirect.is_none());
            let host = route.address.host().map(|host| host.replace('*', "www"));
            hosts.extend(host.filter(|host| is_served && !hosts.contains(host)));
        }
        hosts
    }

    fn port_number(&self, port: PortRef, of: impl Fn(&TaskPort<'_>) -> u16) -> Result<u16, String> {
        match port {
            PortRef::Number(number) => Ok(number),
            PortRef::Index(index) => {
                let port =
                    self.ports.get(index).ok_or_else(|| format!("the app has no port of index {index}"))?;
                Ok(of(port))
            }
        }
    }
}

#[derive(Clone, Copy)]
enum PortRef {
    Number(u16),
    Index(usize),
}

fn health_spec(key: CheckKey, check: &HealthCheck, endpoints: &TaskEndpoints<'_>) -> ProbeSpec {
    let action = health_action(check, endpoints).unwrap_or_else(ProbeAction::Impossible);
    ProbeSpec {
        key,
        initial_delay: seconds(check.first_after_seconds()),
        start_period: seconds(check.grace_period_seconds),
        probes_early: check.is_external(),
        interval: seconds(check.interval_seconds.max(INTERVAL_SECONDS_MIN)),
        timeout: timeout(check.timeout_seconds),
        forwarded_to: endpoints.forwarded_to(&action),
        if_refused: endpoints.if_refused(&action),
        shared_port: endpoints.shared_port(&action),
        action,
    }
}

fn health_action(check: &HealthCheck, endpoints: &TaskEndpoints<'_>) -> Result<ProbeAction, String> {
    use HealthProtocol as P;
    if check.protocol == P::Command {
        let command = check.command.as_ref().ok_or("the check has no command")?;
        let in_shell = || ["/bin/sh", "-c", &command.value].map(str::to_owned).into();
        return Ok(ProbeAction::Command(if command.argv.is_empty() {
            in_shell()
        } else {
            command.argv.clone()
        }));
    }
    let index = usize::try_from(check.port_index.unwrap_or(0)).unwrap_or(usize::MAX);
    let port = check.port.map_or(PortRef::Index(index), PortRef::Number);
    let target = if check.is_external() {
        endpoints.external_address(port)?
    } else {
        endpoints.internal_address(port, check.ip_protocol)?
    };
    let scheme = match check.protocol {
        P::Http | P::MesosHttp => HttpScheme::Http,
        P::Https | P::MesosHttps => HttpScheme::Https,
        P::Tcp | P::MesosTcp | P::Command => return Ok(ProbeAction::Connect(target)),
    };
    Ok(ProbeAction::Http(HttpProbe {
        scheme,
        target,
        path: slashed(check.path.as_deref().unwrap_or_default()),
        route_hosts: endpoints.route_hosts(),
        codes: Vec::new(),
        ignore_1xx: check.ignore_http1xx.unwrap_or(false),
        keep_body: false,
    }))
}

fn readiness_spec(index: u32, check: &ReadinessCheck, endpoints: &TaskEndpoints<'_>) -> ProbeSpec {
    let action = readiness_action(check, endpoints).unwrap_or_else(ProbeAction::Impossible);
    ProbeSpec {
        key: CheckKey::Readiness(index),
        initial_delay: Duration::ZERO,
        start_period: READINESS_START_PERIOD,
        probes_early: true,
        interval: seconds(check.interval_seconds.max(INTERVAL_SECONDS_MIN)),
        timeout: timeout(check.timeout_seconds),
        forwarded_to: endpoints.forwarded_to(&action),
        if_refused: endpoints.if_refused(&action),
        shared_port: None,
        action,
    }
}

fn port_spec(index: usize, endpoints: &TaskEndpoints<'_>) -> ProbeSpec {
    // What cannot be probed holds nothing up.
    let action = endpoints
        .external_address(PortRef::Index(index))
        .map_or(ProbeAction::AlwaysPasses, ProbeAction::Connect);
    ProbeSpec {
        key: CheckKey::Port(index),
        initial_delay: Duration::ZERO,
        start_period: Duration::ZERO,
        probes_early: false,
        interval: PORT_INTERVAL_MAX,
        timeout: PORT_TIMEOUT,
        forwarded_to: endpoints.forwarded_to(&action),
        if_refused: None,
        shared_port: None,
        action,
    }
}

fn readiness_action(check: &ReadinessCheck, endpoints: &TaskEndpoints<'_>) -> Result<ProbeAction, String> {
    let named =
        endpoints.target.app.ports().iter().position(|port| port.name == Some(check.port_name.as_str()));
    let index = named.ok_or_else(|| format!("the app has no port named '{}'", check.port_name))?;
    let target = endpoints.external_address(PortRef::Index(index))?;
    Ok(ProbeAction::Http(HttpProbe {
        scheme: check.protocol,
        target,
        path: slashed(&check.path),
        route_hosts: endpoints.route_hosts(),
        codes: check.http_status_codes_for_ready.clone(),
        ignore_1xx: false,
        keep_body: check.preserve_last_response,
    }))
}

fn slashed(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn seconds(seconds: u32) -> Duration {
    Duration::from_secs(u64::from(seconds))
}

fn timeout(value: u32) -> Duration {
    seconds(if value == 0 { TIMEOUT_SECONDS_DEFAULT } else { value })
}

#[cfg(test)]
#[path = "probe_spec_tests.rs"]
mod tests;
