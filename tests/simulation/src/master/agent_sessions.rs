//! Agent connections of a simulated master. The sessions are the product's own (`agent_sessions::session`);
//! this module replaces the async code around them (`agent_sessions::connection`) on the virtual clock.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use base::ids::MasterId;
use consensus::RaftLeadership;
use master::agent_sessions::session::{AgentSession, MasterView, SessionEnd, SessionRequest};
use master::context::{CommandError, Leadership};
use spec::wire::AgentMessage;
use state::{MasterInfo, Outcome, State};

use super::{CommandSource, MasterEvent, MasterProcess};
use crate::event_bus::EventBus;
use crate::network::Frame;
use crate::queue::{Millis, millis};

/// How often a new connection checks whether the earlier session of its agent has ended.
const EARLIER_SESSION_MILLIS: Millis = 100;

/// A connection from an agent.
#[derive(Default)]
pub(super) struct AgentConnection {
    /// The session, which begins with the agent's first message.
    session: Option<AgentSession>,
    /// Frames that have arrived and were not read yet.
    inbox: VecDeque<Frame<AgentMessage>>,
    /// The last time for which a [`MasterEvent::SessionDue`] was scheduled.
    planned: Option<Instant>,
}

impl MasterProcess {
    /// Accepts a connection from an agent.
    pub fn accept(&mut self, conn: u64) {
        self.connections.insert(conn, AgentConnection::default());
    }

