//! Rules about `routes`.

use std::collections::BTreeSet;

use super::{Findings, ValidationInput};
use crate::app::model::{PortSelector, Protocol, RouteDefinition};
use crate::app::raw::RawApp;
use crate::app::routing::{is_host, is_path, rule_checks};
use crate::limits::{ROUTE_PATH_BYTES_MAX, ROUTES_MAX};
use crate::validation::violation::Violation;

/// Whether a definition has nothing to run, and needs nothing since all its routes are redirects.
pub(in crate::app) fn only_redirects(app: &RawApp) -> bool {
    let routes = app.routes.as_deref().unwrap_or_default();
    let has_command = app.cmd.is_some() || app.args.as_ref().is_some_and(|args| !args.is_empty());
    let has_tasks =
        has_command || app.container.is_some() || app.pod.is_some() || app.per_agent == Some(true);
    !has_tasks && !routes.is_empty() && routes.iter().all(|route| route.rules.redirect.is_some())
}

/// Checks an entry without its app.
pub(in crate::app) fn single(route: &RouteDefinition) -> Vec<Violation> {
    let mut found = Findings::default();
    if has_one_address("", route, &mut found) {
        http_options("", route, &mut found);
    }
    found.0
}

fn has_one_address(at: &str, route: &RouteDefinition, found: &mut Findings) -> bool {
    let kinds = [route.host.is_some(), route.tcp_port.is_some(), route.udp_port.is_some()];
    let has_one = kinds.into_iter().filter(|is_given| *is_given).count() == 1;
    found.require(has_one, at, "must have exactly one of host, tcpPort and udpPort");
    has_one
}

pub(super) fn routes(subject: ValidationInput<'_>, found: &mut Findings) {
    let routes = subject.app.routes.as_deref().unwrap_or_default();
    if !found.at_most(ROUTES_MAX, routes.len(), "/routes", "routes") {
        return;
    }
    let mut addresses = BTreeSet::new();
    for (n, route) in routes.iter().enumerate() {
        let at = &format!("/routes({n})");
        if !has_one_address(at, route, found) {
            continue;
        }
        found.require(addresses.insert(route.address()), at, "has the same address as an earlier route");
        http_options(at, route, found);
        if route.rules.redirect.is_none() {
            port(subject, &format!("{at}/port"), route, found);
        }
    }
}

fn http_options(at: &str, route: &RouteDefinition, found: &mut Findings) {
    let is_misplaced = route.proxy_protocol && route.tcp_port.is_none();
    found.require(!is_misplaced, format!("{at}/proxyProtocol"), "is only for tcpPort");
    let Some(host) = &route.host else {
        let RouteDefinition { tcp_port, udp_port, port, publish, proxy_protocol, .. } = route.clone();
        let is_plain = *route
            == RouteDefinition {
                tcp_port,
                udp_port,
                port,
                publish,
                proxy_protocol,
                ..RouteDefinition::default()
            };
        return found.require(
            is_plain,
            at,
            "forwards TCP or UDP, so its only other fields are port, publish and proxyProtocol",
        );
    };
    found.require(route.publish.is_none(), format!("{at}/publish"), "is only for tcpPort and udpPort");
    let message =
        "must be a host name such as shop.example.com or *.example.com, without a scheme, port or path";
    found.require(is_host(host), format!("{at}/host"), message);
    let message = format!(
        "must be a path prefix such as /api, of at most {ROUTE_PATH_BYTES_MAX} ASCII characters, without spaces, wildcards, \
         .. or a query"
    );
    found.require(route.path.as_deref().is_none_or(is_path), format!("{at}/path"), message);
    let is_unused = route.http_only && route.certificate.is_some();
    found.require(!is_unused, format!("{at}/certificate"), "cannot be combined with httpOnly");
    for Violation { path, message, .. } in rule_checks::violations(&route.rules) {
        found.require(false, format!("{at}{path}"), message);
    }
    if let Some(target) = &route.rules.redirect {
        let target = format!("{}/", target.rsplit("://").next().unwrap_or_default().trim_end_matches('/'));
        let address = route.address();
        let kept = if route.strip_prefix { "" } else { address.path().trim_start_matches('/') };
        let loops = format!("{target}{kept}/").starts_with(&format!("{address}/"));
        found.require(!loops, format!("{at}/redirect"), "leads back to this route");
    }
}

fn port(subject: ValidationInput<'_>, at: &str, route: &RouteDefinition, found: &mut Findings) {
    let ports: Vec<(Option<&str>, Protocol)> = match &subject.app.port_definitions {
        Some(definitions) if subject.app.port_mappings().is_none_or(<[_]>::is_empty) => {
            definitions.iter().map(|port| (port.name.as_deref(), port.protocol)).collect()
        }
        _ => {
            let mappings = subject.app.port_mappings().unwrap_or_default();
            mappings.iter().map(|port| (port.name.as_deref(), port.protocol)).collect()
        }
    };
    let noun = subject.noun();
    let Some(position) = route.port.position(ports.iter().map(|(name, _)| *name)) else {
        let message = match (&route.port, ports.len().checked_sub(1)) {
            (_, None) => format!("the {noun} has no port that a route could lead to"),
            (PortSelector::Name(_), _) => format!("is not the name of a port of the {noun}"),
            (_, Some(last)) => format!(
                "must be the name of a port of the {noun} or its index (at most {last}), not a port number"
            ),
        };
        return found.require(false, at, message);
    };
    let (wrong, needed) =
        if route.udp_port.is_some() { (Protocol::Tcp, "UDP") } else { (Protocol::Udp, "TCP") };
    found.require(ports[position].1 != wrong, at, format!("must be a {needed} port of the {noun}"));
}
