//! The key and the certificate of an agent, with which it opens its connections to masters.
//!
//! An agent gets its certificate with a join token when it first connects. It renews it after half of its time, or when a
//! master says that it is outdated; for that its key is enough. Simulated agents of one process share a certificate.
//!
//! A token names a CA, and it usually stays in the settings. The agent trusts that CA only until it has reached its masters with
//! this token in its settings: a master that is thrown out later still has the key of that CA.

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use identity::request::{self, CertificateReply, CertificateRequest};
use identity::stream::{CertificateStatus, is_without_tls};
use identity::tls::{authority_key, is_unknown_master};
use identity::{
    CertificateDer, ClientConfig, Credentials, IssuedCertificate, JoinToken, NodeKey, NodeStream,
    PresentedCertificate, TlsMode, TrustedMasters, key_file,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use system::clock;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::host::disk_error::{DiskError, io_error};
use crate::options::AgentOptions;

/// The file in the data directory of an agent.
const CERTIFICATE_FILE: &str = "certificate.pem";
const LABEL: &str = "GANTRY AGENT KEY AND CERTIFICATE";
/// Next to it: the id of the last token with which the agent has reached its masters.
const USED_TOKEN_FILE: &str = "used-token.pem";
const USED_TOKEN_LABEL: &str = "GANTRY USED TOKEN ID";
/// Time between two checks whether the certificate is to be renewed.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Attempts to connect: with the present certificate and, if the master does not accept that, with a new one.
const ATTEMPTS: usize = 2;
/// Time for a master that has closed a session to say whether it has a new CA. The search for the leader waits meanwhile.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for that master to issue a certificate then, and the pause between two requests. It needs up to a second to use a new CA.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const RENEWAL_PAUSE: Duration = Duration::from_millis(100);

/// The content of [`CERTIFICATE_FILE`].
#[derive(Clone, Serialize, Deserialize)]
struct StoredCertificate {
    /// The private key (PKCS #8).
    key: Vec<u8>,
    issued: IssuedCertificate,
    /// Whether connections use TLS if the options do not say so.
    mode: TlsMode,
}

/// The current certificate, ready for use.
struct CurrentCertificate {
    stored: StoredCertificate,
    config: Arc<ClientConfig>,
}

/// Opens connections to masters, with the certificate of this agent if its cluster uses TLS.
pub(crate) struct MasterDialer {
    mode: TlsMode,
    token: Option<JoinToken>,
    /// Whether [`USED_TOKEN_FILE`] names `token`.
    is_token_used: AtomicBool,
    path: PathBuf,
    current: Mutex<Option<Arc<CurrentCertificate>>>,
    /// The master that has closed a session, until the next attempt to connect.
    closed_by: Mutex<Option<SocketAddr>>,
    /// Locked while a master is asked for a certificate.
    requesting: tokio::sync::Mutex<()>,
}

impl fmt::Debug for MasterDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MasterDialer")
            .field("mode", &self.mode)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

impl MasterDialer {
    /// Reads the certificate from the agent's data directory, if there is one. Remembers there with which mode the agent was
    /// started, since the next start may have no option that says it.
    pub(crate) fn open(options: &AgentOptions) -> Result<Self, DiskError> {
        let path = options.data_dir.join(CERTIFICATE_FILE);
        let mut stored: Option<StoredCertificate> = key_file::read(&path, LABEL).map_err(io_error(&path))?;
        if let (Some(stored), Some(mode)) = (&mut stored, options.tls)
            && mode != TlsMode::Off
            && mode != stored.mode
        {
            stored.mode = mode;
            // Agents start on a full disk, too.
            if let Err(error) = key_file::write(&path, LABEL, &*stored) {
                warn!(%error, "cannot remember --tls: give it at the next start, too");
            }
        }
        let by_default = match &stored {
            Some(stored) => stored.mode,
            None if options.join_token.is_some() => TlsMode::Require,
            None => TlsMode::Off,
        };
        let current = stored.map(prepare).transpose().map_err(io_error(&path))?;
        let used_path = options.data_dir.join(USED_TOKEN_FILE);
        let used: Option<String> =
            key_file::read(&used_path, USED_TOKEN_LABEL).map_err(io_error(&used_path))?;
        let is_token_used = options.join_token.as_ref().is_some_and(|token| used.as_ref() == Some(&token.id));
        Ok(Self {
            mode: options.tls.unwrap_or(by_default),
            token: options.join_token.clone(),
            is_token_used: is_token_used.into(),
            path,
            current: Mutex::new(current),
            closed_by: Mutex::new(None),
            requesting: tokio::sync::Mutex::new(()),
        })
    }

    /// Connects to the port of a master for agents. The result can be used for a session.
    pub(crate) async fn connect(&self, master: SocketAddr) -> io::Result<NodeStream> {
        for _ in 0..ATTEMPTS {
            let current = self.current().filter(|_| self.mode != TlsMode::Off);
            let request = match (&current, &self.token) {
                (Some(current), token) => match self.connect_with(current, master, token).await? {
                    Ok(stream) => return Ok(stream),
                    Err(request) => request,
                },
                (None, Some(token)) if self.mode != TlsMode::Off => join_request(token),
                (None, _) if self.mode == TlsMode::Require => return Err(io::Error::other(NO_TOKEN)),
                (None, _) => return Ok(NodeStream::plain(TcpStream::connect(master).await?)),
            };
            match self.update(current.as_ref(), master, &request).await {
                Err(error) if self.mode == TlsMode::Prefer && is_without_tls(&error) => {
                    return Ok(NodeStream::plain(TcpStream::connect(master).await?));
                }
                updated => updated?,
            }
        }
        Err(io::Error::other("the master does not accept the certificate that was just issued"))
    }

    /// Connects with a certificate. Returns the request to send first if the master does not accept it.
    async fn connect_with(
        &self,
        current: &CurrentCertificate,
        master: SocketAddr,
        token: &Option<JoinToken>,
    ) -> io::Result<Result<NodeStream, CertificateRequest>> {
        let is_optional = self.mode == TlsMode::Prefer;
        let dialing = NodeStream::dial(|| TcpStream::connect(master), current.config.clone(), is_optional);
        let (mut stream, chain) = match (dialing.await, token) {
            // The cluster was restored with a new CA, and this token names it.
            (Err(error), Some(token))
                if is_unknown_master(&error)
                    && current.is_of_other_ca(token)
                    && !self.is_token_used.load(Ordering::Relaxed) =>
            {
                return Ok(Err(join_request(token)));
            }
            (Err(error), _) if is_unknown_master(&error) => {
                return Err(io::Error::other(
                    "the master has a CA that this agent does not know: if its cluster was restored with other or older keys, \
                     or the agent has missed more than four `clusterctl ca rotate`, start the agent with a new --token",
                ));
            }
            (dialed, _) => dialed?,
        };
        match (stream.receive_status().await?, token) {
            (CertificateStatus::Valid, _) => {
                self.record_used_token(&chain);
                Ok(Ok(stream))
            }
            (CertificateStatus::Outdated, _) => Ok(Err(CertificateRequest::Renew)),
            (CertificateStatus::Unknown, Some(token)) => Ok(Err(join_request(token))),
            (CertificateStatus::Unknown, None) => Err(io::Error::other(
                "the master does not know this agent's certificate: if it was revoked, the agent joins again with an \
                 empty --data-dir and a new --token",
            )),
        }
    }

    /// Takes note that a master has closed a session, for [`Self::renew_after_closed_session`].
    pub(crate) fn on_session_closed(&self, master: SocketAddr) {
        *self.closed_by.lock() = Some(master);
    }

    /// Renews the certificate at the master that has closed the last session, if that one has a new CA. A leader closes the
    /// sessions at a rotation. An agent that asked other masters first could reach one that was removed and has the old CA.
    pub(crate) async fn renew_after_closed_session(&self) {
        let closed_by = self.closed_by.lock().take();
        let (Some(master), Some(current)) = (closed_by, self.current().filter(|_| self.mode != TlsMode::Off))
        else {
            return;
        };
        let status = timeout(STATUS_TIMEOUT, self.connect_with(&current, master, &None)).await;
        let Ok(Ok(Err(renewal))) = status else { return };
        let renewing = async {
            while self.update(Some(&current), master, &renewal).await.is_err() {
                tokio::time::sleep(RENEWAL_PAUSE).await;
            }
        };
        if timeout(RENEWAL_TIMEOUT, renewing).await.is_err() {
            warn!(%master, "certificate not renewed after the session has ended; trying the other masters");
        }
    }

    /// Records that a master with these certificates has accepted the agent, so that the CA of its token counts no more. The token
    /// stays unused unless they lead to its CA: the cluster may have a newer one, while old masters still answer.
    fn record_used_token(&self, chain: &[CertificateDer<'_>]) {
        let Some(token) = self.token.as_ref().filter(|_| !self.is_token_used.load(Ordering::Relaxed)) else {
            return;
        };
        let root = chain.iter().find(|root| authority_key(root) == Some(token.authority));
        let read = root.and_then(|root| PresentedCertificate::read(chain, root));
        if read.is_none_or(|read| read.certified.is_none()) {
            return;
        }
        self.is_token_used.store(true, Ordering::Relaxed);
        // Agents work on a full disk, too.
        if let Err(error) =
            key_file::write(&self.path.with_file_name(USED_TOKEN_FILE), USED_TOKEN_LABEL, &token.id)
        {
            warn!(%error, "cannot remember that --token was used: leave it out at the next start");
        }
    }

    /// Renews the certificate at this master whenever that is due.
    pub(crate) async fn keep_renewed(&self, master: SocketAddr) -> Infallible {
        if self.mode == TlsMode::Off || self.current().is_none() {
            return pending().await;
        }
        let renewal = CertificateRequest::Renew;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(current) = self.current() else { continue };
            let issued = &current.stored.issued;
            // The last byte of the signature differs from agent to agent.
            let spread = issued.chain.first().and_then(|own| own.last()).copied().unwrap_or_default();
            if !issued.is_renewal_due(spread, clock::now()) {
                continue;
            }
            // Boxed, since it is needed once in weeks and thousands of agents may share this process.
            let renewing = Box::pin(self.update(Some(&current), master, &renewal));
            if let Err(error) = renewing.await {
                warn!(%master, %error, "certificate not renewed; trying again in an hour");
            }
        }
    }

    /// Returns what this agent presents to other agents, and the certificate of the CA that has issued theirs.
    pub(crate) fn credentials(&self) -> io::Result<(Credentials, Vec<u8>)> {
        let current = self.current().ok_or_else(|| io::Error::other(NO_TOKEN))?;
        let key = NodeKey::from_pkcs8(&current.stored.key).map_err(io::Error::other)?;
        Ok((Credentials::new(&key, &current.stored.issued), current.stored.issued.root.clone()))
    }

    fn current(&self) -> Option<Arc<CurrentCertificate>> {
        self.current.lock().clone()
    }

    /// Asks a master for a certificate, unless another connection has replaced the certificate `known` meanwhile.
    async fn update(
        &self,
        known: Option<&Arc<CurrentCertificate>>,
        master: SocketAddr,
        request: &CertificateRequest,
    ) -> io::Result<()> {
        let _requesting = self.requesting.lock().await;
        let is_same = match (&self.current(), known) {
            (Some(current), Some(known)) => Arc::ptr_eq(current, known),
            (current, known) => current.is_none() && known.is_none(),
        };
        if !is_same {
            return Ok(());
        }
        let key = match known {
            Some(known) => NodeKey::from_pkcs8(&known.stored.key).map_err(io::Error::other)?,
            None => NodeKey::generate(),
        };
        let config = match (request, known) {
            (CertificateRequest::Renew, Some(known)) => known.config.clone(),
            _ => self.joining_config(&key, known.map(Arc::as_ref))?,
        };
        let issued = match request::ask(master, &config, request).await? {
            CertificateReply::Certificate(issued) => issued,
            CertificateReply::Refused(reason) | CertificateReply::TryAgain(reason) => {
                return Err(io::Error::other(reason));
            }
            _ => return Err(io::Error::other("the master sent an unexpected reply")),
        };
        let mode = if self.mode == TlsMode::Off { TlsMode::Prefer } else { self.mode };
        let stored = StoredCertificate { key: key.to_pkcs8(), issued, mode };
        key_file::write(&self.path, LABEL, &stored)?;
        let current = prepare(stored)?;
        *self.current.lock() = Some(current);
        info!(%master, "this agent has a new certificate");
        Ok(())
    }

    /// Returns the settings of an agent that joins. It trusts the CA of its token, or that of the certificate `known` once
    /// the token is used.
    fn joining_config(
        &self,
        key: &NodeKey,
        known: Option<&CurrentCertificate>,
    ) -> io::Result<Arc<ClientConfig>> {
        let authority = self.token.as_ref().map(|token| token.authority);
        let masters = match known.filter(|_| self.is_token_used.load(Ordering::Relaxed)) {
            Some(known) => TrustedMasters::certified_by(known.stored.issued.root.clone()),
            None => TrustedMasters { authority, ..TrustedMasters::default() },
        };
        let credentials = Credentials::self_signed(key).map_err(io::Error::other)?;
        credentials.client_config(masters).map_err(io::Error::other)
    }
}

const NO_TOKEN: &str =
    "this agent has no certificate: give it a token of `clusterctl tokens create agent` with --token";

fn join_request(token: &JoinToken) -> CertificateRequest {
    CertificateRequest::JoinAgent { token: token.to_string() }
}

fn prepare(stored: StoredCertificate) -> io::Result<Arc<CurrentCertificate>> {
    let key = NodeKey::from_pkcs8(&stored.key).map_err(io::Error::other)?;
    let masters = TrustedMasters::certified_by(stored.issued.root.clone());
    let config = Credentials::new(&key, &stored.issued).client_config(masters).map_err(io::Error::other)?;
    Ok(Arc::new(CurrentCertificate { stored, config }))
}

impl CurrentCertificate {
    /// Returns whether the token is for a cluster with another CA than the one that has issued this certificate.
    fn is_of_other_ca(&self, token: &JoinToken) -> bool {
        let root = CertificateDer::from(self.stored.issued.root.as_slice());
        authority_key(&root) != Some(token.authority)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use identity::{CertificateAuthority, ClusterKey, NodeName, NodeRole};
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server with a master's certificate of this CA. It calls each certificate valid, and then closes the connection.
    async fn master_of(authority: &CertificateAuthority) -> SocketAddr {
        let key = NodeKey::generate();
        let issued = authority.issue(&key.public_key(), NodeName::Master(1), &[], clock::now()).unwrap();
        let config = Credentials::new(&key, &issued).server_config().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                if let Ok((mut stream, _)) = NodeStream::accept(tcp, config.clone()).await {
                    let _ = stream.send_status(CertificateStatus::Valid).await;
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_used_token_leads_to_no_master_with_an_earlier_ca() {
        let (dir, cluster_key) = (tempfile::tempdir().unwrap(), ClusterKey::generate());
        let earlier = CertificateAuthority::generate(&cluster_key).unwrap();
        let (current, key) = (earlier.successor(&cluster_key).unwrap(), NodeKey::generate());
        let issued = current.issue(&key.public_key(), NodeName::Agent, &[], clock::now()).unwrap();
        let stored = StoredCertificate { key: key.to_pkcs8(), issued, mode: TlsMode::Require };
        key_file::write(&dir.path().join(CERTIFICATE_FILE), LABEL, &stored).unwrap();
        let (own, removed) = (master_of(&current).await, master_of(&earlier).await);
        let start = |token: &JoinToken| {
            let options =
                AgentOptions::new(Vec::new(), dir.path().to_owned(), IpAddr::V4(Ipv4Addr::LOCALHOST));
            MasterDialer::open(&AgentOptions { join_token: Some(token.clone()), ..options }).unwrap()
        };
        // Otherwise the agent asks it for a certificate, and gets no answer.
        let refuses_removed = async |dialer: &MasterDialer| {
            let error = dialer.connect(removed).await.expect_err("no session");
            error.to_string().contains("a CA that this agent does not know")
        };
        let [used, new] = [0, 1].map(|_| JoinToken::generate(NodeRole::Agent, earlier.record().key));
        let dialer = start(&used);
        assert!(dialer.connect(own).await.is_ok());
        assert!(refuses_removed(&dialer).await);
        assert!(refuses_removed(&start(&used)).await, "after a restart");
        assert!(!refuses_removed(&start(&new)).await, "the cluster was restored with the earlier CA");

        let restored = CertificateAuthority::generate(&cluster_key).unwrap();
        let dialer = start(&JoinToken::generate(NodeRole::Agent, restored.record().key));
        assert!(dialer.connect(own).await.is_ok());
        assert!(!dialer.is_token_used.into_inner(), "an old master does not use up the token for a new CA");

        // The certificate of a CA is public.
        let dialer = start(&JoinToken::generate(NodeRole::Agent, restored.record().key));
        let mut chain =
            current.issue(&key.public_key(), NodeName::Master(1), &[], clock::now()).unwrap().chain;
        chain.push(restored.record().certificate.clone());
        dialer.record_used_token(&chain.into_iter().map(CertificateDer::from).collect::<Vec<_>>());
        assert!(!dialer.is_token_used.into_inner(), "nor one that sends the new CA along");
    }

    #[tokio::test]
    async fn an_agent_gets_the_new_ca_from_the_master_that_has_closed_its_session() {
        let (dir, cluster_key, key) =
            (tempfile::tempdir().unwrap(), ClusterKey::generate(), NodeKey::generate());
        let earlier = CertificateAuthority::generate(&cluster_key).unwrap();
        let current = earlier.successor(&cluster_key).unwrap();
        let issue =
            |ca: &CertificateAuthority, name| ca.issue(&key.public_key(), name, &[], clock::now()).unwrap();
        let stored = StoredCertificate {
            key: key.to_pkcs8(),
            issued: issue(&earlier, NodeName::Agent),
            mode: TlsMode::Require,
        };
        key_file::write(&dir.path().join(CERTIFICATE_FILE), LABEL, &stored).unwrap();
        let options = AgentOptions::new(Vec::new(), dir.path().to_owned(), IpAddr::V4(Ipv4Addr::LOCALHOST));
        let dialer = MasterDialer::open(&options).unwrap();
        let removed = master_of(&earlier).await;
        assert!(dialer.connect(removed).await.is_ok());

        let config = Credentials::new(&key, &issue(&current, NodeName::Master(1))).server_config().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // The last one comes first.
        let mut replies = vec![
            CertificateReply::Certificate(issue(&current, NodeName::Agent)),
            CertificateReply::TryAgain("this master does not have the current CA yet".to_owned()),
        ];
        dialer.on_session_closed(listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let (mut stream, _) = NodeStream::accept(tcp, config.clone()).await.unwrap();
                stream.send_status(CertificateStatus::Outdated).await.unwrap();
                if stream.read_exact(&mut [0; request::MAGIC.len()]).await.is_ok() {
                    request::read_message::<CertificateRequest>(&mut stream).await.unwrap();
                    request::write_message(&mut stream, &replies.pop().unwrap()).await.unwrap();
                }
            }
        });
        dialer.renew_after_closed_session().await;
        assert!(dialer.connect(removed).await.is_err());
    }

    #[test]
    fn an_agent_remembers_the_mode_with_which_it_was_last_started() {
        let dir = tempfile::tempdir().unwrap();
        let (key, authority) = (NodeKey::generate(), CertificateAuthority::generate(&ClusterKey::generate()));
        let issued = authority.unwrap().issue(&key.public_key(), NodeName::Agent, &[], clock::now()).unwrap();
        let stored = StoredCertificate { key: key.to_pkcs8(), issued, mode: TlsMode::Prefer };
        key_file::write(&dir.path().join(CERTIFICATE_FILE), LABEL, &stored).unwrap();
        let mode = |tls| {
            let (dir, ip) = (dir.path().to_owned(), IpAddr::V4(Ipv4Addr::LOCALHOST));
            MasterDialer::open(&AgentOptions { tls, ..AgentOptions::new(Vec::new(), dir, ip) }).unwrap().mode
        };
        assert_eq!(mode(None), TlsMode::Prefer);
        assert_eq!(mode(Some(TlsMode::Require)), TlsMode::Require);
        assert_eq!(mode(None), TlsMode::Require);
        assert_eq!(mode(Some(TlsMode::Off)), TlsMode::Off);
        assert_eq!(mode(None), TlsMode::Require);
        assert_eq!(mode(Some(TlsMode::Prefer)), TlsMode::Prefer);
        assert_eq!(mode(None), TlsMode::Prefer);
    }
}
