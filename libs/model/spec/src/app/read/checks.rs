//! Parses health checks, informational checks and readiness checks (marathon.md section 2.8).

use serde_json::Value;

use super::grammar::*;
use super::json::{JsonErrors, JsonNode};
use crate::app::model::*;
use crate::app::normalize::finish::drop_unused_fields;
use crate::validation::violation::Violation;

const PROTOCOLS: &[(&str, HealthProtocol)] = &[
    ("HTTP", HealthProtocol::Http),
    ("HTTPS", HealthProtocol::Https),
    ("TCP", HealthProtocol::Tcp),
    ("COMMAND", HealthProtocol::Command),
    ("MESOS_HTTP", HealthProtocol::MesosHttp),
    ("MESOS_HTTPS", HealthProtocol::MesosHttps),
    ("MESOS_TCP", HealthProtocol::MesosTcp),
];
const IP_PROTOCOLS: &[(&str, IpProtocol)] = &[("IPv4", IpProtocol::V4), ("IPv6", IpProtocol::V6)];
pub(super) const SCHEMES: &[(&str, HttpScheme)] = &[("HTTP", HttpScheme::Http), ("HTTPS", HttpScheme::Https)];

pub(in crate::app) fn health_check(node: JsonNode<'_>) -> Option<HealthCheck> {
    let check = node.object()?;
    let seconds = |name, default| check.optional(name, count).unwrap_or(default);
    let protocol = check.optional("protocol", |node| node.choice(PROTOCOLS));
    let ip_protocol = check.optional("ipProtocol", |node| node.choice(IP_PROTOCOLS));
    Some(HealthCheck {
        protocol: protocol.unwrap_or(HealthProtocol::Http),
        command: check.optional("command", command),
        delay_seconds: seconds("delaySeconds", 15),
        grace_period_seconds: seconds("gracePeriodSeconds", 300),
        ignore_http1xx: check.optional("ignoreHttp1xx", JsonNode::flag),
        interval_seconds: seconds("intervalSeconds", 60),
        ip_protocol: ip_protocol.unwrap_or(IpProtocol::V4),
        max_consecutive_failures: seconds("maxConsecutiveFailures", 3),
        path: check.optional("path", JsonNode::text),
        port: check.optional("port", port),
        port_index: check.optional("portIndex", port).map(u32::from),
        timeout_seconds: seconds("timeoutSeconds", 20),
    })
}

pub(in crate::app) fn primary_check(node: JsonNode<'_>) -> Option<Box<PrimaryCheck>> {
    let check = node.object()?;
    let command = check.optional("command", command);
    let implied = if command.is_some() { HealthProtocol::Command } else { HealthProtocol::Http };
    Some(Box::new(PrimaryCheck {
        protocol: check.optional("protocol", |node| node.choice(PROTOCOLS)).unwrap_or(implied),
        command,
        interval_seconds: check.optional("intervalSeconds", count).unwrap_or(PrimaryCheck::INTERVAL_SECONDS),
        path: check.optional("path", JsonNode::text),
        port: check.optional("port", port),
        port_index: check.optional("portIndex", port).map(u32::from),
        timeout_seconds: check.optional("timeoutSeconds", count).unwrap_or(PrimaryCheck::TIMEOUT_SECONDS),
    }))
}

/// Parses the health checks of a role, which has no unknown fields, and fills in their defaults. Paths begin at the list.
pub(crate) fn health_checks_of_role(list: &Value) -> Result<Vec<HealthCheck>, Vec<Violation>> {
    let errors = JsonErrors::with_unknown_fields();
    let checks = JsonNode::root(list, &errors).describing("a health check").list(health_check);
    let found = errors.into_all();
    let mut checks = checks.filter(|_| found.is_empty()).ok_or(found)?;
    for check in &mut checks {
        check.port_index = check.port_index.or(check.port.is_none().then_some(0));
        drop_unused_fields(check);
    }
    Ok(checks)
}

fn command(node: JsonNode<'_>) -> Option<CheckCommand> {
    let command = node.object()?;
    match command.optional("argv", texts).filter(|argv| !argv.is_empty()) {
        Some(argv) => {
            // Responses have both.
            command.optional("value", JsonNode::text);
            Some(CheckCommand { value: ExecCommand::Argv { argv: argv.clone() }.for_shell(), argv })
        }
        None => Some(CheckCommand { value: command.required("value", JsonNode::text)?, argv: Vec::new() }),
    }
}

pub(in crate::app) fn check(node: JsonNode<'_>) -> Option<Check> {
    let check = node.object()?;
    let seconds = |name, default| check.optional(name, count).unwrap_or(default);
    Some(Check {
        http: check.optional("http", http_check),
        tcp: check.optional("tcp", tcp_check),
        exec: check.optional("exec", exec_check),
        interval_seconds: seconds("intervalSeconds", 60),
        timeout_seconds: seconds("timeoutSeconds", 20),
        delay_seconds: seconds("delaySeconds", 15),
    })
}

fn http_check(node: JsonNode<'_>) -> Option<HttpCheck> {
    let check = node.object()?;
    let scheme = check.optional("scheme", |node| node.choice(SCHEMES));
    Some(HttpCheck {
        port_index: check.optional("portIndex", port).map(u32::from),
        port: check.optional("port", port),
        path: check.optional("path", short_text),
        scheme: scheme.unwrap_or(HttpScheme::Http),
    })
}

fn tcp_check(node: JsonNode<'_>) -> Option<TcpCheck> {
    let check = node.object()?;
    let port_index = check.optional("portIndex", port).map(u32::from);
    Some(TcpCheck { port_index, port: check.optional("port", port) })
}

fn exec_check(node: JsonNode<'_>) -> Option<ExecCheck> {
    Some(ExecCheck { command: node.object()?.required("command", exec_command)? })
}

/// Parses `{shell}` or `{argv}`; as for every union, errors refer to the last alternative.
pub(super) fn exec_command(node: JsonNode<'_>) -> Option<ExecCommand> {
    let command = node.object()?;
    if command.get("shell").is_some() {
        command.ignore(&["argv"]);
        return command.optional("shell", non_empty).map(|shell| ExecCommand::Shell { shell });
    }
    command.required("argv", texts).map(|argv| ExecCommand::Argv { argv })
}

pub(in crate::app) fn readiness_check(node: JsonNode<'_>) -> Option<ReadinessCheck> {
    let check = node.object()?;
    let text = |name: &'static str, default: &str, read: fn(JsonNode<'_>) -> Option<String>| {
        check.optional(name, read).unwrap_or_else(|| default.to_owned())
    };
    let codes = check.optional("httpStatusCodesForReady", |node| node.set(status_code));
    Some(ReadinessCheck {
        name: text("name", "readinessCheck", non_empty),
        protocol: check.optional("protocol", |node| node.choice(SCHEMES)).unwrap_or(HttpScheme::Http),
        path: text("path", "/", short_text),
        port_name: text("portName", "http-api", ready_port_name),
        interval_seconds: check.optional("intervalSeconds", count).unwrap_or(30),
        timeout_seconds: check.optional("timeoutSeconds", |node| node.int(1, u32::MAX)).unwrap_or(10),
        http_status_codes_for_ready: codes.unwrap_or_default(),
        preserve_last_response: check.optional("preserveLastResponse", JsonNode::flag).unwrap_or(false),
    })
}

fn status_code(node: JsonNode<'_>) -> Option<u16> {
    node.int(100, 999).and_then(|code| u16::try_from(code).ok())
}
