//! Reads the `Host` and `PathPrefix` rules of Traefik 1 and 2, and the ports that they lead to.

use std::collections::BTreeMap;

use base::limits::ROUTES_MAX;

use super::labels::{LabelReader, RESTRICTS_ACCESS, RoutingLabel, TRAEFIK};
use super::{AppRoute, RouteAddress, RouteOptions, RouteOrigin, is_host, is_path};
use crate::app::model::{App, DeclaredPort, HostPort, PortSelector, Protocol};

const ROUTERS: &str = "traefik.http.routers.";
const SERVICES: &str = "traefik.http.services.";
const SERVICE_PORT: &str = ".loadbalancer.server.port";
/// Parts of the keys of middlewares, and of the same features in Traefik 1.
const ACCESS_LABELS: [&str; 7] = [
    ".basicauth.",
    ".digestauth.",
    ".forwardauth.",
    ".ipwhitelist.",
    ".ipallowlist.",
    ".frontend.auth.",
    ".frontend.whitelist",
];
/// Bounds the recursion of the parser.
const PARENTHESES_MAX: usize = 8;
const RULE: &str = "a rule with Host, and optionally PathPrefix";
const PORT: &str = "a TCP port of the app";

pub(super) fn read<'a>(app: &'a App, reader: &mut LabelReader<'a>) {
    if reader.take("traefik.enable").is_some_and(|label| label.value.eq_ignore_ascii_case("false")) {
        return reader.skip(TRAEFIK);
    }
    let keys = reader.keys(TRAEFIK);
    let restriction = keys.iter().find(|key| ACCESS_LABELS.iter().any(|part| key.contains(part)));
    if let Some(label) = restriction.and_then(|key| reader.take(key)) {
        reader.warn(label, RESTRICTS_ACCESS);
        return reader.skip(TRAEFIK);
    }
    let ports = app.ports();
    if let Some(rule) = reader.take("traefik.frontend.rule") {
        let port = match reader.take("traefik.portindex") {
            Some(label) => reader.parsed(label, PORT, |index| port_index(&ports, &format!("index:{index}"))),
            None => {
                let label = reader.take("traefik.port");
                port_of(reader, &ports, rule, label)
            }
        };
        let addresses = reader.parsed(rule, RULE, |text| addresses(&in_new_syntax(text)?));
        add(reader, addresses, port);
    }
    let routers: Vec<&str> = keys.iter().filter_map(|key| name_in(key, ROUTERS, ".rule")).collect();
    let services = keys.iter().filter(|_| !routers.is_empty());
    let services: BTreeMap<&str, RoutingLabel<'a>> =
        services.filter_map(|key| Some((name_in(key, SERVICES, SERVICE_PORT)?, reader.take(key)?))).collect();
    for router in routers {
        let Some(rule) = reader.take(&format!("{ROUTERS}{router}.rule")) else { continue };
        let port = match reader.take(&format!("{ROUTERS}{router}.service")) {
            Some(label) if !services.is_empty() => {
                let find = |name: &str| services.get(name.to_ascii_lowercase().as_str()).copied();
                let service = reader.parsed(label, "the name of a service with a port", find);
                service.and_then(|service| port_of(reader, &ports, rule, Some(service)))
            }
            _ if services.len() > 1 => {
                reader.warn(rule, "has no effect: with several services, its router must name one");
                None
            }
            _ => port_of(reader, &ports, rule, services.values().next().copied()),
        };
        let addresses = reader.parsed(rule, RULE, addresses);
        add(reader, addresses, port);
    }
}

fn name_in<'k>(key: &'k str, prefix: &str, suffix: &str) -> Option<&'k str> {
    key.strip_prefix(prefix)?.strip_suffix(suffix)
}

fn add(reader: &mut LabelReader<'_>, addresses: Option<Vec<RouteAddress>>, port: Option<u16>) {
    let (Some(addresses), Some(index)) = (addresses, port) else { return };
    reader.add(addresses.into_iter().map(|address| AppRoute {
        address,
        port: PortSelector::Index(index),
        origin: RouteOrigin::Traefik,
        options: RouteOptions::default(),
    }));
}

