//! Reads the `Host` and `PathPrefix` rules of Traefik 1 and 2, and the ports that they lead to.

use std::collections::BTreeMap;

use super::labels::{LabelReader, RESTRICTS_ACCESS, RoutingLabel, TRAEFIK};
use super::middlewares::{MIDDLEWARES, Middlewares, RouterEffects};
use super::{AppRoute, RouteAddress, RouteOrigin, exposure, is_host, is_path};
use crate::app::model::{App, DeclaredPort, HostPort, PortSelector, Protocol};
use crate::limits::ROUTES_MAX;

const ROUTERS: &str = "traefik.http.routers.";
const SERVICES: &str = "traefik.http.services.";
const SERVICE_PORT: &str = ".loadbalancer.server.port";
const SERVICE_SCHEME: &str = ".loadbalancer.server.scheme";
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
    let enable = reader.take("traefik.enable").map(|label| label.value.to_ascii_lowercase());
    if enable.as_deref() == Some("false") {
        return reader.skip(TRAEFIK);
    }
    let mut routes = match routes(app, reader).filter(|_| !has_unread_restriction(reader)) {
        Some(routes) if reader.has_rules => merged(routes),
        Some(routes) => routes,
        None => {
            reader.skip(TRAEFIK);
            Vec::new()
        }
    };
    // Traefik skips a container with any other value.
    let is_disabled = enable.is_some_and(|value| !["true", "t", "1"].contains(&&*value));
    let guarded = routes.iter().filter(|route| route.options.is_private && route.options.restricts_access());
    let guarded: Vec<RouteAddress> = guarded.map(|route| route.address.clone()).collect();
    for AppRoute { address, options, .. } in &mut routes {
        // It would get the requests for a protected path whose own route is not served.
        options.is_private |= is_disabled || guarded.iter().any(|inner| address.covers(inner));
    }
    reader.add(routes);
    // Traefik's own labels often define the middlewares of its entry points.
    if exposure::choice(app) == Some(false) || exposure::TraefikReach::of(app).is_some() {
        reader.leave_to_traefik();
    }
}

/// A middleware that no router names may be meant for an entry point. Only an authentication service usually defines one for others.
fn has_unread_restriction(reader: &mut LabelReader<'_>) -> bool {
    let mut keys = reader.keys(TRAEFIK);
    keys.retain(|key| ACCESS_LABELS.iter().any(|part| key.contains(part)));
    keys.retain(|key| !(reader.has_rules && key.contains(".forwardauth.")));
    let Some(label) = keys.first().and_then(|key| reader.take(key)) else { return false };
    let unnamed = "restricts access, but no router names it, so the routes of the labels are not served";
    reader.warn(label, if keys[0].starts_with(MIDDLEWARES) { unnamed } else { RESTRICTS_ACCESS });
    true
}

/// Makes one route of those with the same address, which Traefik tells apart by their entry points. Usually one redirects to
/// HTTPS, and the other has the rules.
fn merged(routes: Vec<AppRoute>) -> Vec<AppRoute> {
    let rank = |AppRoute { options, .. }: &AppRoute| {
        let guards = options.rules.iter().flat_map(|rules| {
            [rules.allow.is_some(), rules.basic_auth.is_some(), rules.forward_auth.is_some()]
        });
        let has_middlewares = options.rules.is_some() || !options.strip_prefixes.is_empty();
        (
            guards.filter(|is_set| *is_set).count(),
            !options.redirect_to_https,
            !options.is_private,
            has_middlewares,
        )
    };
    let mut kept: Vec<AppRoute> = Vec::new();
    for mut route in routes {
        let Some(same) = kept.iter_mut().find(|other| other.address == route.address) else {
            kept.push(route);
            continue;
        };
        if rank(&route) > rank(same) {
            std::mem::swap(same, &mut route);
        }
        same.options.redirect_to_https |= route.options.redirect_to_https;
        if route.options.redirect_to_https
            && route.options.rules.is_some_and(|rules| rules.temporary_redirect)
        {
            let rules = same.options.rules.get_or_insert_default();
            rules.temporary_redirect |= rules.redirect.is_none();
        }
    }
    kept
}

