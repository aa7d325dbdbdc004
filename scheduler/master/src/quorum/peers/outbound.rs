//! Connections that this master opens to others. One to each member carries raft's messages and is opened
//! again whenever it ends; the log writes to it through a `SendQueue`. Requests to another master use a
//! connection each: to announce this master's address, to get the commit index, and to leave the cluster.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::backoff::Backoff;
use base::ids::MasterId;
use consensus::DeliveryReport;
use futures_util::future::join_all;
use identity::tls::is_unknown_master;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use uuid::Uuid;

use super::Peers;
use super::connection::{FrameReader, PeerConnection, REPLY_TIMEOUT};
use super::transport::QueueDrain;
use super::wire::{self, DiskReport, PeerHello, PeerRefusal, PeerReply, PeerRequest};

/// First and longest pause between attempts. Each is shortened at random by up to a half.
const PAUSES: Backoff = Backoff::from_millis(50, 1_000);
/// A connection that lasted this long resets the pause.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// Why a connection ended or was not established.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("its address is not known yet")]
    AddressUnknown,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] PeerRefusal),
    #[error("it sent an unexpected reply")]
    UnexpectedReply,
}

/// Keeps this master connected to the master `to` until `close`.
pub(super) async fn keep_connected(peers: Arc<Peers>, to: u64, drain: QueueDrain, close: CancellationToken) {
    let (mut backoff, mut attempt, mut last_failure) = (PAUSES, 0, String::new());
    loop {
        let began = Instant::now();
        let ended = tokio::select! {
            () = close.cancelled() => return,
            ended = connect(&peers, to, attempt, &drain, &mut last_failure) => ended,
        };
        drain.set_connection(None);
        peers.transport.reports.send(to, DeliveryReport::Unreachable);
        let Err(error) = ended else { continue };
        log_failure(&peers.name(to), &error, &mut last_failure);
        let is_of_other_cluster = matches!(error, PeerError::Refused(PeerRefusal::WrongGroup(_)));
        peers.addresses.set_of_other_cluster(to, is_of_other_cluster);
        if let PeerError::Refused(refusal) = error {
            peers.on_refusal(&refusal);
        }
        attempt += 1;
        if began.elapsed() >= STABLE_AFTER {
            backoff.reset();
        }
        let pause = backoff.next_pause();
        tokio::select! {
            () = close.cancelled() => return,
            () = tokio::time::sleep(pause.mul_f64(0.5 + 0.5 * fastrand::f64())) => {}
        }
    }
}

/// Logs a failure; repeated ones only at debug level.
fn log_failure(to: &str, error: &PeerError, last_failure: &mut String) {
    let text = error.to_string();
    match error {
        _ if *last_failure == text => debug!(to, %error, "master still unreachable"),
        // Until a replaced master is taken out of the group, this master goes on to dial it, and its successor may have its
        // address.
        PeerError::Refused(refusal) if !matches!(refusal, PeerRefusal::WrongMaster(_)) => {
            warn!(to, %error, "connection refused by another master");
        }
        // The first failure is news; that the master is still away is not.
        _ if !last_failure.is_empty() => debug!(to, %error, "master still unreachable"),
        _ => info!(to, %error, "master unreachable"),
    }
    *last_failure = text;
}

async fn connect(
    peers: &Arc<Peers>,
    to: u64,
    attempt: usize,
    drain: &QueueDrain,
    last_failure: &mut String,
) -> Result<(), PeerError> {
    let address = peers.address(to, attempt).ok_or(PeerError::AddressUnknown)?;
    let connection = open_connection(peers, to, address, PeerRequest::Messages).await?;
    info!(to = peers.name(to), %address, "connected to master");
    last_failure.clear();
    let PeerConnection { mut reader, writer, remote } = connection;
    drain.set_connection(Some(writer.into_half()));
    tokio::select! {
        ended = read_refusal(&mut reader) => ended,
        ended = drain.drain() => ended.map_err(Into::into),
        error = peers.cluster.proof_ended(remote.master()) => Err(error.into()),
    }
}

