//! Answers the requests of nodes for keys and certificates, and keeps this master's certificate and what the replicated
//! state says of masters and the CA current.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::ids::{KeyId, MasterId};
use base::time::Timestamp;
use identity::request::{self, CertificateReply, CertificateRequest, ClusterKeys};
use identity::{
    AuthorityRecord, CertificateAuthority, Credentials, JoinToken, NodeKey, NodeName, NodeRole, NodeStream,
    PresentedCertificate, TlsMode, TrustedMasters,
};
use state::{Command, Outcome, RefusalReason, Requester, State, TokenRecord, TrustCommand, TrustRefusal};
use system::clock;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::requests::{Grant, check};
use crate::context::connections::Remote;
use crate::context::keys::{KeysError, MasterIdentity, MasterTls};
use crate::context::{CommandError, MasterContext};
use crate::transport::handshake::HandshakePermit;

/// Time between two checks of this master's certificate and of the state.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause before masters are asked for keys again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Number of attempts between two log lines.
const LOG_EVERY_ROUNDS: u32 = 10;

/// Keeps certificates and state current until `shutdown`. `contacts` are the masters of `--join`.
pub async fn run(cluster: Arc<MasterContext>, contacts: Vec<SocketAddr>, shutdown: CancellationToken) {
    let (node_key, mut last_failure) = (NodeKey::generate(), String::new());
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        let updated = tokio::select! {
            () = shutdown.cancelled() => return,
            updated = update(&cluster, &contacts, &node_key) => updated,
        };
        let failure = updated.err().unwrap_or_default();
        if !failure.is_empty() && failure != last_failure {
            warn!(reason = failure, "the certificates of this master are not up to date; trying again");
        }
        last_failure = failure;
    }
}

async fn update(cluster: &MasterContext, contacts: &[SocketAddr], node_key: &NodeKey) -> Result<(), String> {
    let (tls, state) = (&cluster.tls, cluster.state());
    if let Some(authority) = &state.trust.authority {
        tls.on_recorded(authority).map_err(|error| error.to_string())?;
    }
    let Some(identity) = tls.identity() else {
        let Some(token) = cluster.options.join_token.as_ref().filter(|_| tls.mode != TlsMode::Off) else {
            return Ok(());
        };
        // This master has a log from the time when its cluster had no CA.
        let masters = state.masters.values().map(|master| master.info.rpc);
        let masters: Vec<SocketAddr> = masters.chain(contacts.iter().copied()).collect();
        let keys = ask_for_keys(token, &masters, node_key).await.map_err(|error| error.to_string())?;
        return tls.store(keys, node_key).map_err(|error| error.to_string());
    };
    let own = identity.authority.record();
    // After a start the state may have an earlier CA for a moment.
    if let Some(authority) = state.trust.authority.as_ref()
        && authority.key != own.key
        && !own.follows(authority)
    {
        tls.adopt(authority.clone()).map_err(|error| error.to_string())?;
        info!(ca = %authority.key, "using the new CA of the cluster");
        return Ok(());
    }
    if identity.certificate.is_renewal_due(identity.key.0[0], clock::now()) {
        tls.renew().map_err(|error| error.to_string())?;
        info!("this master has a new certificate");
    }
    if !cluster.current_leadership().leading {
        return Ok(());
    }
    match next_record(&state, identity.authority.record(), &tls.master_keys(&state)) {
        Some(change) => propose(cluster, Command::Trust(change)).await.map_err(|error| error.to_string()),
        None => Ok(()),
    }
}

/// Returns the command with which the leader records the CA, or the key of a master, that the state lacks.
pub(super) fn next_record(
    state: &State,
    authority: &AuthorityRecord,
    masters: &BTreeMap<MasterId, KeyId>,
) -> Option<TrustCommand> {
    if state.trust.authority.is_none() {
        return Some(record_first(authority));
    }
    let is_missing =
        |id: &MasterId| state.masters.contains_key(id) && !state.trust.master_keys.contains_key(id);
    let (master, key) = masters.iter().find(|(id, _)| is_missing(id))?;
    Some(TrustCommand::SetMasterKey { master: *master, key: *key })
}

/// Why the CA or a token was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The command was not accepted.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The state refused it.
    #[error(transparent)]
    Refused(#[from] RefusalReason),
    /// The keys were not created or written.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// Another master has the keys of the cluster, and this one does not have them yet.
    #[error(
        "This master has no keys yet: restart it with --token and a token of `clusterctl tokens create master`"
    )]
    NoKeys,
}

impl From<identity::IdentityError> for CreateError {
    fn from(error: identity::IdentityError) -> Self {
        Self::Keys(error.into())
    }
}

/// Returns the command for a change that a client has asked for, or this master itself.
fn command_by(by: Option<&Requester>, change: TrustCommand) -> Command {
    let command = Command::Trust(change);
    match by {
        Some(by) => command.requested_by(by.clone()),
        None => command,
    }
}