/// Returns the index of the port that `label` names for a rule, or else of the first one.
fn port_of<'a>(
    reader: &mut LabelReader<'a>,
    ports: &[DeclaredPort<'_>],
    rule: RoutingLabel<'a>,
    label: Option<RoutingLabel<'a>>,
) -> Option<u16> {
    let Some(label) = label else {
        let first = port_index(ports, "index:0");
        if first.is_none() {
            reader.warn(rule, "has no effect without a TCP port");
        }
        return first;
    };
    reader.parsed(label, PORT, |text| port_index(ports, text))
}

/// Finds a port that is written as `8080`, `index:1` or `name:http`.
fn port_index(ports: &[DeclaredPort<'_>], text: &str) -> Option<u16> {
    let position = match text.split_once(':') {
        Some(("index", index)) => index.parse().ok()?,
        Some(("name", name)) => ports.iter().position(|port| port.name == Some(name))?,
        _ => {
            let number = text.parse::<u16>().ok().filter(|number| *number != 0)?;
            ports.iter().position(|port| {
                port.protocol != Protocol::Udp
                    && (port.container_port == Some(number)
                        || port.host == HostPort::Fixed(number)
                        || port.service_port == number)
            })?
        }
    };
    ports.get(position).filter(|port| port.protocol != Protocol::Udp).and(u16::try_from(position).ok())
}

/// Rewrites `Host:a,b;PathPrefix:/x` of Traefik 1.
fn in_new_syntax(rule: &str) -> Option<String> {
    let matchers = rule.split(';').map(|matcher| {
        let (name, arguments) = matcher.split_once(':')?;
        Some(format!("{}({arguments})", name.trim()))
    });
    Some(matchers.collect::<Option<Vec<_>>>()?.join("&&"))
}

/// Returns the addresses that a rule matches; `None` unless it consists of known matchers and each alternative has a host.
fn addresses(rule: &str) -> Option<Vec<RouteAddress>> {
    let mut parser = RuleParser { rest: rule };
    let alternatives = parser.any(0).filter(|_| parser.rest.trim().is_empty())?;
    alternatives.into_iter().map(|it| Some(RouteAddress::of_host(it.host?, it.path.unwrap_or("")))).collect()
}

/// One way in which a request can match a rule.
#[derive(Clone, Copy)]
struct RuleAlternative<'a> {
    host: Option<&'a str>,
    path: Option<&'a str>,
}

struct RuleParser<'a> {
    rest: &'a str,
}

impl<'a> RuleParser<'a> {
    fn take(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Parses `A || B`.
    fn any(&mut self, depth: usize) -> Option<Vec<RuleAlternative<'a>>> {
        let mut found = self.all(depth)?;
        while self.take("||") {
            found.extend(self.all(depth)?);
        }
        Some(found)
    }

    /// Parses `A && B`, of which only one may name the host, and one the path.
    fn all(&mut self, depth: usize) -> Option<Vec<RuleAlternative<'a>>> {
        let mut found = self.matcher(depth)?;
        while self.take("&&") {
            let more =
                self.matcher(depth).filter(|more| more.len().saturating_mul(found.len()) <= ROUTES_MAX)?;
            let pairs = found.iter().flat_map(|one| more.iter().map(move |other| (one, other)));
            let merged = pairs.map(|(one, other)| {
                let is_repeated = one.host.and(other.host).or(one.path.and(other.path)).is_some();
                (!is_repeated).then_some(RuleAlternative {
                    host: one.host.or(other.host),
                    path: one.path.or(other.path),
                })
            });
            found = merged.collect::<Option<_>>()?;
        }
        Some(found)
    }

    fn matcher(&mut self, depth: usize) -> Option<Vec<RuleAlternative<'a>>> {
        if depth < PARENTHESES_MAX && self.take("(") {
            return self.any(depth + 1).filter(|_| self.take(")"));
        }
        let names_host = self.take("Host(");
        if !names_host && !self.take("PathPrefix(") {
            return None;
        }
        let (arguments, rest) = self.rest.split_once(')')?;
        self.rest = rest;
        let arguments = arguments.split(',').map(|argument| argument.trim().trim_matches(['`', '"']));
        let alternatives = arguments.map(|text| match names_host {
            true => is_host(text).then_some(RuleAlternative { host: Some(text), path: None }),
            false => is_path(text).then_some(RuleAlternative { host: None, path: Some(text) }),
        });
        alternatives.collect()
    }
}
