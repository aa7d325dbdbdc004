//! Runs the rounds of the [`TableFeed`], passes its updates to the sessions, and publishes their reports. While no agent has
//! subscribed, it does nothing.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::ids::AgentId;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;

use super::AgentServer;
use super::session::SessionEnd;
use crate::context::MasterContext;
use crate::route_certificates;
use crate::table_feed::{FeedInput, FeedRound, Subscriber, TableFeed};

/// Shortest time between two rounds. Entries and reports that come meanwhile are handled together.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The pause is also this many times as long as the round, so that rounds take at most a fifth of a processor.
const PAUSE_FACTOR: u32 = 4;
/// And it leaves each session this time to send its update.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(50);
/// Longest time between two rounds, in which sessions that have ended are noticed.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The same while a session is busy with an earlier update.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// The agents that have reported since the last round.
#[derive(Debug, Default)]
pub(super) struct FeedReports {
    reported: Mutex<BTreeSet<AgentId>>,
    wake: Notify,
}

impl FeedReports {
    pub(super) fn on_report(&self, agent: &AgentId) {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner).insert(agent.clone());
        self.wake.notify_one();
    }
}

/// Runs until the server's shutdown.
pub(super) async fn run(server: &AgentServer) {
    let feeding = async {
        loop {
            server.feed_reports.wake.notified().await;
            run_rounds(server).await;
            publish(&server.cluster, &mut FeedRound::default());
        }
    };
    server.shutdown.run_until_cancelled(feeding).await;
}

/// Runs until no subscriber has a session.
async fn run_rounds(server: &AgentServer) {
    let AgentServer { cluster, registry, feed_reports, .. } = server;
    let mut feed = TableFeed::default();
    let mut agents = BTreeSet::new();
    loop {
        // Only the end of the wait matters, so entries that the round's state already has need not be read.
        let mut entries = cluster.subscribe();
        let begun = Instant::now();
        agents.append(&mut feed_reports.reported.lock().unwrap_or_else(PoisonError::into_inner));
        let sessions = agents.into_iter().filter_map(|agent| {
            let connection = registry.session(&agent)?;
            Some(((agent, connection.update(|session| session.subscriber().clone())), connection))
        });
        let (subscribers, connections): (Vec<_>, Vec<_>) = sessions.unzip();
        agents = subscribers.iter().map(|(agent, _)| agent.clone()).collect();
        if agents.is_empty() {
            return;
        }
        let is_busy = subscribers.iter().any(|(_, subscriber)| subscriber.has_message());
        let context = cluster.clone();
        let deriving = spawn_blocking(move || (next_round(&mut feed, &context, &subscribers), feed));
        let Ok((mut round, returned)) = deriving.await else {
            // The versions that the sessions have mean nothing to the next feed.
            return registry
                .for_each(|connection| connection.update(|session| session.end(SessionEnd::ChangesMissed)));
        };
        feed = returned;
        // The control loop must know of a backend before an ingress does.
        publish(cluster, &mut round);
        let pause = (begun.elapsed() * PAUSE_FACTOR).max(PAUSE_PER_SESSION * agents.len() as u32);
        for (connection, updates) in connections.into_iter().zip(round.updates) {
            connection.update(|session| session.subscriber().send(updates));
        }
        if let Some(command) = round.command {
            // The table that follows from the command should not wait for a pause.
            match cluster.propose(command).await {
                Ok(_) => continue,
                Err(error) => debug!(%error, "the cluster network was not updated"),
            }
        }
        sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        tokio::select! {
            _ = entries.recv() => {}
            () = feed_reports.wake.notified() => {}
            () = sleep(if is_busy { BUSY_PAUSE } else { PAUSE_MAX }) => {}
        }
    }
}

fn next_round(
    feed: &mut TableFeed,
    cluster: &MasterContext,
    subscribers: &[(AgentId, Subscriber)],
) -> FeedRound {
    let state = cluster.state();
    feed.round(&FeedInput {
        state: state.clone(),
        subscribers,
        scope: cluster.options.routing_scope,
        is_network_on_demand: cluster.options.is_network_on_demand,
        certify: &|table| {
            route_certificates::add_to_table(table, cluster, &state);
            add_passwords(table, cluster, &state);
        },
        has_key: cluster.tls.cluster_key().is_some(),
    })
}

fn publish(cluster: &MasterContext, round: &mut FeedRound) {
    cluster.network_reports.store(round.network_reports.clone());
    cluster.ingress_backends.store(Arc::new(std::mem::take(&mut round.backends)));
    cluster.ingresses.store(Arc::new(std::mem::take(&mut round.ingresses)));
    cluster.ingress_index.send_replace(round.ingress_index);
}

/// Fills in the users of basic authentication from secrets. If one cannot be read there are none, so nobody gets in.
fn add_passwords(table: &mut routes::RoutingTable, cluster: &MasterContext, state: &state::State) {
    for route in &mut table.routes {
        let Some(auth) = route.rules.as_mut().and_then(|rules| rules.basic_auth.as_mut()) else { continue };
        let Some(name) = &auth.secret else { continue };
        let purpose = state::secret_purpose(name.trim_start_matches('/'));
        let secret = state.secret_for(&route.app, name);
        let text = secret.and_then(|secret| cluster.tls.cluster_key()?.open(&purpose, &secret.sealed));
        auth.users = spec::reader::decode_lossy(&text.unwrap_or_default());
    }
}