/// Returns the change that records the first CA of a cluster. The state accepts it again if it has this one already.
fn record_first(authority: &AuthorityRecord) -> TrustCommand {
    TrustCommand::SetAuthority { authority: authority.clone(), replaces: None }
}

async fn propose(cluster: &MasterContext, command: Command) -> Result<(), CreateError> {
    match cluster.propose(command).await? {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Creates the CA of a cluster that has none, for a client or for this master itself. Only the leader can.
pub async fn create_authority(cluster: &MasterContext, by: Option<&Requester>) -> Result<(), CreateError> {
    cluster.read_barrier().await?;
    let state = cluster.state();

    let unrecorded = cluster.tls.identity().filter(|_| state.trust.authority.is_none());
    if let Some(identity) = unrecorded {
        return propose(cluster, command_by(by, record_first(identity.authority.record()))).await;
    }
    let authority = cluster.tls.propose_authority()?;
    // A refusal is recorded too.
    let proposed = propose(cluster, command_by(by, record_first(&authority))).await;
    if let Some(recorded) = &cluster.state().trust.authority {
        cluster.tls.on_recorded(recorded)?;
    }
    proposed
}

/// Replaces the CA by a new one, for a client or for this master itself. Nodes with certificates of the old one renew them.
pub async fn rotate_authority(cluster: &MasterContext, by: Option<&Requester>) -> Result<(), CreateError> {
    let state = cluster.state();
    let current =
        state.trust.authority.as_ref().ok_or_else(|| RefusalReason::from(TrustRefusal::NoAuthority))?;
    let identity = cluster.tls.identity().ok_or(CreateError::NoKeys)?;
    let cluster_key = &identity.cluster_keys().cluster_key;
    let successor = CertificateAuthority::open(current.clone(), cluster_key)?.successor(cluster_key)?;
    let (authority, replaces) = (successor.record().clone(), Some(current.key));
    propose(cluster, command_by(by, TrustCommand::SetAuthority { authority, replaces })).await
}

/// Creates a join token that ends after `seconds`, for a client or for this master itself.
pub async fn create_token(
    cluster: &MasterContext,
    by: Option<&Requester>,
    role: NodeRole,
    is_single_use: bool,
    seconds: u64,
) -> Result<JoinToken, CreateError> {
    if cluster.state().trust.authority.is_none() {
        // This master has just started, or it is a new leader that has not recorded its CA yet.
        cluster.read_barrier().await?;
        let unrecorded = cluster.tls.identity().filter(|_| cluster.state().trust.authority.is_none());
        if let Some(identity) = unrecorded {
            propose(cluster, Command::Trust(record_first(identity.authority.record()))).await?;
        }
    }
    let state = cluster.state();
    let authority =
        state.trust.authority.as_ref().ok_or_else(|| RefusalReason::from(TrustRefusal::NoAuthority))?;
    let token = JoinToken::generate(role, authority.key);
    let expires_at = clock::now().plus_seconds(seconds);
    let record = TokenRecord { role, hash: token.hash(), expires_at, is_single_use, used_by: None };
    let change = TrustCommand::AddToken { id: token.id.clone(), token: record };
    propose(cluster, command_by(by, change)).await?;
    Ok(token)
}

/// Answers the request of a node, whose magic bytes have been read. `permit` is held until the request is there.
pub(crate) async fn answer_request(
    cluster: &MasterContext,
    mut stream: NodeStream,
    remote: Remote,
    permit: HandshakePermit,
) -> io::Result<()> {
    let request: CertificateRequest = permit.read(request::read_message(&mut stream)).await?;
    let reply = match &remote.certificate {
        Some(certificate) => reply_to(cluster, &request, &remote, certificate).await,
        None => CertificateReply::Refused("the node has proved no key".to_owned()),
    };
    if let CertificateReply::Refused(reason) = &reply
        && cluster.tls.may_log_refusal(clock::now())
    {
        info!(from = ?stream.peer_addr().ok(), reason, "request for a certificate refused");
    }
    request::write_message(&mut stream, &reply).await
}

async fn reply_to(
    cluster: &MasterContext,
    request: &CertificateRequest,
    remote: &Remote,
    certificate: &PresentedCertificate,
) -> CertificateReply {
    let state = cluster.state();
    let current = state.trust.authority.as_ref().map(|authority| authority.key);
    let identity = cluster.tls.identity().filter(|identity| Some(identity.authority.record().key) == current);
    let Some(identity) = identity else {
        return CertificateReply::TryAgain("this master does not have the current CA yet".to_owned());
    };
    if remote.authority != current {
        return CertificateReply::TryAgain("the CA was replaced after this connection began".to_owned());
    }
    let (leadership, own) = (cluster.current_leadership(), cluster.options.master_info());
    let to_leader = || match leadership.leader_info(&state, &own) {
        Some(leader) => CertificateReply::Redirect(leader.rpc),
        None => CertificateReply::TryAgain("the cluster has no leader now".to_owned()),
    };
    match check(request, remote.caller, certificate.key, &state, clock::now()) {
        Ok(Grant::AtOnce) => {}
        Ok(Grant::OnceUsed(id)) => {
            let used = TrustCommand::UseToken { id, key: certificate.key };
            match propose(cluster, Command::Trust(used)).await {
                Ok(()) => {}
                Err(CreateError::Command(CommandError::NotLeader)) => return to_leader(),
                Err(CreateError::Refused(refusal)) => {
                    return CertificateReply::Refused(refusal.to_string());
                }
                Err(error) => return CertificateReply::TryAgain(error.to_string()),
            }
        }
        // The state of another master may be behind.
        Err(_) if !leadership.leading => return to_leader(),
        Err(reason) => return CertificateReply::Refused(reason),
    }
    grant(request, &cluster.tls, &identity, certificate, clock::now())
}

/// Returns what a node gets that may have it.
fn grant(
    request: &CertificateRequest,
    tls: &MasterTls,
    identity: &MasterIdentity,
    certificate: &PresentedCertificate,
    now: Timestamp,
) -> CertificateReply {
    if matches!(request, CertificateRequest::JoinMaster { .. }) {
        return CertificateReply::Keys(identity.cluster_keys().clone());
    }
    match identity.authority.issue(&certificate.public_key, NodeName::Agent, &[], now) {
        Ok(issued) => {
            tls.on_issued(certificate.key, issued.expires_at);
            CertificateReply::Certificate(issued)
        }
        Err(error) => CertificateReply::Refused(error.to_string()),
    }
}

/// Why masters gave no keys: they may give them later, or a person has to do something first.
#[derive(Debug, thiserror::Error)]
enum NoKeys {
    #[error("{0}")]
    Waiting(String),
    #[error("{0}")]
    Refused(String),
}

/// Gets the keys of a master that has no log yet. It begins a new cluster, or joins that of these masters.
pub async fn prepare_new_master(
    cluster: &MasterContext,
    masters: Option<&[SocketAddr]>,
) -> Result<(), KeysError> {
    let tls = &cluster.tls;
    match (masters, tls.identity()) {
        _ if tls.mode == TlsMode::Off => Ok(()),
        (None, None) => tls.create(),
        (None, Some(_)) => Ok(()),
        (Some(_), Some(_)) => tls.replace_node_key(),
        // The cluster has no CA yet.
        (Some(_), None) if cluster.options.join_token.is_none() && !tls.is_required() => Ok(()),
        (Some(masters), None) => fetch_keys(cluster, masters).await,
    }
}

/// Asks the masters at `addresses` for the keys of their cluster until one gives them or refuses.
async fn fetch_keys(cluster: &MasterContext, addresses: &[SocketAddr]) -> Result<(), KeysError> {
    let token = cluster.options.join_token.as_ref().ok_or(KeysError::NoToken)?;
    let (node_key, mut rounds) = (NodeKey::generate(), 0);
    let keys = loop {
        match ask_for_keys(token, addresses, &node_key).await {
            Ok(keys) => break keys,
            Err(NoKeys::Refused(reason)) => return Err(KeysError::Refused(reason)),
            Err(NoKeys::Waiting(reason)) if rounds % LOG_EVERY_ROUNDS == 0 => {
                info!(reason, "waiting for the keys of the cluster");
            }
            Err(NoKeys::Waiting(_)) => {}
        }
        rounds += 1;
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    cluster.tls.store(keys, &node_key)
}

async fn ask_for_keys(
    token: &JoinToken,
    masters: &[SocketAddr],
    node_key: &NodeKey,
) -> Result<ClusterKeys, NoKeys> {
    let trusted = TrustedMasters { authority: Some(token.authority), ..TrustedMasters::default() };
    let config = Credentials::self_signed(node_key).and_then(|own| own.client_config(trusted));
    let config = config.map_err(|error| NoKeys::Refused(error.to_string()))?;
    let request = CertificateRequest::JoinMaster { token: token.to_string() };
    let mut reasons = Vec::new();
    for master in masters {
        match request::ask(*master, &config, &request).await {
            Ok(CertificateReply::Keys(keys)) => return Ok(keys),
            Ok(CertificateReply::Refused(reason)) => return Err(NoKeys::Refused(reason)),
            Ok(CertificateReply::TryAgain(reason)) => reasons.push(format!("{master}: {reason}")),
            Ok(_) => reasons.push(format!("{master}: it sent an unexpected reply")),
            Err(error) => reasons.push(format!("{master}: {error}")),
        }
    }
    Err(NoKeys::Waiting(reasons.join("; ")))
}
