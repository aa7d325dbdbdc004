//! Follows the state with the table of the cluster network, offers it to the sessions of agents, and has subnets and addresses
//! assigned. While no agent has asked for the table, it does nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use base::ids::AgentId;
use spec::wire::network::{DEFAULT_POOLS, DEFAULT_TUNNEL_PORT, NetworkReport, NetworkSettings, NetworkTable};
use state::{Command, KillReason, NetworkCommand, State};
use tracing::debug;

use super::AgentServer;
use super::table_feed::PAUSE_MAX;
use super::table_parts::EncodedTable;

type NetworkReports = BTreeMap<AgentId, Arc<NetworkReport>>;

/// Runs until the server's shutdown.
pub(super) async fn run(server: &AgentServer) {
    let feeding = async {
        loop {
            server.network_feed.wake.notified().await;
            feed(server).await;
        }
    };
    server.shutdown.run_until_cancelled(feeding).await;
}

/// The latest table.
#[derive(Default)]
struct NetworkRound {
    table: Option<NetworkTable>,
    encoded: EncodedTable,
}

/// Runs until no agent that has reported has a session.
async fn feed(server: &AgentServer) {
    let AgentServer { cluster, network_feed, .. } = server;
    let (mut latest, mut built_at) = (NetworkRound::default(), None);
    let (mut refreshed_at, mut is_delivered) = (Instant::now(), false);
    loop {
        let (mut entries, begun) = (cluster.subscribe(), Instant::now());
        let reported = network_feed.take_reported();
        if !reported.is_empty() || refreshed_at.elapsed() >= PAUSE_MAX {
            (built_at, is_delivered) =
                (built_at.filter(|_| reported.is_empty()), is_delivered && reported.is_empty());
            cluster.network_reports.store(Arc::new(current_reports(server, reported)));
            refreshed_at = begun;
        }
        let reports = cluster.network_reports.load_full();
        if reports.is_empty() {
            return;
        }
        let (state, mut command) = (cluster.state(), None);
        let is_on_demand = cluster.options.is_network_on_demand;
        let may_change = state.network.is_some() || latest.table.is_some() || is_on_demand;
        if built_at.replace(state.index) != Some(state.index) && (may_change || latest.encoded.version == 0) {
            let (version, reports) = (latest.encoded.version, reports.clone());
            let building = tokio::task::spawn_blocking(move || {
                let table = state.network_table().map(|table| with_unready(table, &reports));
                if version == 0 || table != latest.table {
                    latest.encoded.replace(&table);
                }
                (NetworkRound { table, ..latest }, next_command(&state, &reports, is_on_demand))
            });
            let Ok(built) = building.await else { return };
            (latest, command) = built;
            is_delivered &= latest.encoded.version == version;
        }
        is_delivered = is_delivered || offer(server, &reports, &latest.encoded);
        if let Some(command) = command {
            // The table that follows from the command should not wait for a pause.
            match cluster.propose(command).await {
                Ok(_) => continue,
                Err(error) => debug!(%error, "the cluster network was not updated"),
            }
            built_at = None;
        }
        network_feed.pause(begun, entries.recv()).await;
    }
}

/// A machine that is not set up says why itself, and the others would only guess.
fn with_unready(mut table: NetworkTable, reports: &NetworkReports) -> NetworkTable {
    let unready: BTreeSet<_> =
        reports.values().filter(|report| !report.is_ready).filter_map(|report| report.key).collect();
    table.away.extend(
        table.machines.iter().filter(|machine| unready.contains(&machine.key)).map(|machine| machine.subnet),
    );
    table
}

fn next_command(state: &State, reports: &NetworkReports, is_on_demand: bool) -> Option<Command> {
    if state.network.is_none() && is_on_demand && state.needs_network() {
        let mut all =
            DEFAULT_POOLS.into_iter().map(|pool| NetworkSettings { pool, port: DEFAULT_TUNNEL_PORT });
        let free = all.clone().find(|it| reports.values().all(|report| it.overlap(&report.routes).is_none()));
        // If none is free, the agent says why.
        return free.or_else(|| all.next()).map(NetworkCommand::Enable).map(Command::Network);
    }
    let keys = reports.iter().filter_map(|(agent, report)| Some((agent.clone(), report.key?)));
    state.network_update(&keys.collect()).map(NetworkCommand::Update).map(Command::Network).or_else(|| {
        let tasks = state.stranded_tasks();
        (!tasks.is_empty()).then_some(Command::KillTasks { tasks, wipe: false, reason: KillReason::Outdated })
    })
}

/// Returns whether all agents are getting the table.
fn offer(server: &AgentServer, reports: &NetworkReports, table: &EncodedTable) -> bool {
    let sessions = reports.keys().filter_map(|agent| server.registry.session(agent));
    let late = sessions.filter(|it| !it.update(|session| session.network().is_none_or(|it| it.offer(table))));
    late.count() == 0
}

fn current_reports(server: &AgentServer, mut agents: BTreeSet<AgentId>) -> NetworkReports {
    agents.extend(server.cluster.network_reports.load().keys().cloned());
    let reports = agents.into_iter().filter_map(|agent| {
        let connection = server.registry.session(&agent)?;
        Some((agent, connection.update(|session| Some(session.network()?.report.clone()))?))
    });
    reports.collect()
}
