//! Exchanges bulk data with other agents, as far as the leader grants it ([`PeerCall`]).

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::ids::KeyId;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use identity::{CertificateDer, NodeStream, PresentedCertificate, TrustedMasters};
use parking_lot::{Mutex, MutexGuard};
use spec::limits::FETCH_SILENCE_SECONDS_MAX;
use system::connection_limits::{ConnectionLimits, ConnectionSlot, Limiter};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use transfer::{
    AgentCall, BandwidthLimit, PeerCall, Ticket, TransferBody, TransferError, TransferResult, tunnel,
};

use super::certificates::MasterDialer;

/// Outlasts one lost SYN. A firewall that drops packets delays a transfer by this much.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections that have not shown a ticket yet.
const HANDSHAKES: ConnectionLimits =
    ConnectionLimits { total: 256, per_address: 64, patience: Duration::ZERO };
/// Pause after `accept` has failed, as it does without file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// This agent's end of its transfers with other agents.
pub(crate) struct Peers {
    dialer: Arc<MasterDialer>,
    port: OnceLock<u16>,
    limit: BandwidthLimit,
    grants: Mutex<HashMap<Ticket, Grant>>,
}

/// An answer that waits for its target.
struct Grant {
    target: Option<KeyId>,
    answer: TransferBody,
    /// Cancelled when the leader revokes the grant, or when its connection ends.
    ended: CancellationToken,
}

impl Peers {
    /// Creates an end that sends at most `limit`.
    pub(crate) fn new(dialer: Arc<MasterDialer>, limit: BandwidthLimit) -> Arc<Self> {
        Arc::new(Self { dialer, port: OnceLock::new(), limit, grants: Mutex::default() })
    }

    /// Serves other agents until `end`. Without a listener the leader relays.
    pub(crate) async fn listen(self: &Arc<Self>, address: SocketAddr, end: CancellationToken) {
        match bind(address).await.and_then(|listener| Ok((listener.local_addr()?, listener))) {
            Ok((address, listener)) => {
                info!(%address, "serving transfers to other agents");
                self.port.get_or_init(|| address.port());
                system::tasks::spawn(end.run_until_cancelled_owned(self.clone().accept(listener)));
            }
            Err(error) => warn!(%address, %error, "cannot listen for other agents, so the leader relays"),
        }
    }

    /// Answers a call of the leader. `local` answers those that involve no other agent.
    pub(crate) async fn answer<F: Future<Output = TransferResult>>(
        self: Arc<Self>,
        call: AgentCall,
        body: TransferBody,
        local: impl FnOnce(AgentCall, TransferBody) -> F,
    ) -> TransferResult {
        let AgentCall::Peer(call) = call else { return local(call, body).await };
        match call {
            PeerCall::Grant { ticket, target, call } => {
                Ok(self.grant(ticket, target, local(*call, body).await?))
            }
            PeerCall::Pull { ticket, address, source, call } => {
                let pulled = timeout(HANDSHAKE_TIMEOUT, Box::pin(self.pull(ticket, address, source))).await;
                match pulled.map_err(io::Error::from).flatten() {
                    Ok(body) => Ok(prefixed(1, local(*call, body).await?.into_stream())),
                    Err(error) => {
                        info!(%address, %error, "cannot reach another agent, so the leader relays");
                        Ok(TransferBody::default())
                    }
                }
            }
            PeerCall::Reclaim(ticket) => {
                let used = || TransferError::Unavailable("the transfer was interrupted".to_owned());
                self.grants().remove(&ticket).map(|grant| grant.answer).ok_or_else(used)
            }
            PeerCall::Relay(call) => Ok(self.limit.pace(local(*call, body).await?)),
        }
    }

    /// Returns the reports for the leader.
    fn grant(self: Arc<Self>, ticket: Ticket, target: Option<KeyId>, answer: TransferBody) -> TransferBody {
        let unreported = Arc::new(AtomicU64::new(0));
        let answer = self.limit.pace(answer).counted_in(unreported.clone());
        let ended = CancellationToken::new();
        self.grants().insert(ticket, Grant { target, answer, ended: ended.clone() });
        let reports = stream::unfold(Some(ended.clone()), |ended| async move {
            let ended = ended?;
            let goes_on = timeout(REPORT_INTERVAL, ended.cancelled()).await.is_err();
            Some(((), goes_on.then_some(ended)))
        });
        let reports = reports.map(move |()| Ok(number(unreported.swap(0, Ordering::Relaxed))));
        let port = self.port.get().copied().unwrap_or_default();
        let reports = prefixed(port.into(), reports).holding(ended.clone().drop_guard());
        system::tasks::spawn(async move {
            ended.cancelled().await;
            self.grants().remove(&ticket);
        });
        reports
    }

