//! The routes of a definition: those of its field `routes`, and those that the labels of marathon-lb and Traefik describe. Labels
//! never make a definition invalid. One that has no effect causes a warning, which does not quote its value.

mod exposure;
mod labels;
mod marathon_lb;
mod middlewares;
pub(super) mod rule_checks;
mod traefik;

use std::fmt;

use routes::RouteRules;

use crate::limits::ROUTE_PATH_BYTES_MAX;

pub use self::exposure::{TRAEFIK_LABEL, TraefikReach, is_traefik};
use self::labels::LabelReader;
pub(super) use self::labels::is_routing_label;
use super::model::{App, PortSelector, Publication, RouteDefinition};
use crate::validation::violation::Violation;

/// What a definition asks of the load balancer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppRouting {
    /// The routes, those of the field first.
    pub routes: Vec<AppRoute>,
    /// The labels that have no effect.
    pub warnings: Vec<Violation>,
    /// The labels of rules that cannot be applied. They are among the warnings.
    pub broken_rules: Vec<BrokenRule>,
}

/// A label whose rule cannot be applied.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokenRule {
    /// The key of the label.
    pub key: String,
    /// What is wrong with it.
    pub message: String,
    /// Whether its value is invalid. Otherwise it may be right for the proxy that it was written for.
    pub is_invalid: bool,
}

/// One address that leads to one port of an app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppRoute {
    /// Where clients send their traffic.
    pub address: RouteAddress,
    /// The port of the tasks that gets it.
    pub port: PortSelector,
    /// What has asked for the route.
    pub origin: RouteOrigin,
    /// How HTTP requests are handled.
    pub options: RouteOptions,
}

/// Where the load balancer takes the traffic of a route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RouteAddress {
    /// Requests on its ports for HTTP and HTTPS.
    Host {
        /// In lower case. It may begin with `*.`.
        host: String,
        /// The prefix of their paths; empty for all.
        path: String,
    },
    /// All plain HTTP requests on a port.
    HttpPort(u16),
    /// All connections to a port.
    Tcp(u16),
    /// All datagrams to a port.
    Udp(u16),
}

/// What has asked for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteOrigin {
    /// The entry of `routes` with this index.
    Field(usize),
    /// Labels that begin with `HAPROXY_`.
    MarathonLb,
    /// Labels that begin with `traefik.`.
    Traefik,
    /// `clusterctl dev`, which serves every app.
    Localhost,
}

/// How the requests of a route are handled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteOptions {
    /// Whether the path of the route is removed from requests.
    pub strip_prefix: bool,
    /// Whether the route is hidden from HTTPS.
    pub http_only: bool,
    /// Whether plain HTTP is redirected even if clients do not trust the certificate.
    pub redirect_to_https: bool,
    /// Whether responses have `Strict-Transport-Security`.
    pub hsts: bool,
    /// Whether a cookie keeps each client on one task.
    pub sticky: bool,
    /// Whether the tasks speak HTTP/2 without TLS.
    pub http2: bool,
    /// Whether the path is compared without regard to case.
    pub ignores_case: bool,
    /// Among the routes of a host, a higher priority wins over a longer path.
    pub priority: i32,
    /// How long a task may take to begin its response.
    pub timeout_seconds: Option<u32>,
    /// The name of the secret with the certificate and its key.
    pub certificate: Option<String>,
    /// Where all agents listen for a forwarded port; without it only those with an ingress do.
    pub publish: Option<Publication>,
    /// Whether tasks get the PROXY protocol.
    pub proxy_protocol: bool,
    /// Prefixes of which the first that matches is removed from requests.
    pub strip_prefixes: Vec<String>,
    /// `None` if there are none.
    pub rules: Option<Box<RouteRules>>,
    /// Whether it must not be served. It still claims its host, as it does for masters of 0.5.
    pub is_private: bool,
}

impl RouteOptions {
    fn restricts_access(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.restricts_access())
    }
}

impl App {
    /// Whether the definition has nothing to run, and only holds redirects.
    pub fn only_redirects(&self) -> bool {
        let has_tasks =
            self.cmd.is_some() || !self.args.is_empty() || self.container.is_some() || self.is_pod();
        !has_tasks && !self.routes.is_empty()
    }
}

impl AppRouting {
    /// Returns the routes of a definition.
    pub fn of(app: &App) -> Self {
        Self::read(app, true)
    }

