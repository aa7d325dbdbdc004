//! Opens and accepts connections with TLS.

use std::io;
use std::time::Duration;

use base::ids::{KeyId, MasterId};
use identity::stream::CertificateStatus;
use identity::{CertificateDer, NodeStream, PresentedCertificate, TlsMode};
use state::State;
use system::clock;
use tokio::net::TcpStream;

use super::caller::{Caller, CertifiedKey};
use crate::context::MasterContext;

/// Time between two checks of the proof with which a connection between masters began.
const PROOF_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The other side of a connection.
#[derive(Clone, Debug)]
pub struct Remote {
    pub(crate) caller: Caller,
    pub(crate) certificate: Option<PresentedCertificate>,
    /// The CA with which the certificate was judged. Another one may replace it at any time after the handshake.
    pub authority: Option<KeyId>,
}

impl Remote {
    /// Returns the other side of a connection without TLS.
    pub(crate) fn unproven() -> Self {
        Self { caller: Caller::Unproven, certificate: None, authority: None }
    }

    /// Returns the id of the key that the other side has proved to have.
    pub fn key(&self) -> Option<KeyId> {
        self.certificate.as_ref().map(|certificate| certificate.key)
    }

    /// Returns the key of a master, or of an agent with a valid certificate; `None` for any other caller.
    pub(crate) fn certified_key(&self) -> Option<CertifiedKey> {
        let key = self.key().filter(|_| matches!(self.caller, Caller::Master(_) | Caller::Agent(_)))?;
        self.authority.map(|authority| CertifiedKey { key, authority })
    }

    /// Returns the number and the key of a master; `None` for any other caller.
    pub fn master(&self) -> Option<(MasterId, CertifiedKey)> {
        let Caller::Master(id) = self.caller else { return None };
        self.certified_key().map(|certified| (MasterId(id), certified))
    }
}

impl MasterContext {
    /// Returns whether the cluster has got another CA since a node proved its key. A node chooses when it sends its first
    /// message, so this is asked after that message.
    pub(crate) fn has_new_ca_since(&self, certified: Option<CertifiedKey>) -> bool {
        certified.is_some_and(|certified| self.tls.authority(&self.state()) != Some(certified.authority))
    }

    /// Resolves when what another master has proved at the start of a connection no longer counts
    /// ([`CertifiedKey::proves_master`]). Never resolves for `None`, a connection without TLS.
    pub(crate) async fn proof_ended(&self, master: Option<(MasterId, CertifiedKey)>) -> io::Error {
        let Some((id, certified)) = master else { return std::future::pending().await };
        let counts = |state: &State| certified.proves_master(id, &state.trust, self.tls.authority(state));
        while counts(&self.state()) {
            tokio::time::sleep(PROOF_CHECK_INTERVAL).await;
        }
        io::Error::other("the CA was replaced, or another key was recorded for that master")
    }

    /// Returns what the other side has proved with its certificates.
    fn judge(&self, chain: &[CertificateDer<'_>]) -> Remote {
        let state = self.state();
        let (authority, root) = self.tls.root(&state).unzip();
        let root = root.unwrap_or_default();
        let certificate = PresentedCertificate::read(chain, &root);
        let caller = Caller::judge(certificate.as_ref(), &state, clock::now());
        if let Some(certificate) = &certificate {
            self.tls.on_presented(certificate, caller, &root);
        }
        Remote { caller, certificate, authority }
    }

    /// Does the handshake with a client that has begun one. Fails if this master has no keys.
    pub async fn accept_tls(&self, tcp: TcpStream) -> io::Result<(NodeStream, Remote)> {
        let identity =
            self.tls.identity().ok_or_else(|| io::Error::other("this master has no keys for TLS"))?;
        let (stream, chain) = NodeStream::accept(tcp, identity.server_config.clone()).await?;
        Ok((stream, self.judge(&chain)))
    }

    /// Accepts a connection to `--rpc`, with TLS if the client begins a handshake.
    pub(crate) async fn accept_rpc(&self, tcp: TcpStream) -> io::Result<(NodeStream, Remote)> {
        if NodeStream::begins_with_tls(&tcp).await? {
            let (mut stream, remote) = self.accept_tls(tcp).await?;
            stream.send_status(remote.caller.status()).await?;
            return Ok((stream, remote));
        }
        if self.tls.is_required() {
            return Err(io::Error::other("this master accepts no connections without TLS"));
        }
        Ok((NodeStream::plain(tcp), Remote::unproven()))
    }

    /// Connects to another master, with TLS if this one uses it.
    pub async fn connect_tls<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        dial: impl Fn() -> F,
    ) -> io::Result<(NodeStream, Remote)> {
        let Some(config) = self.tls.client_config(&self.state()).map_err(io::Error::other)? else {
            if self.tls.is_required() {
                return Err(io::Error::other("this master has no keys for TLS yet"));
            }
            return Ok((NodeStream::plain(dial().await?), Remote::unproven()));
        };
        let (stream, chain) = NodeStream::dial(dial, config, self.tls.mode == TlsMode::Prefer).await?;
        let remote = if chain.is_empty() { Remote::unproven() } else { self.judge(&chain) };
        Ok((stream, remote))
    }

    /// Connects to the `--rpc` address of another master.
    pub(crate) async fn connect_rpc<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        dial: impl Fn() -> F,
    ) -> io::Result<(NodeStream, Remote)> {
        let (mut stream, remote) = self.connect_tls(dial).await?;
        match stream.receive_status().await? {
            CertificateStatus::Valid => Ok((stream, remote)),
            CertificateStatus::Unknown | CertificateStatus::Outdated => Err(io::Error::other(
                "it does not know the key of this master: does this one have the keys of another cluster?",
            )),
        }
    }
}
