//! The routing table.

mod withheld;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::front::FrontProxies;
use crate::rules::{RouteRules, is_default};

/// Where an ingress says whether balancers are to send visitors to it.
pub const READINESS_PATH: &str = "/.well-known/gantry-ready";
/// A header in that answer, unless the ingress has just heard from the leader.
pub const LEADERLESS_HEADER: &str = "gantry-leaderless";

/// Everything that an ingress serves. Whoever builds it has decided who owns each host and port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutingTable {
    /// The HTTP routes. [`crate::RouteIndex`] says which one a request takes.
    #[serde(deserialize_with = "withheld::routes")]
    pub routes: Vec<HttpRoute>,
    /// The ports that are forwarded as they are. Of two with the same number and transport, the first counts.
    #[serde(deserialize_with = "withheld::ports")]
    pub ports: Vec<PortRoute>,
    /// Certificates by server name, in the forms of [`crate::HostMap`]. `*` also serves clients that send no name.
    pub certificates: BTreeMap<String, PemCertificate>,
    /// The key authorizations of pending ACME HTTP-01 challenges, by token.
    pub challenges: BTreeMap<String, String>,
    /// The proxies in front.
    #[serde(skip_serializing_if = "is_default")]
    pub front: FrontProxies,
    /// The HTML that replaces the ingress's own pages, by [`crate::PageKind::key`]. That of the innermost group counts.
    #[serde(skip_serializing_if = "is_default")]
    pub pages: BTreeMap<String, String>,
    /// The machines whose ingresses serve on, but tell balancers that they are not ready. An ingress gets only its own.
    #[serde(skip_serializing_if = "is_default")]
    pub withdrawn: Vec<IpAddr>,
    /// Where an ingress that is behind asks whether others are.
    #[serde(skip_serializing_if = "is_default")]
    pub doors: Vec<SocketAddr>,
}

impl RoutingTable {
    /// Returns the addresses of all backends. One that several routes have is repeated.
    pub fn backends(&self) -> impl Iterator<Item = SocketAddr> {
        let of_routes = self.routes.iter().flat_map(|route| &route.backends);
        of_routes.chain(self.ports.iter().flat_map(|port| &port.backends)).map(|backend| backend.address)
    }

    /// Returns the addresses of the tasks that the masters have not given up, also of those that get no new traffic.
    pub fn alive(&self) -> impl Iterator<Item = SocketAddr> {
        let of_routes = self.routes.iter().map(|route| (&route.alive, &route.backends));
        of_routes.chain(self.ports.iter().map(|port| (&port.alive, &port.backends))).flat_map(
            |(alive, backends)| {
                let listed = backends.iter().filter(|_| alive.is_none()).map(|backend| backend.address);
                alive.iter().flatten().copied().chain(listed)
            },
        )
    }
}