    /// Handles frames that arrive from an agent.
    pub fn on_frames(&mut self, conn: u64, frames: Vec<Frame<AgentMessage>>, bus: &mut EventBus) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.inbox.extend(frames);
            self.run_session(conn, bus);
        }
    }

    /// Returns the session of a connection, if it has one.
    pub(super) fn session(&mut self, conn: u64) -> Option<&mut AgentSession> {
        self.connections.get_mut(&conn)?.session.as_mut()
    }

    /// Runs a session until it has nothing more to send, request or read.
    pub fn run_session(&mut self, conn: u64, bus: &mut EventBus) {
        let (state, now) = (self.state(), bus.instant());
        while let Some(AgentConnection { session, inbox, planned }) = self.connections.get_mut(&conn) {
            let Some(session) = session else {
                match inbox.pop_front() {
                    Some(Frame::Message(first)) => self.open(conn, first, bus),
                    Some(Frame::Closed) => self.close(conn, &"closed by the agent", bus),
                    None => return,
                }
                continue;
            };
            while let Some(message) = session.next_message(&state, now) {
                bus.send_to_agent(conn, Frame::Message(message));
            }
            if let Some(end) = session.ended().cloned() {
                if let SessionEnd::Refused(reason) = &end {
                    bus.checks.refused_agent(bus.now, reason);
                }
                self.close(conn, &end, bus);
            } else if let Some(request) = session.next_request() {
                self.run_session_request(conn, request, bus);
            } else if session.is_reading()
                && let Some(frame) = inbox.pop_front()
            {
                match frame {
                    Frame::Message(message) => {
                        session.on_message(message, now);
                        if let (Some(agent), Some(leader)) = (session.agent(), &mut self.leader_state) {
                            leader.known_agents.record_contact(agent, bus.now);
                        }
                    }
                    Frame::Closed => self.close(conn, &"closed by the agent", bus),
                }
            } else {
                if let Some(due) = session.acknowledgement_due().filter(|due| *planned != Some(*due)) {
                    *planned = Some(due);
                    bus.after(millis(due - now), self.event(MasterEvent::SessionDue { conn }));
                }
                return;
            }
        }
    }

    fn open(&mut self, conn: u64, first: AgentMessage, bus: &mut EventBus) {
        let (state, leadership) = (self.state(), self.leadership_seen());
        let master = view(&self.info, &state, &leadership);
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.session = Some(AgentSession::open(first, self.info.rpc, &master, bus.instant()));
        }
    }

    /// Returns the leadership in the form that sessions use.
    pub(super) fn leadership_seen(&self) -> Leadership {
        let RaftLeadership { term, leader, leading } = self.leadership;
        Leadership { term, leading, leader: leader.map(MasterId), leader_http: None }
    }

    fn close(&mut self, conn: u64, reason: &dyn std::fmt::Display, bus: &mut EventBus) {
        let Some(connection) = self.connections.remove(&conn) else { return };
        let agent = connection.session.as_ref().and_then(AgentSession::agent);
        bus.record(self.name(), format_args!("closes session {conn} of {agent:?}: {reason}"));
        bus.send_to_agent(conn, Frame::Closed);
        if let (Some(agent), Some(session), Some(leader)) =
            (agent, &connection.session, &mut self.leader_state)
        {
            let heard_at = session.renewed_until();
            let latest = leader.ended_sessions.entry(agent.clone()).or_insert(heard_at);
            *latest = heard_at.max(*latest);
        }
        if let (Some(agent), Some(leader)) = (agent, &mut self.leader_state)
            && leader.sessions.get(agent) == Some(&conn)
        {
            leader.sessions.remove(agent);
        }
    }

    /// Ends the session of a connection.
    pub(super) fn end_session(&mut self, conn: u64, end: SessionEnd, bus: &mut EventBus) {
        if let Some(session) = self.session(conn) {
            session.end(end);
            self.run_session(conn, bus);
        }
    }

    /// Carries out a delayed request of a session.
    pub fn session_request(&mut self, conn: u64, request: SessionRequest, bus: &mut EventBus) {
        self.run_session_request(conn, request, bus);
        self.run_session(conn, bus);
    }

    fn run_session_request(&mut self, conn: u64, request: SessionRequest, bus: &mut EventBus) {
        let now = bus.instant();
        match request {
            SessionRequest::AwaitEarlierSession { ref agent, until } => {
                let earlier =
                    self.leader_state.as_ref().and_then(|leader| leader.sessions.get(agent)).copied();
                let result = match earlier.and_then(|earlier| self.session(earlier)) {
                    None => Ok(()),
                    Some(_) if now < until => {
                        return bus.after(
                            EARLIER_SESSION_MILLIS,
                            self.event(MasterEvent::SessionRequest { conn, request }),
                        );
                    }
                    Some(earlier) => earlier.on_new_connection(now),
                };
                if let Some(session) = self.session(conn) {
                    session.on_earlier_session(result);
                }
            }
            SessionRequest::ConfirmLeadership => {
                let ticket = self.new_raft_request(CommandSource::Session(conn));
                self.node.read_index(ticket);
                self.wake(bus);
            }
            SessionRequest::Propose { command, after } if after.is_zero() => {
                self.propose(CommandSource::Session(conn), *command, bus);
            }
            SessionRequest::Propose { command, after } => {
                let request = SessionRequest::Propose { command, after: Duration::ZERO };
                bus.after(millis(after), self.event(MasterEvent::SessionRequest { conn, request }));
            }
            SessionRequest::Connect { agent, .. } => {
                let earlier = self.leader_state.as_mut().and_then(|leader| {
                    leader.known_agents.record_contact(&agent, bus.now);
                    leader.sessions.insert(agent, conn)
                });
                if let Some(earlier) = earlier.filter(|earlier| *earlier != conn) {
                    self.end_session(earlier, SessionEnd::Replaced, bus);
                }
                bus.stats.sessions += 1;
                let state = self.state();
                if let Some(session) = self.session(conn) {
                    session.on_connected(&state, now);
                }
            }
        }
    }

    pub(super) fn on_session_outcome(
        &mut self,
        conn: u64,
        outcome: Result<Outcome, CommandError>,
        bus: &mut EventBus,
    ) {
        let (own, state, leadership) = (self.info.clone(), self.state(), self.leadership_seen());
        if let Some(session) = self.session(conn) {
            session.on_outcome(outcome, &view(&own, &state, &leadership), bus.instant());
            self.run_session(conn, bus);
        }
    }

    /// Passes a change to all sessions, and runs those that then have something to do.
    pub(super) fn update_sessions(&mut self, change: impl Fn(&mut AgentSession), bus: &mut EventBus) {
        let sessions = self.connections.iter_mut();
        let sessions = sessions.filter_map(|(conn, connection)| Some((*conn, connection.session.as_mut()?)));
        let busy = sessions.filter_map(|(conn, session)| {
            change(session);
            (session.has_message() || session.ended().is_some()).then_some(conn)
        });
        busy.collect::<Vec<_>>().into_iter().for_each(|conn| self.run_session(conn, bus));
    }
}

fn view<'a>(own: &'a MasterInfo, state: &'a State, leadership: &'a Leadership) -> MasterView<'a> {
    MasterView { state, leadership, raft_group: None, own, dns_domain: "mesos" }
}
