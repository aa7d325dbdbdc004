//! Calls agents through tunnels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::ids::AgentId;
use parking_lot::Mutex;
use state::agent_condition::AgentCondition;
use state::{Agent, Presence};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use transfer::tunnel::Tunnel;
use transfer::{AgentCall, TransferBody, TransferError, TransferResult};

use crate::context::{MasterContext, StreamSource};

/// Time for an agent to get the request for a tunnel, and to connect.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a request waits for agents to connect, and between two looks.
const RETURN_TIMEOUT: Duration = Duration::from_secs(10);
const RETURN_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Time for agents that are registering to get their sessions.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
/// A firewall may forget a connection that is idle for longer. It is enough for the usual interval of mirrors.
const IDLE_MAX: Duration = Duration::from_secs(75);

/// The last tunnel of each agent, for its next call: a handshake costs many times as much as a small call.
#[derive(Debug, Default)]
pub(super) struct IdleTunnels(Mutex<BTreeMap<AgentId, (Tunnel, Instant)>>);

impl IdleTunnels {
    fn take(&self, agent: &AgentId) -> Option<Tunnel> {
        let (tunnel, _) = self.0.lock().remove(agent)?;
        Some(tunnel).filter(Tunnel::is_ready)
    }

    fn keep(self: Arc<Self>, agent: AgentId, tunnel: Tunnel) {
        let until = Instant::now() + IDLE_MAX;
        self.0.lock().insert(agent.clone(), (tunnel, until));
        system::tasks::spawn(async move {
            tokio::time::sleep_until(until).await;
            let mut idle = self.0.lock();
            if idle.get(&agent).is_some_and(|kept| kept.1 == until) {
                idle.remove(&agent);
            }
        });
    }
}

impl MasterContext {
    /// Waits briefly for agents that are about to connect, as after a start or an election: until one has a session, and the others
    /// have one too or count as silent. A request that needs agents would otherwise fail for no lasting reason.
    pub async fn wait_for_agents(&self) {
        let have_returned = || {
            let conditions = self.agent_conditions().borrow().clone();
            let is_expected = |it: &Arc<AgentCondition>| it.is_disconnected && it.silent_since.is_none();
            self.present_agents() > 0 && !conditions.values().any(is_expected)
        };
        let get_sessions = async {
            while self.agent_sessions.load(Ordering::Relaxed) < self.present_agents() {
                sleep(RETURN_CHECK_INTERVAL).await;
            }
        };
        let waiting = async {
            self.conditions_known(self.current_leadership().term).await;
            while !have_returned() {
                sleep(RETURN_CHECK_INTERVAL).await;
            }
            // A new agent is in the state a moment before it has its session.
            let _others_keep_coming = timeout(SESSION_TIMEOUT, get_sessions).await;
        };
        let _goes_on_with_those_there = timeout(RETURN_TIMEOUT, waiting).await;
    }

    /// Returns the number of agents that are not known to be away.
    fn present_agents(&self) -> usize {
        let (state, conditions) = (self.state(), self.agent_conditions().borrow().clone());
        let is_there = |agent: &&Arc<Agent>| {
            agent.presence == Presence::NotLost
                && conditions.get(&agent.id).is_none_or(|it| !it.is_silent_or_disconnected())
        };
        state.agents.values().filter(is_there).count()
    }

    /// Like [`Self::call_agent`], with the agent's host name in errors.
    pub(crate) async fn call_naming(
        &self,
        agent: &AgentId,
        call: &AgentCall,
        body: TransferBody,
    ) -> TransferResult {
        self.call_agent(agent, call, body).await.map_err(|error| self.on_agent(agent, error))
    }

    /// Adds the host name of an agent to an error.
    pub(crate) fn on_agent(&self, agent: &AgentId, mut error: TransferError) -> TransferError {
        use TransferError::{Conflict, NoSpace, NotFound, Refused, Unavailable};
        let (Conflict(text) | NoSpace(text) | NotFound(text) | Refused(text) | Unavailable(text)) =
            &mut error;
        let state = self.state();
        let host = state.agents.get(agent).map_or(agent.as_str(), |agent| agent.info.hostname.as_str());
        *text = format!("on {host}: {text}");
        error
    }

    /// Sends a call to an agent, and returns the body of its answer. Both fail when the agent's session ends. Only the leader
    /// has sessions.
    pub async fn call_agent(&self, agent: &AgentId, call: &AgentCall, body: TransferBody) -> TransferResult {
        let idle = self.transfers.idle_tunnels.clone();
        let tunnel = match idle.take(agent) {
            Some(tunnel) => tunnel,
            None => self.open_tunnel(agent).await?,
        };
        let owner = agent.clone();
        let keep = move |tunnel| idle.keep(owner, tunnel);
        tunnel.send(serde_json::to_vec(call).map_err(std::io::Error::from)?, body, Box::new(keep)).await
    }

    async fn open_tunnel(&self, agent: &AgentId) -> TransferResult<Tunnel> {
        let (sender, mut tunnel) = oneshot::channel();
        // The stream has no parts. It ends with the session, and the agent stops to answer when it is dropped.
        let mut stream = self.open_task_stream(agent.clone(), StreamSource::Tunnel(sender), None).await?;
        let missing = || {
            let state = self.state();
            let host = state.agents.get(agent).map_or(agent.as_str(), |agent| agent.info.hostname.as_str());
            TransferError::Unavailable(format!("Agent {host} has not connected for the transfer; try again"))
        };
        let connection = tokio::select! {
            Ok(connection) = &mut tunnel => connection,
            ended = timeout(TUNNEL_TIMEOUT, stream.recv()) => {
                let error = ended.ok().flatten().and_then(Result::err);
                return Err(error.map_or_else(missing, TransferError::from));
            }
        };
        Ok(Tunnel::open(connection, async move { drop(stream.recv().await) }).await?)
    }
}