/// The requests that go to one port of an app.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpRoute {
    /// The id of the app or pod, for metrics and the records of requests.
    pub app: String,
    /// Host names without a port, in the forms of [`crate::HostMap`].
    pub hosts: Vec<String>,
    /// The prefix of the path. Empty or `/` matches every path.
    pub path: String,
    /// How `path` is compared.
    pub path_match: PathMatch,
    /// Among the routes of a host, a higher priority wins over a longer path.
    pub priority: i32,
    /// A port of its own, where the route takes every request in plain HTTP, whatever its host and path.
    pub port: Option<u16>,
    /// Removes `path` from the request, and passes it in `X-Forwarded-Prefix`.
    pub strip_prefix: bool,
    /// Hides the route from HTTPS.
    pub http_only: bool,
    /// Answers plain HTTP with a redirect, if the ingress serves HTTPS.
    pub redirect_to_https: bool,
    /// Adds `Strict-Transport-Security` to responses over HTTPS.
    pub hsts: bool,
    /// The name of a cookie that keeps a client on one backend. Routes of one host need different names, unless their
    /// backends are the same.
    pub sticky_cookie: Option<String>,
    /// How long a request may make no progress before its response begins. The ingress has a default.
    pub timeout_millis: Option<u32>,
    /// What the backends speak.
    pub protocol: BackendProtocol,
    /// The tasks that are ready. Without any, requests get 503.
    pub backends: Vec<WeightedBackend>,
    /// Which task each of these is.
    #[serde(skip_serializing_if = "is_default")]
    pub tasks: BTreeMap<SocketAddr, BackendTask>,
    /// The tasks that the masters have not given up, unless these are just the backends. Connections to them outlast an outage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alive: Option<Vec<SocketAddr>>,
    /// Prefixes of which the first that matches is removed, as `strip_prefix` removes `path`.
    #[serde(skip_serializing_if = "is_default")]
    pub strip_prefixes: Vec<String>,
    /// `None` if it has none.
    #[serde(skip_serializing_if = "is_default")]
    pub rules: Option<Box<RouteRules>>,
    /// The ready tasks of the authentication service, if that is an app.
    #[serde(skip_serializing_if = "is_default")]
    pub auth_backends: Vec<WeightedBackend>,
    /// During maintenance, the clients that are still served.
    #[serde(skip_serializing_if = "is_default")]
    pub maintenance: Option<Vec<IpNet>>,
    /// The roots that must have certified the IP addresses of HTTPS backends, in PEM format. Without them any certificate is taken.
    #[serde(skip_serializing_if = "is_default")]
    pub backend_ca: Option<String>,
    /// Empty, except while a table of 0.7 is read.
    #[serde(skip_serializing_if = "is_default")]
    pub withheld: Vec<WeightedBackend>,
}

impl HttpRoute {
    /// See [`RouteRules::restricts_access`].
    pub fn restricts_access(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.restricts_access())
    }
}

/// How the path of a route is compared with that of a request, once both are [normalized](crate::paths::normalize).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PathMatch {
    /// `/api` matches `/api` and `/api/x`, but not `/apiary`.
    #[default]
    Segments,
    /// `/api` also matches `/apiary`, as in marathon-lb and Traefik.
    Text,
    /// Like `Text`, without regard to case.
    TextIgnoringCase,
}

/// The protocol between an ingress and the backends of a route, which is independent of the client's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackendProtocol {
    /// HTTP/1.1.
    #[default]
    Http1,
    /// HTTP/2 without TLS, as gRPC needs it. Upgrades such as WebSocket still use HTTP/1.1.
    H2c,
}

/// One task behind a route or a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WeightedBackend {
    /// Where the task listens.
    pub address: SocketAddr,
    /// Its share of the requests, relative to the other backends. With 0 it keeps only its sticky clients.
    pub weight: u16,
}

/// What the record of a request says about its backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendTask {
    /// The id of the task.
    pub id: String,
    /// The version of the change that has brought its definition.
    pub version: String,
}

/// A port of the ingress whose connections or datagrams go to an app.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct PortRoute {
    /// The id of the app or pod, for metrics.
    pub app: String,
    /// The port on which the ingress listens.
    pub port: u16,
    /// What is forwarded.
    pub transport: PortTransport,
    /// Whether the ingress listens only on 127.0.0.1.
    pub is_loopback: bool,
    /// Whether agents without an ingress of their own serve it too.
    pub is_published: bool,
    /// Whether each connection to a backend begins with a header of the PROXY protocol.
    #[serde(skip_serializing_if = "is_default")]
    pub proxy_protocol: bool,
    /// See [`HttpRoute::withheld`].
    #[serde(skip_serializing_if = "is_default")]
    pub withheld: Vec<WeightedBackend>,
    /// The tasks that are ready.
    pub backends: Vec<WeightedBackend>,
    /// See [`HttpRoute::alive`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alive: Option<Vec<SocketAddr>>,
}

/// The transport protocol of a forwarded port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PortTransport {
    /// Each connection goes to one backend.
    #[default]
    Tcp,
    /// The datagrams from one address and port go to one backend.
    Udp,
}

/// A certificate and its private key.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct PemCertificate {
    /// The server's certificate, followed by the intermediate ones.
    pub chain: String,
    /// The key, as PKCS #8, PKCS #1 or SEC 1. It may be the same text as `chain`, if that contains both.
    pub key: String,
}

impl fmt::Debug for PemCertificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PemCertificate").finish_non_exhaustive()
    }
}