/// Opens a connection to the master `to`, for messages or a snapshot.
pub(super) async fn open_connection(
    peers: &Arc<Peers>,
    to: u64,
    address: SocketAddr,
    purpose: PeerRequest,
) -> Result<PeerConnection, PeerError> {
    let hello = PeerHello::Member { who: peers.identity_for(Some(to)), purpose };
    let opened = PeerConnection::open(&peers.cluster, address, &hello, REPLY_TIMEOUT).await;
    let (connection, reply) = opened.map_err(|error| match is_unknown_master(&error) {
        // Its certificate is of another CA.
        true => PeerError::Refused(PeerRefusal::WrongGroup(Uuid::nil())),
        false => error.into(),
    })?;
    match reply {
        PeerReply::Welcome { id, info } if id == to && connection.remote.caller.is_master(id) => {
            peers.addresses.record(id, info);
        }
        PeerReply::Refused(refusal) => return Err(peers.concerning_self(refusal).into()),
        _ => return Err(PeerError::UnexpectedReply),
    }
    Ok(connection)
}

/// Waits for a refusal: on this connection the other side sends nothing else.
async fn read_refusal(reader: &mut FrameReader) -> Result<(), PeerError> {
    match reader.next().await? {
        None => Err(io::Error::from(io::ErrorKind::ConnectionReset).into()),
        Some(frame) => match wire::decode_reply(&frame)? {
            PeerReply::Refused(refusal) => Err(refusal.into()),
            _ => Err(PeerError::UnexpectedReply),
        },
    }
}

/// Longest time for a request to the leader, which may have to ask a majority first, or to change the group.
const LEADER_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const ANNOUNCE_PAUSE: Duration = Duration::from_secs(1);
/// Time between two checks whether a leader is known. An election takes less.
const FIND_LEADER_PAUSE: Duration = Duration::from_secs(2);

impl Peers {
    /// Announces this master's address at every contact except itself, until each has answered once; then it
    /// never returns. If all contacts belong to another cluster, the data directory is the wrong one, and
    /// this master stops. If only some do, they may be left over from an earlier cluster and are ignored.
    /// A master that was restored or recovered stops only if a contact is of a later epoch.
    pub(super) async fn announce_self(&self) {
        let mut contacts = self.known.contacts().to_vec();
        contacts.retain(|contact| *contact != self.info.rpc);
        let (mut of_other_cluster, all, mut restored) = (0, contacts.len(), None);
        while !contacts.is_empty() {
            let mut silent = Vec::new();
            for contact in contacts {
                match self.request(contact, None, PeerRequest::Announce, REPLY_TIMEOUT).await {
                    Ok(PeerReply::Welcome { id, info }) if id != self.local.id => {
                        debug!(id, %contact, "address announced to another master");
                        self.addresses.record(id, info);
                    }
                    Ok(_) => {}
                    Err(PeerError::Refused(refusal)) => {
                        warn!(%contact, reason = %refusal, "connection refused by a master of --join");
                        let is_restored = matches!(refusal, PeerRefusal::Restored { .. });
                        of_other_cluster +=
                            usize::from(is_restored || matches!(refusal, PeerRefusal::WrongGroup(_)));
                        self.on_refusal(&refusal);
                        restored = restored.or(is_restored.then(|| refusal.to_string()));
                    }
                    Err(_) => silent.push(contact),
                }
            }
            contacts = silent;
            tokio::time::sleep(ANNOUNCE_PAUSE).await;
        }
        // To a restored or recovered master, old masters that have come back look like those of another cluster. It has the only
        // valid log, so only a later epoch stops it.
        let may_stop = restored.is_some() || super::epoch(&self.log.status().borrow()) == 0;
        if may_stop && of_other_cluster > 0 && of_other_cluster == all {
            self.request_stop(&restored.unwrap_or_else(|| {
                format!(
                    "its data directory is that of another cluster (group {}) than the masters that --join names: \
                     check both; to join them it needs an empty data directory",
                    self.local.raft_group
                )
            }));
        }
        std::future::pending().await
    }

    /// Presents each new certificate of this master to the others, so that they know when it ends.
    pub(super) async fn announce_certificates(&self) {
        let mut renewals = self.cluster.tls.watch_renewals();
        while renewals.changed().await.is_ok() {
            for address in self.other_masters().into_iter().filter_map(|id| self.address(id, 0)) {
                // A master that is away gets it when it connects.
                let _ = self.request(address, None, PeerRequest::Announce, REPLY_TIMEOUT).await;
            }
        }
    }

