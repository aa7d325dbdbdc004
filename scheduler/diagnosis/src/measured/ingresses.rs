//! What status and pages need of the reports of ingresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use routes::{IngressReport, ListenerKind};
use serde::{Deserialize, Serialize};
use spec::ids::AgentId;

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
}

impl From<&IngressReport> for IngressSummary {
    fn from(report: &IngressReport) -> Self {
        let address = |kind| report.listeners.iter().find(|it| it.kind == kind).map(|it| it.address);
        Self {
            http: address(ListenerKind::Http),
            https: address(ListenerKind::Https),
            is_on_demand: report.is_on_demand,
            problems: report.problems.iter().map(ToString::to_string).collect(),
        }
    }
}
