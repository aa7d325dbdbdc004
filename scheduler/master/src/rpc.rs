//! The accept loop of `--rpc`, the one port for agents and masters. After the TLS handshake, if there is one, the first
//! bytes of a connection tell what the client wants, and its certificate whether it may. It knows nothing of the protocols
//! after that.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use identity::stream::DetachedStream;
use identity::{NodeStream, request};
use system::connection_limits::{Activity, ConnectionLimits, ConnectionSlot, Limiter};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::agent_sessions::AgentServer;
use crate::certificates;
use crate::context::MasterContext;
use crate::context::caller::Caller;
use crate::context::connections::Remote;
use crate::limits::{
    AGENT_CONNECTIONS_MAX, MASTER_CONNECTIONS_MAX, OPENING_CONNECTIONS_MAX,
    OPENING_CONNECTIONS_PER_ADDRESS_MAX,
};
use crate::quorum::peers::{self, Peers};
use crate::transport::handshake::HandshakePermit;

/// Longest time for the TLS handshake and the first bytes after it.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a connection has for its first bytes before it may be closed in favour of another one. Agents
/// and masters send them at once, and agents that reconnect together must not displace each other.
const HANDSHAKE_PATIENCE: Duration = Duration::from_millis(100);
/// Pause after `accept` failed: file descriptors may have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);

/// The handlers of the connections of agents and of masters.
#[derive(Clone)]
struct RpcHandlers {
    cluster: Arc<MasterContext>,
    agent_server: Arc<AgentServer>,
    peers: Arc<Peers>,
    agents: Arc<Semaphore>,
    masters: Arc<Semaphore>,
    master_runtime: Arc<MasterRuntime>,
}

/// Threads for the connections of masters, started with the first one, so that busy agents and clients do not
/// delay them. A leader that receives nothing from its followers for 400 ms steps down.
#[derive(Default)]
struct MasterRuntime(OnceLock<Option<(Handle, DropGuard)>>);

/// Number of threads for masters: writing a snapshot may block one of them.
const MASTER_THREADS: usize = 2;

impl MasterRuntime {
    /// Returns the runtime for masters; `None` when its threads cannot be started, and masters then share the
    /// main runtime.
    fn handle(&self) -> Option<&Handle> {
        let begun = self.0.get_or_init(|| match start_runtime() {
            Ok(begun) => Some(begun),
            Err(error) => {
                warn!(%error, "threads for connections of masters not started; using the shared ones");
                None
            }
        });
        begun.as_ref().map(|(handle, _)| handle)
    }

    async fn serve_connection(
        &self,
        peers: Arc<Peers>,
        stream: NodeStream,
        from: SocketAddr,
        remote: Remote,
        permit: HandshakePermit,
    ) {
        let Some(handle) = self.handle() else {
            return peers.serve_connection(stream, from, remote, permit).await;
        };
        // A socket belongs to the runtime on which it was opened, so it is registered again.
        let Ok(stream) = stream.detach() else { return };
        let serving = handle.spawn(async move {
            match DetachedStream::attach(stream) {
                Ok(stream) => peers.serve_connection(stream, from, remote, permit).await,
                Err(error) => debug!(%from, %error, "connection of another master lost"),
            }
        });
        let _ = serving.await;
    }
}

fn start_runtime() -> io::Result<(Handle, DropGuard)> {
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(MASTER_THREADS).thread_name("masters").enable_all().build()?;
    let (handle, end) = (runtime.handle().clone(), CancellationToken::new());
    let ended = end.clone();
    // The runtime ends with its guard, and must not be dropped on a thread of another runtime.
    thread::Builder::new()
        .name("masters-end".into())
        .spawn(move || runtime.block_on(ended.cancelled_owned()))?;
    Ok((handle, end.drop_guard()))
}

/// Accepts connections until `shutdown`, then waits for them to end; they watch the same token.
pub async fn serve(
    listener: TcpListener,
    cluster: Arc<MasterContext>,
    agent_server: Arc<AgentServer>,
    peers: Arc<Peers>,
    shutdown: CancellationToken,
) {
    let (agents, masters) =
        (Arc::new(Semaphore::new(AGENT_CONNECTIONS_MAX)), Arc::new(Semaphore::new(MASTER_CONNECTIONS_MAX)));
    let master_runtime = Arc::default();
    let handlers = RpcHandlers { cluster, agent_server, peers, agents, masters, master_runtime };
    let handshakes = Limiter::new(ConnectionLimits {
        total: OPENING_CONNECTIONS_MAX,
        per_address: OPENING_CONNECTIONS_PER_ADDRESS_MAX,
        patience: HANDSHAKE_PATIENCE,
    });
    let tracker = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &handshakes) => accepted,
        };
        let Some(accepted) = accepted else { continue };
        // Whoever joins as a master controls the cluster.
        if handlers.cluster.options.is_personal && system::local_peer::is_of_other_user(&accepted.stream) {
            continue;
        }
        let (handlers, stop) = (handlers.clone(), shutdown.clone());
        tracker.spawn(async move { dispatch(accepted, handlers, stop).await });
    }
    tracker.close();
    tracker.wait().await;
}

