//! What status and pages need of the reports of ingresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base::ids::AgentId;
use routes::{IngressProblem, IngressReport, ListenAddress, ListenerKind};
use serde::{Deserialize, Serialize};
use spec::app::routing::RouteAddress;

/// The connected agents that run an ingress.
pub type IngressSummaries = BTreeMap<AgentId, IngressSummary>;

/// An ingress without its traffic, which names the apps of all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressSummary {
    /// Where it listens for HTTP.
    pub http: Option<SocketAddr>,
    /// Where it listens for HTTPS.
    pub https: Option<SocketAddr>,
    /// Whether it only serves published ports.
    pub is_on_demand: bool,
    /// What it cannot do. These are texts, so that a master of another release can read them.
    pub problems: Vec<String>,
    /// The sockets on which it cannot listen.
    pub unbound: Vec<ListenAddress>,
}

impl IngressSummary {
    /// Whether it cannot listen on the port of a route.
    pub fn lacks_port_of(&self, route: &RouteAddress) -> bool {
        self.unbound.iter().any(|it| {
            Some(it.address.port()) == route.port()
                && (it.kind == ListenerKind::Udp) == matches!(route, RouteAddress::Udp(_))
        })
    }
}

impl From<&IngressReport> for IngressSummary {
    fn from(report: &IngressReport) -> Self {
        let address = |kind| report.listeners.iter().find(|it| it.kind == kind).map(|it| it.address);
        let unbound = report.problems.iter().filter_map(|problem| match problem {
            IngressProblem::Listen { listener, .. } => Some(*listener),
            _ => None,
        });
        Self {
            unbound: unbound.collect(),
            http: address(ListenerKind::Http),
            https: address(ListenerKind::Https),
            is_on_demand: report.is_on_demand,
            problems: report.problems.iter().map(ToString::to_string).collect(),
        }
    }
}
