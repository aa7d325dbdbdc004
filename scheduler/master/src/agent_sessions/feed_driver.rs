//! Runs the rounds of the [`TableFeed`], passes its updates to the sessions, and publishes their reports. While no agent has
//! subscribed, it does nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use parking_lot::Mutex;
use system::tasks::spawn_blocking;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::debug;

use super::AgentServer;
use super::connection::Connection;
use super::session::SessionEnd;
use crate::context::MasterContext;
use crate::route_certificates;
use crate::table_feed::{FeedInput, FeedRound, Subscriber, TableFeed, TableUpdates};

/// Shortest time between two rounds. Entries and reports that come meanwhile are handled together.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The pause is also this many times as long as the round, so that rounds take at most a fifth of a processor.
const PAUSE_FACTOR: u32 = 4;
/// A round updates as many sessions as have this time in its pause, and every ingress. The others follow in the next rounds, so a
/// release, which waits for the ingresses, doesn't also wait for a thousand other agents.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(25);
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
        self.reported.lock().insert(agent.clone());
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

/// Copies of the sessions' parts in the feed, in order of their agents, so that a round locks only those that may have changed.
#[derive(Default)]
struct Sessions {
    subscribers: Vec<(AgentId, Subscriber)>,
    connections: Vec<Arc<Connection>>,
    /// The position of the first one that the last round has left out.
    next: usize,
}

impl Sessions {
    fn refresh(&mut self, server: &AgentServer) {
        let mut agents = std::mem::take(&mut *server.feed_reports.reported.lock());
        for ((agent, subscriber), connection) in self.subscribers.iter().zip(&self.connections) {
            agents.extend(
                (subscriber.has_message() || connection.closed.is_cancelled()).then(|| agent.clone()),
            );
        }
        for agent in agents {
            let copy = |connection: &Connection| connection.update(|session| session.subscriber().clone());
            match (
                self.subscribers.binary_search_by(|(other, _)| other.cmp(&agent)),
                server.registry.session(&agent),
            ) {
                (Ok(at), Some(connection)) => {
                    (self.subscribers[at].1, self.connections[at]) = (copy(&connection), connection)
                }
                (Ok(at), None) => drop((self.subscribers.remove(at), self.connections.remove(at))),
                (Err(at), Some(connection)) => {
                    self.subscribers.insert(at, (agent, copy(&connection)));
                    self.connections.insert(at, connection);
                }
                (Err(_), None) => {}
            }
        }
    }

    /// Updates all ingresses, and so many others in turn. Returns whether any are left out.
    fn send(&mut self, updates: Vec<TableUpdates>, mut others: u128) -> bool {
        let mut due =
            Vec::from_iter(updates.into_iter().enumerate().filter(|(_, updates)| !updates.is_empty()));
        let is_ingress = |it: &Subscriber| it.ingress.as_ref().is_some_and(|report| !report.is_on_demand);
        due.sort_by_cached_key(|(at, _)| (!is_ingress(&self.subscribers[*at].1), *at < self.next));
        for (at, updates) in due {
            let subscriber = &mut self.subscribers[at].1;
            if others == 0 {
                self.next = at;
                return true;
            }
            others -= u128::from(!is_ingress(subscriber));
            *subscriber = self.connections[at].update(|session| {
                session.subscriber().send(updates);
                session.subscriber().clone()
            });
        }
        false
    }
}

/// Runs until no subscriber has a session.
async fn run_rounds(server: &AgentServer) {
    let AgentServer { cluster, registry, feed_reports, .. } = server;
    let mut feed = TableFeed::default();
    let mut sessions = Sessions::default();
    loop {
        // Only the end of the wait matters, so entries that the round's state already has need not be read.
        let mut entries = cluster.subscribe();
        let begun = Instant::now();
        sessions.refresh(server);
        if sessions.subscribers.is_empty() {
            return;
        }
        let is_busy = sessions.subscribers.iter().any(|(_, subscriber)| subscriber.has_message());
        let context = cluster.clone();
        let deriving = spawn_blocking(move || {
            (next_round(&mut feed, &context, &sessions.subscribers), (feed, sessions))
        });
        let Ok((mut round, returned)) = deriving.await else {
            // The versions that the sessions have mean nothing to the next feed.
            return registry
                .for_each(|connection| connection.update(|session| session.end(SessionEnd::ChangesMissed)));
        };
        (feed, sessions) = returned;
        // The control loop must know of a backend before an ingress does.
        publish(cluster, &mut round);
        let pause = (begun.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        let is_behind = sessions.send(round.updates, pause.as_micros() / PAUSE_PER_SESSION.as_micros());
        if let Some(release) = round.release
            && let Err(error) = cluster.propose(release).await
        {
            debug!(%error, "the addresses of ended tasks were not released");
        }
        if let Some(command) = round.command {
            // The table that follows from the command should not wait for a pause.
            match cluster.propose(command).await {
                Ok(_) => continue,
                Err(error) => debug!(%error, "the cluster network was not updated"),
            }
        }
        sleep(pause).await;
        if is_behind {
            continue;
        }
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
