//! Follows the state with the routing table, offers it to the sessions of agents that run an ingress, and publishes their
//! reports. While there is no such session, it does nothing.
//!
//! Agents without an ingress of their own get a table with only the published ports, and so no keys. While there are no such ports,
//! these agents are only remembered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use base::ids::AgentId;
use routes::{IngressReport, RoutingTable};
use state::State;

use super::AgentServer;
use super::ingress_tables::LatestTable;
use crate::context::MasterContext;
use crate::route_certificates;

/// Runs until the server's shutdown.
pub(super) async fn run(server: &AgentServer) {
    let feeding = async {
        while !server.shutdown.is_cancelled() {
            server.ingress_feed.wake.notified().await;
            feed(server).await;
            server.cluster.ingresses.store(Arc::default());
            server.cluster.ingress_backends.store(Arc::default());
            server.cluster.ingress_index.send_replace(None);
        }
    };
    server.shutdown.run_until_cancelled(feeding).await;
}

/// Runs until no ingress has a session.
async fn feed(server: &AgentServer) {
    let AgentServer { cluster, registry, ingress_feed, .. } = server;
    let (mut tables, mut built_at, mut idle) = (<[LatestTable; 2]>::default(), None, BTreeSet::new());
    loop {
        // Only the end of the wait matters, so entries that the state below already has need not be read.
        let (mut entries, begun) = (cluster.subscribe(), Instant::now());
        let state = cluster.state();
        let reports = current_reports(server, &mut idle, state.publishes_ports());
        if reports.is_empty() && idle.is_empty() {
            return;
        }
        if !reports.is_empty() && built_at.replace(state.index) != Some(state.index) {
            let (cluster, state) = (cluster.clone(), state.clone());
            let building = tokio::task::spawn_blocking(move || {
                let whole = build_table(&cluster, &state);
                let ports = whole.ports.iter().filter(|port| port.is_published).cloned().collect();
                tables[1].replace(RoutingTable { ports, ..RoutingTable::default() }, state.index);
                tables[0].replace(whole, state.index);
                tables
            });
            let Ok(built) = building.await else { return };
            tables = built;
        }
        drop(state);
        let [whole, published] = &mut tables;
        for (agent, report) in &reports {
            let table = if report.is_on_demand { &published.encoded } else { &whole.encoded };
            registry
                .with_session(agent, |connection| connection.update(|session| session.offer_table(table)));
        }
        let (on_demand, own): (BTreeMap<_, _>, BTreeMap<_, _>) =
            reports.clone().into_iter().partition(|(_, report)| report.is_on_demand);
        let reached = whole.confirm(&own);
        published.confirm(&on_demand);
        let mut backends = whole.backends(&own);
        backends.draining.extend(published.backends(&on_demand).draining);
        cluster.ingress_backends.store(if reports.is_empty() { Arc::default() } else { Arc::new(backends) });
        cluster.ingresses.store(Arc::new(reports));
        cluster.ingress_index.send_replace((!own.is_empty()).then_some(reached));
        ingress_feed.pause(begun, entries.recv()).await;
    }
}

/// Returns the reports of the agents that need a table. `idle` are those that need one only while the cluster `publishes` ports.
fn current_reports(
    server: &AgentServer,
    idle: &mut BTreeSet<AgentId>,
    publishes: bool,
) -> BTreeMap<AgentId, Arc<IngressReport>> {
    let mut agents = server.ingress_feed.take_reported();
    if publishes {
        agents.append(idle);
    }
    agents.extend(server.cluster.ingresses.load().keys().cloned());
    let reports = agents.into_iter().filter_map(|agent| {
        let mut report = None;
        server.registry.with_session(&agent, |connection| {
            report = connection.update(|session| session.ingress_report());
        });
        let report = report?;
        if report.is_idle() && !publishes {
            idle.insert(agent);
            return None;
        }
        Some((agent, report))
    });
    reports.collect()
}

fn build_table(cluster: &MasterContext, state: &State) -> RoutingTable {
    let mut table =
        state.routing_table(cluster.options.routing_scope, &|host| state.certificates.is_trusted(host));
    route_certificates::add_to_table(&mut table, cluster, state);
    table
}
