//! What pages are made from, and whom they are made for.

use std::sync::Arc;

use base::time::Timestamp;
use diagnosis::measured::master_status::MasterStatus;
use diagnosis::problems::SilentTasks;
use planner::control::ControlSettings;
use spec::primitives::cluster_label::ClusterLabel;
use spec::validation::features::Features;
use state::{AppliedEntry, State};
use views::json::cluster_status::Exposure;
use views::json::measured_agents::MeasuredAgents;
use views::request::principal::Principal;
use views::request::query_params::QueryParams;

/// What pages are made from.
#[derive(Clone, Copy, Debug)]
pub struct PageContext<'a> {
    /// What the client may see of the state.
    pub state: &'a Arc<State>,
    /// The state with what the client may not see: only for names in DNS, which are the same for all clients.
    pub whole: &'a State,
    /// What the leader has measured of agents; empty if it did not answer.
    pub measured: &'a MeasuredAgents,
    /// The tasks on agents that do not answer.
    pub silent: &'a SilentTasks,
    /// The masters; `None` while they cannot be asked.
    pub masters: Option<&'a [MasterStatus]>,
    /// The cluster network; `None` for pages that do not show it, and if the leader did not answer.
    pub network: Option<&'a api::NetworkStatus>,
    /// The latest entries of the log with events, the newest first; empty for pages that do not need them.
    pub latest: &'a [Arc<AppliedEntry>],
    /// The options of the master that makes the page.
    pub options: ShownOptions<'a>,
    /// The optional features that documents may use.
    pub features: &'a Features,
    /// How the state compares with that of the leader.
    pub freshness: StateFreshness,
    /// Who has asked for the page.
    pub principal: Viewer<'a>,
    /// The query of the address.
    pub query: &'a QueryParams,
    /// The time of the request.
    pub now: Timestamp,
}

impl PageContext<'_> {
    /// Returns the host name for a master that is named by its IP address, if the agent there has one; otherwise its name.
    pub(crate) fn master_host<'n>(&'n self, name: &'n str) -> &'n str {
        let Ok(ip) = name.parse::<std::net::IpAddr>() else { return name };
        self.state
            .agents
            .values()
            .find(|agent| agent.info.ip == ip)
            .map_or(name, |agent| &agent.info.hostname)
    }

    /// Whether the leader has sent what it has measured. Otherwise nothing is known of the use and the conditions of agents.
    pub(crate) fn has_measurements(&self) -> bool {
        matches!(self.freshness, StateFreshness::Current | StateFreshness::Behind(_))
    }
}

/// The client that a page is made for.
#[derive(Clone, Copy, Debug)]
pub struct Viewer<'a> {
    /// Who it is.
    pub principal: &'a Principal,
    /// Returns why the REST API would refuse a client this method at this address.
    pub refusal: fn(&Principal, &str, &str) -> Option<String>,
}

impl Viewer<'_> {
    pub(crate) fn refusal(&self, method: &str, url: &str) -> Option<String> {
        (self.refusal)(self.principal, method, url)
    }
}

impl std::ops::Deref for Viewer<'_> {
    type Target = Principal;

    fn deref(&self) -> &Principal {
        self.principal
    }
}

/// What pages show of the options of a master.
#[derive(Clone, Copy, Debug)]
pub struct ShownOptions<'a> {
    /// The name of the master.
    pub name: &'a str,
    /// The name of the cluster.
    pub label: Option<&'a ClusterLabel>,
    /// The DNS domain and its settings.
    pub zone: &'a spec::dns::ZoneSettings,
    /// The settings of the control loop.
    pub control: &'a ControlSettings,
    /// Who can reach the master.
    pub exposure: Exposure,
}

/// How the state of a page compares with that of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateFreshness {
    /// It has everything that the leader had applied when the page was asked for.
    Current,
    /// It lacks this many entries of the log.
    Behind(u64),
    /// The leader was not asked, or did not answer.
    Unknown,

    /// There is no leader.
    Leaderless,
}