    /// While no leader is known, asks the known masters for the address of the leader, and then hears the leader from there. A
    /// leader that has joined on a new machine while this master was away is not in the state here.
    pub(super) async fn find_leader(&self) {
        loop {
            tokio::time::sleep(FIND_LEADER_PAUSE).await;
            if self.log.status().borrow().leader.is_some() {
                continue;
            }
            for address in self.other_masters().into_iter().filter_map(|id| self.address(id, 0)) {
                let reply = self.request(address, None, PeerRequest::ReadIndex, REPLY_TIMEOUT).await;
                if let Ok(PeerReply::Redirect(leader)) = reply {
                    self.known.set_leader(leader.ip());
                    break;
                }
            }
        }
    }

    /// Waits until this master, which does not lead, has applied everything that was committed when the
    /// leader first answered. DNS and REST then answer from the current state of the cluster instead of an
    /// old one.
    pub async fn caught_up(&self) {
        let commit = loop {
            if let Some(leader) = self.leader_address()
                && let Ok(PeerReply::ReadIndex(index)) =
                    self.request(leader, None, PeerRequest::ReadIndex, LEADER_REQUEST_TIMEOUT).await
            {
                break index;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        let mut status = self.log.status();
        if status.wait_for(|status| status.applied >= commit).await.is_err() {
            std::future::pending().await
        }
    }

    /// Asks the leader, which is another master, to remove this one from the cluster.
    pub async fn leave(&self) -> Result<(), Option<String>> {
        let leader = self.leader_address().ok_or(None)?;
        self.is_leaving.store(true, Ordering::Relaxed);
        let reply = self.request(leader, None, PeerRequest::Leave, LEADER_REQUEST_TIMEOUT).await;
        self.is_leaving.store(false, Ordering::Relaxed);
        match reply {
            // A second request, after the first one was done, is refused.
            Ok(PeerReply::Left) | Err(PeerError::Refused(PeerRefusal::Removed)) => Ok(()),
            Err(PeerError::Refused(refusal)) => Err(Some(refusal.to_string())),
            _ => Err(None),
        }
    }

    /// Asks the other masters how their disks are. Those that do not answer are left out.
    pub async fn disk_reports(&self) -> BTreeMap<MasterId, DiskReport> {
        let asking = self.other_masters().into_iter().map(|id| async move {
            let address = self.address(id, 0)?;
            match self.request(address, Some(id), PeerRequest::Disk, REPLY_TIMEOUT).await {
                Ok(PeerReply::Disk(report)) => Some((MasterId(id), report)),
                _ => None,
            }
        });
        join_all(asking).await.into_iter().flatten().collect()
    }

    /// Returns whether the master `id`, in whose name this leader was asked to remove it, has asked for that.
    /// A master that neither answers at its recorded address nor sends raft's messages counts as gone.
    pub(super) async fn confirm_leave(&self, id: u64) -> bool {
        let recorded = self.cluster.state().masters.get(&MasterId(id)).map(|entry| entry.info.rpc);
        let Some(address) = recorded else { return false };
        match self.request(address, Some(id), PeerRequest::ConfirmLeave, REPLY_TIMEOUT).await {
            Ok(reply) => reply == PeerReply::Leaving,
            Err(_) => {
                let status = self.log.status();
                let status = status.borrow();
                !status.progress.iter().any(|member| member.id == id && member.active)
            }
        }
    }

    pub(super) async fn request(
        &self,
        address: SocketAddr,
        to: Option<u64>,
        purpose: PeerRequest,
        time_limit: Duration,
    ) -> Result<PeerReply, PeerError> {
        let hello = PeerHello::Member { who: self.identity_for(to), purpose };
        let (connection, reply) = PeerConnection::open(&self.cluster, address, &hello, time_limit).await?;
        match reply {
            PeerReply::Refused(refusal) => Err(self.concerning_self(refusal).into()),
            PeerReply::Welcome { id, .. } if !connection.remote.caller.is_master(id) => {
                Err(PeerError::UnexpectedReply)
            }
            reply => Ok(reply),
        }
    }
}
