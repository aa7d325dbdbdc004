//! The open connections of agents, and which of them is the current session of each agent.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use base::ids::{AgentId, KeyId};
use parking_lot::{Mutex, MutexGuard};
use spec::wire::StreamError;
use state::agent_condition::AgentCopy;
use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;

use super::connection::Connection;
use super::copies::KnownCopies;
use super::failure_detector::ObservedSessions;
use super::session::SessionEnd;
use super::{reports, task_streams};
use crate::context::{MasterContext, TaskStreamRequest};

/// Number of sessions that end at once so that their agents renew their certificates.
const RENEWALS_MAX: usize = 100;
/// Maximum number of agents that are remembered because they may not have saved their ids.
const UNCONFIRMED_MAX: usize = 100;

/// The sessions of one master.
#[derive(Debug)]
pub(super) struct SessionRegistry {
    cluster: Arc<MasterContext>,
    sessions: Mutex<Sessions>,
    /// Wakes the failure detector when an agent has connected, disconnected or reported other conditions.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct Sessions {
    last: u64,
    /// All connections, including those whose agent is not admitted yet.
    by_number: HashMap<u64, Arc<Connection>>,
    by_agent: HashMap<AgentId, (u64, Arc<Connection>)>,
    /// The keys of `by_agent`, cached until they change.
    connected: Option<Arc<BTreeSet<AgentId>>>,
    /// New agents that were gone before they could save their ids, with the term of their session. The latest is the last.
    unconfirmed: VecDeque<(u64, AgentId)>,
    /// Why agents were refused that have had no session since, with the term of the leader.
    refusals: BTreeMap<AgentId, (u64, String)>,
    copies: KnownCopies,
    /// When agents were last heard in the sessions that have ended since the failure detector has looked.
    ended: BTreeMap<AgentId, Instant>,
    /// See [`MasterContext::placement_holds`]. The keys are those of `by_number`.
    holds: HashMap<u64, watch::Receiver<()>>,
}

impl SessionRegistry {
    /// Creates a registry without sessions.
    pub(super) fn new(cluster: Arc<MasterContext>) -> Self {
        Self { cluster, sessions: Mutex::default(), changed: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }

    /// Adds a connection, which is removed when the returned registration is dropped.
    pub(super) fn add(&self, connection: Arc<Connection>) -> Registration<'_> {
        let mut sessions = self.lock();
        sessions.last += 1;
        let number = sessions.last;
        sessions.by_number.insert(number, connection);
        Registration { registry: self, number }
    }

    pub(super) fn session(&self, agent: &AgentId) -> Option<Arc<Connection>> {
        self.lock().by_agent.get(agent).map(|(_, connection)| connection.clone())
    }

    pub(super) fn is_connected(&self, agent: &AgentId) -> bool {
        self.lock().by_agent.contains_key(agent)
    }

    /// Remembers a new agent whose session has ended before it sent anything.
    pub(super) fn keep_unconfirmed(&self, term: u64, agent: AgentId) {
        let mut sessions = self.lock();
        if sessions.unconfirmed.len() == UNCONFIRMED_MAX {
            sessions.unconfirmed.pop_front();
        }
        sessions.unconfirmed.push_back((term, agent));
    }

    /// Remembers why the leader of `term` has refused an agent, if it is an agent of this cluster.
    pub(super) fn keep_refusal(&self, term: u64, agent: AgentId, reason: &str) {
        if self.cluster.state().agents.contains_key(&agent) {
            self.lock().refusals.insert(agent, (term, reports::truncated_refusal(reason)));
        }
    }

    /// Remembers a copy of an agent of this cluster.
    pub(super) fn keep_copy(&self, original: AgentId, copy: AgentCopy) {
        if self.cluster.state().agents.contains_key(&original) {
            self.lock().copies.add(original, copy, Instant::now());
            self.changed.notify_one();
        }
    }

    /// See [`KnownCopies::on_connected`].
    pub(super) fn forget_copies(&self, agent: &AgentId, hostname: &str, peer: IpAddr) {
        self.lock().copies.on_connected(agent, hostname, peer);
    }

    /// Returns the id of an agent that connects without its id, if it has just registered: it was killed before it had saved the
    /// id. The agent is recognised by its description. Otherwise it would be listed twice until a person removes the first entry.
    pub(super) fn take_unconfirmed(&self, hello: &spec::wire::Hello) -> Option<AgentId> {
        let (state, term) = (self.cluster.state(), self.cluster.current_leadership().term);
        let mut recorded = hello.clone();
        super::admission::describe_for(&mut recorded, state.feature_level());
        let is_same = |(of_term, agent): &(u64, AgentId)| {
            *of_term == term && state.agents.get(agent).is_some_and(|agent| *agent.info == recorded.info)
        };
        let mut sessions = self.lock();
        let at = sessions.unconfirmed.iter().position(is_same)?;
        sessions.unconfirmed.remove(at).map(|(_, agent)| agent)
    }

