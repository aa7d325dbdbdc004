//! Notifies sessions of changes: applied entries go to the agents whose tasks they change; changes of the
//! masters, a change of the leader and clock ticks go to all. An agent that connects later gets the complete
//! set of its assignments.

use std::time::Instant;

use state::{AppliedEntry, Event};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use super::session::{SessionEnd, TICK};
use super::{AgentServer, assignments, master_addresses};

/// Runs until the server's shutdown.
pub(super) async fn run(server: &AgentServer) {
    let AgentServer { cluster, registry, shutdown, .. } = server;
    let (mut applied_entries, mut leadership) = (cluster.subscribe(), cluster.watch_leadership());
    let mut leader = cluster.current_leadership();
    let mut tick_interval = interval(TICK);
    tick_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Ok(()) = leadership.changed() => {
                leader = leadership.borrow_and_update().clone();
                registry.for_each(|connection| connection.update(|session| session.on_leadership(&leader)));
            }
            _ = tick_interval.tick() => {
                let now = Instant::now();
                registry.for_each(|connection| connection.update(|session| session.on_tick(now)));
                if let Some(authority) = cluster.tls.authority(&cluster.state()) {
                    registry.replace_certificates(authority);
                }
            }
            applied = applied_entries.recv() => match applied {
                Ok(applied) if leader.leading => notify_agents(server, &applied, leader.term),
                Ok(_) => {}
                Err(RecvError::Lagged(missed)) => {
                    warn!(missed, "dispatcher fell behind the log; closing all agent sessions");
                    registry.for_each(|connection| connection.update(|session| session.end(SessionEnd::ChangesMissed)));
                }
                Err(RecvError::Closed) => return,
            },
        }
    }
}

fn notify_agents(server: &AgentServer, applied: &AppliedEntry, term: u64) {
    for (agent, change) in assignments::changes(applied, term) {
        server
            .registry
            .with_session(&agent, |connection| connection.update(|session| session.on_change(change)));
    }
    let state = server.cluster.state();
    for event in &applied.events {
        if let Event::AgentLost { agent } = event
            && state.is_revoked(&agent.info)
        {
            server.registry.with_session(&agent.id, |connection| {
                connection.update(|session| session.end(SessionEnd::Revoked));
            });
        }
    }
    if !applied.events.contains(&Event::MastersChanged) {
        return;
    }
    if let Some(masters) = master_addresses::masters_message(&state) {
        let level = state.feature_level();
        server.registry.for_each(|connection| {
            connection.update(|session| session.on_masters(&masters, level));
        });
    }
}
