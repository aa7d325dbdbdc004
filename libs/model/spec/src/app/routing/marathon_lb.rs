//! Reads the labels of marathon-lb, as a balancer that serves the group `external` would.

use routes::{BasicAuth, RouteRules, parse_network};

use super::labels::{LabelReader, MARATHON_LB, RESTRICTS_ACCESS, RoutingLabel};
use super::{AppRoute, RouteAddress, RouteOptions, RouteOrigin, is_host, is_path, rule_checks};
use crate::app::model::{App, DeclaredPort, HealthProtocol, PortSelector, Protocol};

/// An ingress faces the public, so the usual other group, `internal`, must not appear there.
const SERVED_GROUP: &str = "external";
const ACCESS_LABELS: [&str; 3] = ["AUTH", "BACKEND_NETWORK_ALLOWED_ACL", "BIND_ADDR"];

pub(super) fn read<'a>(app: &'a App, reader: &mut LabelReader<'a>) {
    let of_app = reader.take("HAPROXY_GROUP");
    let ports = app.ports();
    if let Some(group) = of_app.filter(|_| ports.is_empty()) {
        reader.warn(group, "has no effect without a port");
    }
    for (index, port) in (0..=u16::MAX).zip(&ports) {
        let mut labels = PortLabels { prefix: format!("{MARATHON_LB}{index}_"), index, reader: &mut *reader };
        if labels.is_published(of_app)
            && let Some((rules, restriction)) = labels.rules()
        {
            labels.add_routes(app, port, rules, restriction);
        } else {
            labels.reader.skip(&labels.prefix);
        }
    }
}

/// The labels of one port.
struct PortLabels<'r, 'a> {
    prefix: String,
    index: u16,
    reader: &'r mut LabelReader<'a>,
}

