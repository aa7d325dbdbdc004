//! Notifies sessions of changes: applied entries go to the agents whose tasks they change; changes of the
//! masters, a change of the leader and clock ticks go to all. An agent that connects later gets the complete
//! set of its assignments.

use std::time::Instant;

use spec::wire::Assignments;
use state::{AppliedEntry, Event};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use super::bursts::{Bursts, ByAgent};
use super::session::{SessionEnd, TICK};
use super::{AgentServer, assignments, master_addresses};

/// Runs until the server's shutdown.
pub(super) async fn run(server: &AgentServer) {
    let AgentServer { cluster, registry, shutdown, .. } = server;
    let (mut applied_entries, mut leadership) = (cluster.subscribe(), cluster.watch_leadership());
    let mut leader = cluster.current_leadership();
    let mut tick_interval = interval(TICK);
    tick_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut bursts = Bursts::new();
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Ok(()) = leadership.changed() => {
                send(server, bursts.take_all());
                leader = leadership.borrow_and_update().clone();
                registry.for_each(|connection| connection.update(|session| session.on_leadership(&leader)));
            }
            _ = tick_interval.tick() => {
                send(server, bursts.on_tick());
                let now = Instant::now();
                registry.for_each(|connection| connection.update(|session| session.on_tick(now)));
                if let Some(authority) = cluster.tls.authority(&cluster.state()) {
                    registry.replace_certificates(authority);
                }
            }
            applied = applied_entries.recv() => match applied {
                Ok(applied) if leader.leading => {
                    send(server, bursts.on_entry(assignments::changes(&applied, leader.term)));
                    notify_agents(server, &applied);
                }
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

fn send(server: &AgentServer, changes: ByAgent<Assignments>) {
    for (agent, changes) in changes {
        server.registry.with_session(&agent, |connection| {
            connection.update(|session| changes.into_iter().for_each(|change| session.on_change(change)));
        });
    }
}

fn notify_agents(server: &AgentServer, applied: &AppliedEntry) {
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