/// Returns `None` if a restriction cannot be applied. Then no router is served, since another one may match the same requests.
fn routes<'a>(app: &'a App, reader: &mut LabelReader<'a>) -> Option<Vec<AppRoute>> {
    let keys = reader.keys(TRAEFIK);
    let ports = app.ports();
    let mut found = Vec::new();
    if let Some(rule) = reader.take("traefik.frontend.rule") {
        let port = match reader.take("traefik.portindex") {
            Some(label) => reader.parsed(label, PORT, |index| port_index(&ports, &format!("index:{index}"))),
            None => {
                let label = reader.take("traefik.port");
                port_of(reader, &ports, rule, label)
            }
        };
        let addresses = reader.parsed(rule, RULE, |text| addresses(&in_new_syntax(text)?));
        let mut effects = RouterEffects::default();
        effects.options.is_private = exposure::is_private(app, reader, "traefik.frontend.");
        found.extend(routes_at(reader, addresses, port, &effects));
    }
    let routers: Vec<&str> = keys.iter().filter_map(|key| name_in(key, ROUTERS, ".rule")).collect();
    let services = keys.iter().filter(|_| !routers.is_empty());
    let services: BTreeMap<&str, RoutingLabel<'a>> =
        services.filter_map(|key| Some((name_in(key, SERVICES, SERVICE_PORT)?, reader.take(key)?))).collect();
    let has_rules = reader.has_rules;
    let schemes = keys.iter().filter(|_| has_rules && !routers.is_empty());
    let schemes: BTreeMap<&str, RoutingLabel<'a>> = schemes
        .filter_map(|key| Some((name_in(key, SERVICES, SERVICE_SCHEME)?, reader.take(key)?)))
        .collect();
    let mut middlewares = Middlewares::default();
    let mut restriction = None;
    let mut is_complete = true;
    let mut preflights = Vec::new();
    for (count, router) in routers.into_iter().enumerate() {
        let Some(rule) = reader.take(&format!("{ROUTERS}{router}.rule")) else { continue };
        let service = reader.take(&format!("{ROUTERS}{router}.service"));
        let port = match service {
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
        let names = has_rules.then(|| reader.take(&format!("{ROUTERS}{router}.middlewares"))).flatten();
        let mut effects = match names {
            Some(names) if count >= ROUTES_MAX => {
                return reader.refuse(names, "is on one of too many routers");
            }
            Some(names) => middlewares.effects(reader, names)?,
            None => RouterEffects::default(),
        };
        if effects.rules.restricts_access() {
            addresses(rule.value).or_else(|| reader.refuse(rule, &format!("must be {RULE}")))?;
            restriction = Some(rule);
            is_complete &= port.is_some();
        }
        effects.options.is_private = exposure::is_private(app, reader, &format!("{ROUTERS}{router}."));
        if let Some(addresses) = addresses_of_preflights(rule.value).filter(|_| count < ROUTES_MAX) {
            preflights.extend((!effects.options.is_private).then_some((addresses, effects)));
            continue;
        }
        let addresses = reader.parsed(rule, RULE, addresses);
        let of_service = |name: &str| service.is_none_or(|label| label.value.eq_ignore_ascii_case(name));
        let scheme = schemes.iter().find(|(name, _)| of_service(name)).and_then(|(_, label)| {
            reader.parsed(*label, "http, https or h2c", |text| {
                ["http", "https", "h2c"].contains(&text).then_some(text)
            })
        });
        effects.rules.https = scheme == Some("https");
        if found.len() <= ROUTES_MAX {
            let mut routes = routes_at(reader, addresses, port, &effects);
            routes.iter_mut().for_each(|route| route.options.http2 = scheme == Some("h2c"));
            found.extend(routes);
        }
    }
    for (addresses, effects) in preflights {
        for AppRoute { address, options, .. } in &mut found {
            if let Some(rules) =
                options.rules.as_mut().filter(|_| addresses.iter().any(|outer| outer.covers(address)))
            {
                rules.open_preflights = true;
                rules.cors.extend(effects.cors.clone());
            }
        }
    }
    match restriction {
        Some(rule) if found.len() > reader.room() => reader.refuse(rule, "is one of too many routes"),
        _ => is_complete.then_some(found),
    }
}

fn name_in<'k>(key: &'k str, prefix: &str, suffix: &str) -> Option<&'k str> {
    key.strip_prefix(prefix)?.strip_suffix(suffix)
}

fn routes_at<'a>(
    reader: &mut LabelReader<'a>,
    addresses: Option<Vec<RouteAddress>>,
    port: Option<u16>,
    effects: &RouterEffects<'a>,
) -> Vec<AppRoute> {
    let Some((mut addresses, index)) = addresses.zip(port) else { return Vec::new() };
    // One more than fit, which causes the warning.
    addresses.truncate(ROUTES_MAX + 1);
    let options = effects.options(reader, &addresses);
    let routes = addresses.into_iter().zip(options).map(|(address, options)| AppRoute {
        address,
        port: PortSelector::Index(index),
        origin: RouteOrigin::Traefik,
        options,
    });
    routes.collect()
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

/// Returns the addresses of a rule that begins or ends with a matcher for the method `OPTIONS`.
fn addresses_of_preflights(rule: &str) -> Option<Vec<RouteAddress>> {
    let rule = rule.replace(' ', "").replace('"', "`");
    addresses(rule.strip_suffix("&&Method(`OPTIONS`)").or(rule.strip_prefix("Method(`OPTIONS`)&&"))?)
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
