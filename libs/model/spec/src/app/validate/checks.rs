//! Rules about health checks, informational checks and readiness checks (marathon.md section 2.8).

use std::collections::BTreeSet;

use super::{Findings, ValidationInput};
use crate::app::model::*;
use crate::limits::HEALTH_CHECKS_MAX;
use crate::validation::violation::Violation;

pub(super) fn checks(subject: ValidationInput<'_>, found: &mut Findings) {
    let checks = subject.app.health_checks.as_deref().unwrap_or_default();
    found.at_most(HEALTH_CHECKS_MAX, checks.len(), "/healthChecks", "health checks");
    for (n, check) in checks.iter().enumerate().take(HEALTH_CHECKS_MAX) {
        let at = format!("/healthChecks({n})");
        health_check(&at, check, subject.app.port_count(), subject.app.is_docker(), found);
    }
    let by_agent = checks.iter().filter(|check| is_mesos(check.protocol)).count();
    found.require(by_agent <= 1, "/", "AppDefinition can contain at most one Mesos health check");
    subject.app.check.iter().for_each(|check| informational(subject, check, found));
    readiness(subject, found);
    if let Some(check) = subject.app.primary_check.as_ref().map(|check| check.as_health_check()) {
        let ports = subject.app.port_count();
        match check.port_index.is_some_and(|index| index as usize >= ports) {
            true => found.require(
                false,
                "/primaryCheck",
                "needs a port, or the portIndex of one of the app's ports",
            ),
            false => health_check("/primaryCheck", &check, ports, subject.app.is_docker(), found),
        }
    }
}

/// Returns the rules that the health checks of the role at `at` violate. It has this number of ports.
pub(crate) fn role_check_violations(
    at: &str,
    checks: &[HealthCheck],
    ports: usize,
    is_docker: bool,
) -> Vec<Violation> {
    let mut found = Findings::default();
    found.at_most(HEALTH_CHECKS_MAX, checks.len(), format!("{at}/healthChecks"), "health checks");
    for (n, check) in checks.iter().enumerate().take(HEALTH_CHECKS_MAX) {
        let at = format!("{at}/healthChecks({n})");
        // Marathon lets the checks of Mesos name a port that does not exist.
        if check.port_index.is_some_and(|index| index as usize >= ports) {
            found.require(false, at, "needs a port, or the portIndex of one of the role's portDefinitions");
        } else {
            health_check(&at, check, ports, is_docker, &mut found);
        }
    }
    found.0
}

fn is_mesos(protocol: HealthProtocol) -> bool {
    use HealthProtocol::*;
    matches!(protocol, MesosHttp | MesosHttps | MesosTcp)
}

fn health_check(at: &str, check: &HealthCheck, ports: usize, is_docker: bool, found: &mut Findings) {
    let command = check.protocol == HealthProtocol::Command;
    found.require(!command || check.command.is_some(), format!("{at}/command"), "not defined");
    if !command {
        let both = check.port.is_some() && check.port_index.is_some();
        found.require(!both, at, "HealthCheck must specify either a port or a portIndex");
    }
    if !command && !is_mesos(check.protocol) {
        let found_port = match check.port_index {
            Some(index) => usize::try_from(index).is_ok_and(|index| index < ports),
            None => check.port.is_some() || ports == 1,
        };
        let message = "Health check port indices must address an element of the ports array or \
                       container port mappings.";
        found.require(found_port, at, message);
    }
    let v6 = check.ip_protocol == IpProtocol::V6;
    let can = is_mesos(check.protocol) && is_docker;
    let message = "IPv6 can only be used for container type DOCKER and Mesos http/https/tcp health checks";
    found.require(!v6 || can, at, message);
}

fn informational(subject: ValidationInput<'_>, check: &Check, found: &mut Findings) {
    let docker = subject.app.is_docker();
    found.require(!docker, "/", "AppDefinition must not use 'checks' if using docker");
    let kinds = [check.http.is_some(), check.tcp.is_some(), check.exec.is_some()];
    let one = kinds.into_iter().filter(|given| *given).count() == 1;
    found.require(one, "/check", "Must specify a single type of check, http, tcp, or exec");
    let http = check.http.as_ref().and_then(|http| http.port_index);
    let index = http.or(check.tcp.as_ref().and_then(|tcp| tcp.port_index));
    let inside = index.is_none_or(|index| (index as usize) < subject.app.port_count());
    let message = "check port index must address an element of the ports array or container port mappings.";
    found.require(inside, "/check", message);
}

fn readiness(subject: ValidationInput<'_>, found: &mut Findings) {
    let checks = subject.app.readiness_checks.as_deref().unwrap_or_default();
    if checks.is_empty() {
        return;
    }
    let message = format!("got {}, expected 1 or less", checks.len());
    found.require(checks.len() <= 1, "/readinessChecks", message);
    let names = port_names(subject);
    for (n, check) in checks.iter().enumerate() {
        let at = format!("/readinessChecks({n})");
        let name = check.port_name.as_str();
        let message = format!("No port definition reference for portName {name}");
        found.require(names.contains(name), format!("{at}/portName"), message);
        let (timeout, interval) = (check.timeout_seconds, check.interval_seconds);
        let message = format!("got {timeout}, expected less than {interval}");
        found.require(timeout < interval, format!("{at}/timeoutSeconds"), message);
    }
}

fn port_names(subject: ValidationInput<'_>) -> BTreeSet<&str> {
    let app = subject.app;
    match app.port_mappings() {
        Some(mappings) => mappings.iter().filter_map(|mapping| mapping.name.as_deref()).collect(),
        None => {
            let definitions = app.port_definitions.iter().flatten();
            definitions.filter_map(|definition| definition.name.as_deref()).collect()
        }
    }
}
