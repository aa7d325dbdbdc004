//! The part of the routing table that belongs to no app: the proxies in front, the route to the masters, and the withdrawn
//! ingresses.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use mutants::Mutant;
use routes::{HttpRoute, RouteRules, RoutingTable, WeightedBackend};

use crate::model::{MasterInfo, State};

/// What stands for the app in the route of the web UI and the API. It is no valid id.
pub const API_ROUTE: &str = "(api)";
/// The masters have limits of their own, and some requests wait for minutes.
const API_TIMEOUT_MILLIS: u32 = 3_600_000;
/// To ask a few other ingresses is enough.
const DOORS_MAX: usize = 8;

impl State {
    /// Returns this part, without certificates.
    pub fn cluster_routes(&self) -> RoutingTable {
        let settings = &self.certificates.ingress;
        let route = |host: &String| HttpRoute {
            app: API_ROUTE.to_owned(),
            hosts: vec![host.clone()],
            redirect_to_https: true,
            timeout_millis: Some(API_TIMEOUT_MILLIS),
            rules: Some(Box::new(RouteRules { https: true, ..RouteRules::default() })),
            backends: self.masters.values().filter_map(|master| api_backend(&master.info)).collect(),
            ..HttpRoute::default()
        };
        let routes = settings.api_host.iter().map(route).collect();
        let (withdrawn, doors) = (self.withdrawn_ingresses(), self.doors());
        RoutingTable { routes, front: settings.front.clone(), withdrawn, doors, ..RoutingTable::default() }
    }

    /// Returns the addresses at which an ingress that is behind can ask whether others are: those in the cluster, and outer ones in
    /// case that network is cut.
    fn doors(&self) -> Vec<SocketAddr> {
        let asked = Vec::from_iter(self.ingress_agents().take(DOORS_MAX));
        if asked.len() < 2 || mutants::is_enabled(Mutant::AskNobody) {
            return Vec::new();
        }
        let mut doors = BTreeSet::new();
        for info in asked.iter().map(|agent| &agent.info) {
            doors.extend(info.ingress_address());
            let outer = info.public_ingress_ips().next().or(info.outside.other_ips.first().copied());
            doors.extend(outer.zip(info.outside.ingress).map(|(ip, at)| SocketAddr::new(ip, at.port())));
        }
        doors.into_iter().collect()
    }

    /// Whether the API has this host. An app with a path of it would get the cookies of the web UI.
    pub fn is_api_host(&self, host: &str) -> bool {
        self.certificates.ingress.api_host.as_deref() == Some(host)
            && !mutants::is_enabled(Mutant::SharedApiHost)
    }
}

fn api_backend(master: &MasterInfo) -> Option<WeightedBackend> {
    let port = master.http.rsplit_once(':')?.1.parse().ok()?;
    let address = master.http.parse().unwrap_or(SocketAddr::new(master.rpc.ip(), port));
    Some(WeightedBackend { address, weight: 1 })
}