    /// Without `has_rules`, labels give the routes that masters of 0.4 derive from them.
    pub fn read(app: &App, has_rules: bool) -> Self {
        let mut routes: Vec<AppRoute> = app.routes.iter().enumerate().map(|(n, it)| it.route(n)).collect();
        let mut reader = LabelReader::new(app, has_rules);
        if reader.is_empty() {
            return Self { routes, ..Self::default() };
        }
        marathon_lb::read(app, &mut reader);
        traefik::read(app, &mut reader);
        let labelled = reader.finish();
        // An entry takes the place of labels with its address, for example to name a certificate. That must not open the route.
        for AppRoute { address, options, .. } in
            routes.iter_mut().filter(|route| !route.options.restricts_access())
        {
            let same = labelled
                .routes
                .iter()
                .find(|other| other.address == *address && other.options.restricts_access());
            if let Some(guards) = same.and_then(|other| other.options.rules.clone()) {
                let RouteRules { allow, basic_auth, forward_auth, .. } = *guards;
                let own = options.rules.take().unwrap_or_default();
                options.rules = RouteRules { allow, basic_auth, forward_auth, ..*own }.boxed();
            }
        }
        routes.extend(labelled.routes);
        Self { routes, ..labelled }
    }
}

/// Returns [`AppRouting::broken_rules`] for an app with these labels of Traefik.
pub fn broken_label_rules(labels: &std::collections::BTreeMap<String, String>) -> Vec<BrokenRule> {
    AppRouting::of(&App { labels: labels.clone(), ..super::table::USUAL.clone() }).broken_rules
}

impl RouteDefinition {
    /// Returns the address of a valid entry.
    pub fn address(&self) -> RouteAddress {
        let path = self.path.as_deref().unwrap_or_default().trim_end_matches('/');
        match (self.tcp_port, self.udp_port) {
            (Some(port), _) => RouteAddress::Tcp(port),
            (_, Some(port)) => RouteAddress::Udp(port),
            _ => RouteAddress::of_host(self.host.as_deref().unwrap_or_default(), path),
        }
    }

    fn route(&self, index: usize) -> AppRoute {
        let Self { strip_prefix, http_only, sticky, http2, timeout_seconds, publish, .. } = *self;
        let mut rules = self.rules.clone();
        // Browsers send no password with a preflight, so the tasks cannot answer it.
        if rules.basic_auth.is_some() {
            let headers =
                rules.response_headers.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
            rules.cors = headers
                .filter(|(name, value)| name.starts_with("access-control-") && !value.is_empty())
                .collect();
        }
        let options = RouteOptions {
            strip_prefix,
            http_only,
            sticky,
            http2,
            timeout_seconds,
            publish,
            certificate: self.certificate.clone(),
            proxy_protocol: self.proxy_protocol,
            rules: rules.boxed(),
            ..RouteOptions::default()
        };
        AppRoute {
            address: self.address(),
            port: self.port.clone(),
            origin: RouteOrigin::Field(index),
            options,
        }
    }
}

impl AppRoute {
    /// Whether it asks for a password, which must not travel in the clear, whoever has certified its host.
    pub fn needs_https(&self) -> bool {
        let rules = self.options.rules.as_deref();
        let has_login = rules.is_some_and(|rules| rules.basic_auth.is_some() || rules.forward_auth.is_some());
        let leaves_machine = |host: &str| host != "localhost" && !host.ends_with(".localhost");
        has_login && !self.options.http_only && self.address.host().is_some_and(leaves_machine)
    }
}

impl RouteAddress {
    /// Returns the address of the requests for a host whose paths begin with `path`.
    pub fn of_host(host: &str, path: &str) -> Self {
        let path = if path == "/" { "" } else { path };
        Self::Host { host: host.to_ascii_lowercase(), path: path.to_owned() }
    }

    /// Returns the host, unless the address is a port.
    pub fn host(&self) -> Option<&str> {
        if let Self::Host { host, .. } = self { Some(host) } else { None }
    }

    /// Returns the prefix of the paths; empty if there is none.
    pub fn path(&self) -> &str {
        if let Self::Host { path, .. } = self { path } else { "" }
    }

    /// Whether the requests for `inner` match this address too, if paths are compared as text.
    fn covers(&self, inner: &Self) -> bool {
        inner.host() == self.host() && inner.path().starts_with(self.path())
    }

    /// Returns the port, unless the address is a host.
    pub fn port(&self) -> Option<u16> {
        match self {
            Self::Host { .. } => None,
            Self::HttpPort(port) | Self::Tcp(port) | Self::Udp(port) => Some(*port),
        }
    }

    /// Returns what only one group can have: the host, or the port as `5432/tcp`. Snapshots contain these names.
    pub fn claim(&self) -> String {
        match self {
            Self::Host { host, .. } => host.clone(),
            Self::HttpPort(port) | Self::Tcp(port) => format!("{port}/tcp"),
            Self::Udp(port) => format!("{port}/udp"),
        }
    }
}

impl fmt::Display for RouteAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.claim(), self.path())
    }
}

/// Whether a text is a host name (RFC 1035, section 2.3.4), possibly with `*` as its first label.
pub fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && label.trim_matches('-') == label
    };
    text.len() <= 253 && text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label)
}

/// Whether a text is the beginning of the paths of requests, and not meant as a pattern.
pub(super) fn is_path(text: &str) -> bool {
    text.starts_with('/')
        && text.len() <= ROUTE_PATH_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#*{}".contains(&byte))
        && text.split('/').all(|segment| segment != "..")
}
