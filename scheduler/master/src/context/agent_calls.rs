//! Calls agents through tunnels.

use std::time::Duration;

use base::ids::AgentId;
use tokio::sync::oneshot;
use tokio::time::timeout;
use transfer::{AgentCall, TransferBody, TransferError, TransferResult, tunnel};

use crate::context::{MasterContext, StreamSource};

/// Time for an agent to get the request for a tunnel, and to connect.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(20);

impl MasterContext {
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
        tunnel::call(connection, call, body, async move { drop(stream.recv().await) }).await
    }
}