    async fn pull(
        &self,
        ticket: Ticket,
        address: SocketAddr,
        source: Option<KeyId>,
    ) -> io::Result<TransferBody> {
        let tcp = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        tcp.set_nodelay(true)?;
        let mut stream = match source {
            None => NodeStream::plain(tcp),
            Some(key) => {
                let (credentials, root) = self.dialer.credentials()?;
                let config =
                    credentials.client_config(TrustedMasters { keys: vec![key], ..Default::default() });
                let (stream, chain) = NodeStream::connect(tcp, config.map_err(io::Error::other)?).await?;
                certified_key(&chain, &root)?;
                stream
            }
        };
        // A ticket alone might begin like a TLS handshake.
        stream.write_all(&[&tunnel::MAGIC[..], &ticket[..]].concat()).await?;
        let body = tunnel::call(stream, &(), TransferBody::default(), std::future::pending()).await?;
        Ok(body.unless_silent(Duration::from_secs(FETCH_SILENCE_SECONDS_MAX)))
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let handshakes = Limiter::new(HANDSHAKES);
        loop {
            let Ok((tcp, client)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(slot) = handshakes.admit_if_free(client.ip()) else { continue };
            let peers = self.clone();
            system::tasks::spawn(async move {
                if let Err(error) = peers.serve(tcp, slot).await {
                    debug!(%client, %error, "a connection of another agent failed");
                }
            });
        }
    }

    async fn serve(&self, tcp: TcpStream, handshake: ConnectionSlot) -> io::Result<()> {
        let (stream, Grant { answer, ended, .. }) = timeout(HANDSHAKE_TIMEOUT, self.admit(tcp)).await??;
        drop(handshake);
        let _ends_the_reports = ended.clone().drop_guard();
        let serving = tunnel::serve(stream, move |(): (), _| async move { Ok(answer) });
        ended.run_until_cancelled(serving).await.unwrap_or(Ok(()))
    }

    async fn admit(&self, tcp: TcpStream) -> io::Result<(NodeStream, Grant)> {
        tcp.set_nodelay(true)?;
        let (mut stream, key) = if NodeStream::begins_with_tls(&tcp).await? {
            let (credentials, root) = self.dialer.credentials()?;
            let config = credentials.server_config().map_err(io::Error::other)?;
            let (stream, chain) = NodeStream::accept(tcp, config).await?;
            (stream, Some(certified_key(&chain, &root)?))
        } else {
            (NodeStream::plain(tcp), None)
        };
        let mut hello = [0; tunnel::MAGIC.len() + size_of::<Ticket>()];
        stream.read_exact(&mut hello).await?;
        let ticket = &hello[tunnel::MAGIC.len()..];
        let mut grants = self.grants();
        let is_granted = grants.get(ticket).is_some_and(|grant| grant.target == key);
        let grant = is_granted.then(|| grants.remove(ticket)).flatten();
        Ok((stream, grant.ok_or_else(|| io::Error::other("the leader has granted it nothing"))?))
    }

    fn grants(&self) -> MutexGuard<'_, HashMap<Ticket, Grant>> {
        self.grants.lock()
    }
}

/// Takes all addresses if the agent's own is behind NAT, and a free port if another agent of the machine has this one.
async fn bind(mut address: SocketAddr) -> io::Result<TcpListener> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable && address.ip() != any => {
                address.set_ip(any)
            }
            Err(_) if address.port() != 0 => address.set_port(0),
            bound => return bound,
        }
    }
}

fn certified_key(chain: &[CertificateDer<'_>], root: &[u8]) -> io::Result<KeyId> {
    let presented = PresentedCertificate::read(chain, root).filter(|presented| presented.certified.is_some());
    Ok(presented.ok_or_else(|| io::Error::other("its certificate is not from the cluster's CA"))?.key)
}

fn number(value: u64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn prefixed(first: u64, rest: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> TransferBody {
    TransferBody::from_stream(stream::iter([Ok(number(first))]).chain(rest))
}

#[cfg(test)]
mod tests;
