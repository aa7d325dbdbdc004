//! Accepts the tunnels of agents ([`transfer::tunnel`]). A tunnel has the rights of its agent's session, and ends with it.

use std::io;

use base::ids::KeyId;
use identity::NodeStream;
use tokio::time::timeout;
use transfer::tunnel::{self, TunnelHello};

use super::wire::HANDSHAKE_TIMEOUT;
use super::{AgentServer, leader_calls};
use crate::transport::handshake::HandshakePermit;

/// Hands a tunnel to the task that has asked for it, or answers the agent's call. `key` is the one that the agent has proved to
/// have.
pub(super) async fn accept(
    server: &AgentServer,
    mut stream: NodeStream,
    key: Option<KeyId>,
    permit: HandshakePermit,
) -> io::Result<()> {
    let hello = timeout(HANDSHAKE_TIMEOUT, permit.read(TunnelHello::receive(&mut stream))).await??;
    let session = server.registry.session(&hello.agent).filter(|session| session.admits(key));
    let session = session.ok_or_else(|| io::Error::other("the agent has no session with this key"))?;
    stream.tcp().set_nodelay(true)?;
    if let Some(number) = hello.stream {
        session.streams.on_tunnel(number, stream);
        return Ok(());
    }
    let (cluster, agent) = (server.cluster.clone(), hello.agent);
    let serving = tunnel::serve(stream, move |call, body| leader_calls::answer(cluster, agent, call, body));
    session.closed.run_until_cancelled(serving).await.unwrap_or(Ok(()))
}