impl<'a> PortLabels<'_, 'a> {
    fn take(&mut self, name: &str) -> Option<RoutingLabel<'a>> {
        self.reader.take(&format!("{}{name}", self.prefix))
    }

    fn parsed<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        let label = self.take(name)?;
        self.reader.parsed(label, expected, parse)
    }

    /// For marathon-lb every other word is false, also `1` and `on`.
    fn flag(&mut self, name: &str) -> Option<bool> {
        let value = self.take(name)?.value;
        Some(["true", "t", "yes", "y"].iter().any(|word| value.eq_ignore_ascii_case(word)))
    }

    fn is_published(&mut self, group_of_app: Option<RoutingLabel<'a>>) -> bool {
        if self.flag("ENABLED") == Some(false) {
            return false;
        }
        let obstacle = match self.take("GROUP").or(group_of_app) {
            None => {
                let first = self.reader.keys(&self.prefix).first().and_then(|key| self.reader.take(key));
                let Some(first) = first else { return false };
                Some((first, "has no effect without the label HAPROXY_GROUP=external"))
            }
            Some(group) if group.value.split(',').any(|name| name == SERVED_GROUP) => {
                let unsupported = if self.reader.has_rules { &["BIND_ADDR"][..] } else { &ACCESS_LABELS };
                unsupported.iter().find_map(|name| self.take(name)).map(|label| (label, RESTRICTS_ACCESS))
            }
            Some(group) => {
                Some((group, "has no effect: the built-in load balancer only serves the group external"))
            }
        };
        if let Some((label, message)) = obstacle {
            self.reader.warn(label, message);
        }
        obstacle.is_none()
    }

    /// Returns the rules of the port with one of their labels, or `None` if they cannot be applied.
    fn rules(&mut self) -> Option<(RouteRules, Option<RoutingLabel<'a>>)> {
        let mut rules = RouteRules::default();
        let acl = self.take("BACKEND_NETWORK_ALLOWED_ACL");
        if let Some(label) = acl {
            let networks: Option<_> = label.value.split_whitespace().map(parse_network).collect();
            rules.allow = Some(
                networks.or_else(|| self.reader.refuse(label, "must be networks, separated by spaces"))?,
            );
        }
        let auth = self.take("AUTH");
        if let Some(label) = auth {
            let (realm, user) = label
                .value
                .split_once(':')
                .or_else(|| self.reader.refuse(label, "must be REALM:NAME:HASH"))?;
            rules.basic_auth =
                Some(BasicAuth { realm: Some(realm.into()), users: user.into(), ..BasicAuth::default() });
        }
        match auth.or(acl).zip(rule_checks::violations(&rules).pop()) {
            Some((label, violation)) => self.reader.refuse(label, &violation.message),
            None => Some((rules, auth.or(acl))),
        }
    }

    fn add_routes(
        &mut self,
        app: &App,
        port: &DeclaredPort<'_>,
        rules: RouteRules,
        restriction: Option<RoutingLabel<'a>>,
    ) {
        let hosts =
            self.parsed("VHOST", "a list of host names, separated by commas", hosts).unwrap_or_default();
        let is_checked = app.health_checks.iter().any(|check| {
            check.protocol == HealthProtocol::Http
                && (check.port.is_some() || check.port_index == Some(self.index.into()))
        });
        let mode = self.parsed("MODE", "http or tcp", |mode| ["http", "tcp"].contains(&mode).then_some(mode));
        let is_http = mode.map_or(is_checked || !hosts.is_empty(), |mode| mode == "http");
        let options = RouteOptions {
            sticky: self.flag("STICKY") == Some(true),
            rules: rules.boxed(),
            ..RouteOptions::default()
        };
        if !hosts.is_empty() && port.protocol != Protocol::Udp {
            self.add_hosts(&hosts, options.clone());
        }
        let number = self.parsed("PORT", "a port number", |text| text.parse::<u16>().ok());
        // Pods have no service ports, and that of an app is 0 until it is assigned.
        let number = number.unwrap_or(if app.is_pod() { 0 } else { port.service_port });
        let stream = if is_http { RouteAddress::HttpPort(number) } else { RouteAddress::Tcp(number) };
        if let Some(label) = restriction.filter(|_| !is_http || port.protocol != Protocol::Tcp) {
            return self.reader.warn(label, "only works for HTTP, so the service port is not served");
        }
        let addresses = match port.protocol {
            _ if number == 0 => vec![],
            Protocol::Tcp => vec![stream],
            Protocol::Udp => vec![RouteAddress::Udp(number)],
            Protocol::UdpTcp => vec![stream, RouteAddress::Udp(number)],
        };
        let index = self.index;
        self.reader.add(addresses.into_iter().map(|address| route(address, index, options.clone())));
    }

    fn add_hosts(&mut self, hosts: &[&str], mut options: RouteOptions) {
        let mut prefixes = vec![""];
        if let Some(label) = self.take("PATH") {
            // Without its paths the app would get the requests of others on the same host.
            let Some(given) = self.reader.parsed(label, "a list of paths, separated by spaces", paths) else {
                return;
            };
            (prefixes, options.ignores_case, options.priority) = (given, label.value.starts_with("-i"), 1);
        }
        let weight = self.parsed("BACKEND_WEIGHT", "a whole number", |text| text.parse::<i32>().ok());
        options.priority = weight.filter(|weight| *weight != 0).unwrap_or(options.priority);
        options.redirect_to_https = self.flag("REDIRECT_TO_HTTPS") == Some(true);
        options.hsts = self.flag("USE_HSTS") == Some(true);
        let stripped =
            self.parsed("HTTP_BACKEND_PROXYPASS_PATH", "a path that the app is served at", |text| {
                let path = text.trim_end_matches('/');
                let is_served = prefixes.iter().any(|prefix| path.starts_with(prefix.trim_end_matches('/')));
                (is_path(text) && is_served).then_some(path)
            });
        // A route can only strip its own path, so a longer one needs a route of its own.
        let is_stripped = |prefix: &str| stripped == Some(prefix.trim_end_matches('/'));
        if !prefixes.iter().copied().any(is_stripped) {
            prefixes.extend(stripped);
        }
        let index = self.index;
        let addresses = hosts.iter().flat_map(|host| prefixes.iter().map(move |path| (*host, *path)));
        self.reader.add(addresses.map(|(host, path)| {
            let options = RouteOptions { strip_prefix: is_stripped(path), ..options.clone() };
            route(RouteAddress::of_host(host, path), index, options)
        }));
    }
}

fn route(address: RouteAddress, index: u16, options: RouteOptions) -> AppRoute {
    AppRoute { address, port: PortSelector::Index(index), origin: RouteOrigin::MarathonLb, options }
}

fn hosts(text: &str) -> Option<Vec<&str>> {
    text.split(',').map(str::trim).map(|host| is_host(host).then_some(host)).collect()
}

fn paths(text: &str) -> Option<Vec<&str>> {
    let paths: Vec<&str> = text.strip_prefix("-i").unwrap_or(text).split_whitespace().collect();
    (!paths.is_empty() && paths.iter().copied().all(is_path)).then_some(paths)
}
