//! The standby process answers the DNS queries of tasks while their agent does not run.
//!
//! A file has the last answers of the masters. The process that answers writes it, and the next one reads it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{FromRawFd, RawFd};
use std::path::Path;
use std::time::Duration;

use dns::resolver::{Listener, ServedCluster};
use dns::{ForwardSettings, LastAnswers, Upstream};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use uuid::Uuid;

/// The file in the agent's data directory with the last answers of the masters.
pub(super) const ANSWERS_FILE: &str = "resolver-answers";
/// Time after which the standby process answers no more queries if no agent has come back. Its tasks were replaced on other
/// machines long before.
const LIFETIME_MAX: Duration = Duration::from_secs(86_400);

/// What the process needs to answer DNS in the place of the agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StandbyResolver {
    /// The agent's open sockets; none if it has no resolver.
    pub(super) sockets: Vec<InheritedSockets>,
    pub(super) cluster: Uuid,
    pub(super) domain: String,
    pub(super) masters: Vec<SocketAddr>,
    pub(super) forwarding: ForwardSettings,
    /// The host's address on Docker's bridge, if there is one.
    pub(super) bridge: Option<IpAddr>,
}

/// The sockets of one address, by the numbers of their files.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct InheritedSockets {
    pub(super) ip: IpAddr,
    pub(super) udp: RawFd,
    pub(super) tcp: RawFd,
}

impl StandbyResolver {
    /// Answers DNS on the inherited sockets for at most [`LIFETIME_MAX`].
    pub(super) async fn run(self, data_dir: &Path) {
        if !self.sockets.is_empty()
            && let Err(error) = self.serve(data_dir).await
        {
            warn!(%error, "tasks get no DNS answers until their agent is back");
        }
    }

    async fn serve(self, data_dir: &Path) -> io::Result<()> {
        let (bridge, own) = (watch::channel(self.bridge).1, self.sockets);
        let listeners = own.iter().map(|sockets| sockets.open(&bridge)).collect::<io::Result<Vec<_>>>()?;
        let own: Vec<SocketAddr> = own.iter().map(|sockets| SocketAddr::new(sockets.ip, 53)).collect();
        let servers = dns::ClusterServers { own, masters: self.masters.clone() };
        let upstream = Upstream::new(&self.forwarding, move || servers.clone());
        upstream.set_network_names(crate::network::saved_names(data_dir));
        let cluster = ServedCluster { id: self.cluster, domain: self.domain };
        let answers = data_dir.join(ANSWERS_FILE);
        let last = LastAnswers::read(&answers);
        let (masters, never) = (watch::channel(self.masters).1, CancellationToken::new());
        let serving = dns::resolver::serve(listeners, masters, last.clone(), &cluster, upstream, never);
        tokio::select! {
            served = serving => served,
            () = last.keep_in(answers) => Ok(()),
            () = sleep(LIFETIME_MAX) => Ok(()),
        }
    }
}

impl InheritedSockets {
    fn open(self, bridge: &watch::Receiver<Option<IpAddr>>) -> io::Result<Listener> {
        // SAFETY: the agent has left these files open for this process, which opens each once.
        let (udp, tcp) = unsafe {
            (std::net::UdpSocket::from_raw_fd(self.udp), std::net::TcpListener::from_raw_fd(self.tcp))
        };
        // As in the agent's resolver: only tasks in the host's network reach a loopback address.
        let loopback_as = if self.ip.is_loopback() { watch::channel(None).1 } else { bridge.clone() };
        Ok(Listener { udp: UdpSocket::from_std(udp)?, tcp: TcpListener::from_std(tcp)?, loopback_as })
    }
}