    /// Returns what the failure detector needs to know of all sessions with the leader of `term`.
    pub(super) fn observe(&self, now: Instant, term: u64) -> ObservedSessions {
        let state = self.cluster.state();
        let mut sessions = self.lock();
        let Sessions { by_agent, connected, refusals, copies, ended, .. } = &mut *sessions;
        let connected = connected.get_or_insert_with(|| Arc::new(by_agent.keys().cloned().collect())).clone();
        refusals.retain(|agent, (of_term, _)| {
            *of_term == term && !by_agent.contains_key(agent) && state.agents.contains_key(agent)
        });
        let refusals = refusals.iter().map(|(agent, (_, reason))| (agent.clone(), reason.clone())).collect();
        let ended =
            std::mem::take(ended).into_iter().map(|(agent, at)| (agent, now.duration_since(at))).collect();
        let copies = copies.current(now);
        let mut observed =
            ObservedSessions { connected, refusals, copies, ended, ..ObservedSessions::default() };
        for (agent, (_, connection)) in by_agent {
            let is_of_term = connection.update(|session| {
                observed.add(agent, session, now);
                session.term() == term
            });
            if !is_of_term {
                // The session is about to end, and the agent opens another one.
                Arc::make_mut(&mut observed.connected).remove(agent);
            }
        }
        observed
    }

    /// Ends the holds of closed connections, and of those whose agents' conditions are now `published`.
    pub(super) fn release_holds(&self, published: &BTreeSet<AgentId>) {
        let Sessions { holds, by_number, .. } = &mut *self.lock();
        holds.retain(|number, _| {
            by_number.get(number).is_some_and(|connection| {
                connection.update(|session| session.agent().is_none_or(|agent| !published.contains(agent)))
            })
        });
    }

    /// Calls `notify` for every connection.
    pub(super) fn for_each(&self, notify: impl Fn(&Connection)) {
        self.lock().by_number.values().for_each(|connection| notify(connection));
    }

    /// Ends some of the sessions whose agents have certificates of an earlier CA. These agents renew their certificates when they
    /// connect again.
    pub(super) fn replace_certificates(&self, authority: KeyId) {
        let sessions = self.lock();
        let is_outdated =
            |connection: &&Arc<Connection>| connection.authority.is_some_and(|of| of != authority);
        for connection in sessions.by_number.values().filter(is_outdated).take(RENEWALS_MAX) {
            connection.update(|session| session.end(SessionEnd::AuthorityReplaced));
        }
    }

    /// Calls `notify` for the session of an agent, if it has one. An agent without a session gets everything
    /// when it connects.
    pub(super) fn with_session(&self, agent: &AgentId, notify: impl FnOnce(&Connection)) {
        if let Some(connection) = self.session(agent) {
            notify(&connection);
        }
    }

    /// Waits until `agent` has no session. Returns an error if the earlier session still exists at `until`
    /// and its agent is alive.
    pub(super) async fn wait_for_earlier_session(
        &self,
        agent: &AgentId,
        until: Instant,
    ) -> Result<(), SessionEnd> {
        let Some(earlier) = self.session(agent) else { return Ok(()) };
        match timeout_at(until.into(), earlier.closed.cancelled()).await {
            Ok(()) => Ok(()),
            Err(_) => earlier.update(|session| session.on_new_connection(Instant::now())),
        }
    }

    /// Requests a stream from the session of the task's agent.
    pub(super) fn open_task_stream(&self, request: TaskStreamRequest) {
        match self.session(&request.agent) {
            Some(connection) => task_streams::open(connection, request),
            None => {
                // After a change of leader each agent needs a moment to connect to the new one.
                let state = self.cluster.state();
                let agent = state.agents.get(&request.agent);
                let host = agent.map_or(request.agent.as_str(), |agent| agent.info.hostname.as_str());
                let reason = format!("Agent {host} is not connected; try again when it is back");
                let _ = request.answer.send(Err(StreamError::Unavailable(reason)));
            }
        }
    }
}

/// The entry of a connection in the registry.
#[derive(Debug)]
pub(super) struct Registration<'a> {
    registry: &'a SessionRegistry,
    number: u64,
}

impl Registration<'_> {
    /// Holds back placement until the failure detector has seen this connection's agent.
    pub(super) fn hold_placement(&self) {
        self.registry.lock().holds.insert(self.number, self.registry.cluster.placement_holds.subscribe());
    }

    /// Makes the connection the current session of an agent. An earlier session ends.
    pub(super) fn connect(&self, agent: &AgentId) {
        let mut sessions = self.registry.lock();
        let Some(connection) = sessions.by_number.get(&self.number).cloned() else { return };
        let earlier = sessions.by_agent.insert(agent.clone(), (self.number, connection));
        sessions.unconfirmed.retain(|(_, unconfirmed)| unconfirmed != agent);
        sessions.connected = None;
        self.registry.changed.notify_one();
        self.registry.cluster.agent_sessions.store(sessions.by_agent.len(), Ordering::Relaxed);
        drop(sessions);
        if let Some((_, earlier)) = earlier {
            earlier.update(|session| session.end(SessionEnd::Replaced));
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut sessions = self.registry.lock();
        let Some(connection) = sessions.by_number.remove(&self.number) else { return };
        let (agent, heard_at) =
            connection.update(|session| (session.agent().cloned(), session.renewed_until()));
        if let Some(agent) = &agent {
            let latest = sessions.ended.entry(agent.clone()).or_insert(heard_at);
            *latest = heard_at.max(*latest);
        }
        if let Some(agent) =
            agent.filter(|agent| sessions.by_agent.get(agent).is_some_and(|it| it.0 == self.number))
        {
            sessions.by_agent.remove(&agent);
            sessions.connected = None;
            self.registry.changed.notify_one();
            let cluster = &self.registry.cluster;
            cluster.agent_sessions.store(sessions.by_agent.len(), Ordering::Relaxed);
            cluster.forget_usage(&agent);
        }
        connection.closed.cancel();
    }
}
