//! The agent's connection to a master over the simulated network. It replaces
//! `agent::agent_loop::master_connection`, carries messages and decides nothing.

use std::net::SocketAddr;

use agent::core::leader::discovery::ConnectAttempt;
use agent::core::leader::heartbeat::{Heartbeat, HeartbeatAction};
use agent::core::leader::session::DisconnectReason;
use spec::wire::{AgentMessage, Assignments, MasterMessage};

use super::{AgentMachine, AgentProcessEvent};
use crate::event_bus::{EventBus, SimEvent};
use crate::network::{Endpoint, Frame};
use crate::queue::millis;

/// Number of recent assignments that may be delivered again.
const ORDERS_KEPT: usize = 8;

/// A connection that a master has accepted.
#[derive(Debug)]
pub(super) struct SimConnection {
    pub(super) conn: u64,
    heartbeat: Heartbeat,
}

/// Returns the address on which a master accepts agents. The port is the member id.
pub fn address(master: u64) -> SocketAddr {
    ([10, 1, 0, 1], u16::try_from(master).unwrap_or(u16::MAX)).into()
}

fn master_at(address: SocketAddr) -> u64 {
    u64::from(address.port())
}

impl AgentMachine {
    /// Schedules a connection attempt after its pause.
    pub(super) fn connect(&self, attempt: ConnectAttempt, bus: &mut EventBus) {
        self.schedule_event(millis(attempt.pause).max(1), AgentProcessEvent::Connect(attempt), bus);
    }

    /// Sends a connection request to the master of this attempt.
    pub(super) fn dial(&mut self, attempt: ConnectAttempt, bus: &mut EventBus) {
        if bus.network.passes(self.place(), Endpoint::Master(master_at(attempt.master))) {
            let millis = bus.latency();
            bus.after(millis, SimEvent::ConnectArrived { agent: self.number, start: self.starts, attempt });
        } else {
            self.schedule_event(millis(attempt.timeout), AgentProcessEvent::ConnectFailed, bus);
        }
    }

    /// Handles a failed connection attempt or the end of a session.
    pub fn disconnected(&mut self, reason: &str, bus: &mut EventBus) {
        let now = self.now(bus);
        self.update(bus, |leader, _| leader.on_disconnected(reason.to_owned(), now));
    }

    /// Opens the session on a connection that a master has accepted.
    pub fn connected(&mut self, conn: u64, attempt: ConnectAttempt, bus: &mut EventBus) {
        let Some(process) = &mut self.process else { return };
        self.contact.on_connected(bus.elapsed());
        let heartbeat = Heartbeat::new(bus.elapsed(), attempt.timeout);
        process.connection = Some(SimConnection { conn, heartbeat });
        let hello = process.leader.on_connected(&process.core);
        self.send(hello, bus);
        self.schedule_heartbeat(bus);
    }

    /// Closes the connection to a master, if there is one.
    pub(super) fn disconnect(&mut self, master: SocketAddr, reason: &DisconnectReason, bus: &mut EventBus) {
        bus.record(self.place(), format_args!("disconnects from m{}: {reason}", master_at(master)));
        if let DisconnectReason::Refused(reason) = reason
            && !self.is_clone
        {
            bus.checks.refused_agent(bus.now, reason);
        }
        if let Some(connection) = self.process.as_mut().and_then(|process| process.connection.take()) {
            bus.send_to_master(connection.conn, Frame::Closed);
        }
    }

    /// Asks each of these masters who leads.
    pub(super) fn find_leader(&self, masters: &[SocketAddr], bus: &mut EventBus) {
        for master in masters {
            let millis = bus.latency();
            let (agent, start) = (self.number, self.starts);
            bus.after(millis, SimEvent::FindLeader { agent, start, master: master_at(*master) });
        }
    }

    pub(super) fn send(&mut self, message: AgentMessage, bus: &mut EventBus) {
        let Some(connection) = self.process.as_mut().and_then(|process| process.connection.as_mut()) else {
            return;
        };
        let messages = connection.heartbeat.on_send(message, bus.elapsed());
        for message in self.contact.on_send(messages, bus.elapsed()).into_iter().flatten() {
            bus.send_to_master(connection.conn, Frame::Message(message));
        }
    }

    fn connection(&mut self, conn: u64) -> Option<&mut SimConnection> {
        self.process.as_mut()?.connection.as_mut().filter(|connection| connection.conn == conn)
    }

    /// Handles frames from a master.
    pub fn on_frames(&mut self, conn: u64, frames: Vec<Frame<MasterMessage>>, bus: &mut EventBus) {
        for frame in frames {
            match (self.connection(conn), frame) {
                (Some(_), Frame::Closed) => self.disconnected("closed by the master", bus),
                (Some(connection), Frame::Message(message)) => {
                    connection.heartbeat.on_receive(&message, bus.elapsed());
                    self.contact.on_receive(&message);
                    self.on_message(message, bus);
                }
                // The answer of another master that was asked for the leader.
                (None, Frame::Message(MasterMessage::NotLeader { leader: Some(leader), term })) => {
                    self.update(bus, |session, _| session.on_leader(leader, term));
                }
                (None, _) => {}
            }
        }
    }

    fn on_message(&mut self, message: MasterMessage, bus: &mut EventBus) {
        let (now, mut fence) = (self.now(bus), None);
        if let MasterMessage::Assignments(assignments) = &message {
            self.remember_assignments(assignments.clone());
            fence = Some(assignments.fence);
        }
        let Some(process) = &mut self.process else { return };
        let effects = process.leader.on_message(message, &mut process.core, now);
        self.apply_and_schedule(effects, bus);
        let obeyed = self.process.as_ref().map(|process| process.core.fence());
        if let Some(fence) = fence.filter(|fence| Some(*fence) == obeyed) {
            bus.checks.check_fence(bus.now, self.number, fence);
        }
    }

    fn remember_assignments(&mut self, assignments: Assignments) {
        self.recent_assignments.push_back(assignments);
        if self.recent_assignments.len() > ORDERS_KEPT {
            self.recent_assignments.pop_front();
        }
    }

    /// Delivers the oldest remembered assignments again.
    pub fn repeat_oldest_assignments(&mut self, bus: &mut EventBus) {
        if let Some(assignments) = self.recent_assignments.front().cloned().filter(|_| self.is_connected()) {
            self.on_message(MasterMessage::Assignments(assignments), bus);
        }
    }

    /// Runs the heartbeat of a session: sends one if it is due, and closes a connection that is silent for
    /// too long.
    pub fn heartbeat(&mut self, conn: u64, bus: &mut EventBus) {
        let now = bus.elapsed();
        match self.connection(conn).and_then(|connection| connection.heartbeat.on_tick(now)) {
            Some(HeartbeatAction::Send(message)) => {
                for message in self.contact.on_send([Some(message), None], now).into_iter().flatten() {
                    bus.send_to_master(conn, Frame::Message(message));
                }
            }
            Some(HeartbeatAction::AskOthers) => self.update(bus, |leader, _| vec![leader.on_silence()]),
            Some(HeartbeatAction::Close(_)) => self.disconnected("heartbeat timeout", bus),
            None => {}
        }
        if self.connection(conn).is_some() {
            self.schedule_heartbeat(bus);
        }
    }

    fn schedule_heartbeat(&mut self, bus: &mut EventBus) {
        let Some(connection) = self.process.as_ref().and_then(|process| process.connection.as_ref()) else {
            return;
        };
        let at = millis(connection.heartbeat.next_due()).max(bus.now);
        bus.queue.push(at, SimEvent::Heartbeat { agent: self.number, conn: connection.conn });
    }
}