/// A connection whose client has sent nothing yet.
struct AcceptedConnection {
    stream: TcpStream,
    from: SocketAddr,
    activity: Arc<Activity>,
    slot: ConnectionSlot,
}

async fn accept(listener: &TcpListener, handshakes: &Arc<Limiter>) -> Option<AcceptedConnection> {
    match listener.accept().await {
        Ok((stream, from)) => {
            let activity = Arc::<Activity>::default();
            let slot = handshakes.admit_when_free(Some(from.ip()), &activity, 1).await;
            Some(AcceptedConnection { stream, from, activity, slot })
        }
        Err(error) => {
            warn!(%error, "accepting a connection of an agent or a master failed");
            tokio::time::sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}

/// Opens a connection and hands it on, with a permit that is held until the client has identified itself.
async fn dispatch(accepted: AcceptedConnection, handlers: RpcHandlers, shutdown: CancellationToken) {
    let AcceptedConnection { stream, from, activity, slot } = accepted;
    // Boxed, since the task of the connection would keep the memory of a TLS handshake.
    let opening = Box::pin(open(stream, &handlers.cluster));
    let opened = tokio::select! {
        biased;
        () = shutdown.cancelled() => return,
        opened = timeout(OPENING_TIMEOUT, opening) => opened,
        () = activity.closed() => return debug!(%from, "connection closed: silent, and its slot was needed"),
    };
    let (stream, remote, magic) = match opened.map_err(io::Error::from).flatten() {
        Ok(opened) => opened,
        // Any client can connect and send nothing, or nonsense.
        Err(error) => return debug!(%from, %error, "connection closed before its first message"),
    };
    let Some(purpose) = Purpose::of(magic).filter(|purpose| purpose.is_allowed(remote.caller)) else {
        return debug!(%from, caller = ?remote.caller, "connection closed: the client may not send this");
    };
    let free = if purpose == Purpose::Master { &handlers.masters } else { &handlers.agents };
    let Ok(_free) = free.try_acquire() else {
        return warn!(%from, "connection closed: too many connections");
    };
    let permit = HandshakePermit { activity, _slot: slot };
    match purpose {
        Purpose::Agent => {
            let key = remote.certified_key();
            drop(remote);
            handlers.agent_server.serve_connection(stream, from, key, permit).await;
        }
        Purpose::Tunnel => {
            // Boxed, since the task of each session would otherwise have room for it.
            Box::pin(handlers.agent_server.serve_tunnel(stream, from, remote.certified_key(), permit)).await;
        }
        Purpose::Master => {
            let peers = handlers.peers.clone();
            handlers.master_runtime.serve_connection(peers, stream, from, remote, permit).await;
        }
        Purpose::Certificate => {
            let answering = certificates::answer_request(&handlers.cluster, stream, remote, permit);
            let answered = tokio::select! {
                () = shutdown.cancelled() => return,
                answered = answering => answered,
            };
            if let Err(error) = answered {
                debug!(%from, %error, "request for a certificate ended");
            }
        }
    }
}

async fn open(tcp: TcpStream, cluster: &MasterContext) -> io::Result<(NodeStream, Remote, [u8; 4])> {
    let (mut stream, remote) = cluster.accept_rpc(tcp).await?;
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    Ok((stream, remote, magic))
}

/// What a client wants, by its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A session as an agent.
    Agent,
    /// To send or receive bulk data, as an agent that has a session.
    Tunnel,
    /// To speak as a master of the cluster, or to join as one.
    Master,
    /// Keys or a certificate.
    Certificate,
}

impl Purpose {
    fn of(magic: [u8; 4]) -> Option<Self> {
        match magic {
            spec::wire::MAGIC => Some(Self::Agent),
            transfer::tunnel::MAGIC => Some(Self::Tunnel),
            peers::MAGIC => Some(Self::Master),
            request::MAGIC => Some(Self::Certificate),
            _ => None,
        }
    }

    /// Returns whether a client that has proved this may do it.
    fn is_allowed(self, caller: Caller) -> bool {
        match caller {
            Caller::Unproven => self != Self::Certificate,
            Caller::Stranger | Caller::OutdatedAgent(_) => self == Self::Certificate,
            Caller::Master(_) => self == Self::Master,
            Caller::Agent(_) => self != Self::Master,
        }
    }
}

#[cfg(test)]
mod tests {
    use base::ids::KeyId;

    use super::*;

    #[test]
    fn a_certificate_allows_what_its_role_needs() {
        let key = KeyId([1; 16]);
        let all = [Purpose::Agent, Purpose::Tunnel, Purpose::Master, Purpose::Certificate];
        for (caller, allowed) in [
            (Caller::Unproven, vec![Purpose::Agent, Purpose::Tunnel, Purpose::Master]),
            (Caller::Stranger, vec![Purpose::Certificate]),
            (Caller::Master(1), vec![Purpose::Master]),
            (Caller::Agent(key), vec![Purpose::Agent, Purpose::Tunnel, Purpose::Certificate]),
            (Caller::OutdatedAgent(key), vec![Purpose::Certificate]),
        ] {
            let found: Vec<Purpose> = all.into_iter().filter(|purpose| purpose.is_allowed(caller)).collect();
            assert_eq!(found, allowed, "{caller:?}");
        }
    }
}
