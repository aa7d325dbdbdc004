//! The TLS settings of masters, agents and clients, and what a certificate proves.
//!
//! Masters ask for a certificate and accept every certificate whose key the other side proves to have, since a new node has only
//! a certificate that it has signed itself. [`PresentedCertificate`] says what a certificate proves, and the master decides what
//! that allows.
//!
//! Agents, clients and other masters connect to masters only ([`TrustedMasters`]). They check neither the time nor the names in a
//! master's certificate: all masters can issue certificates, so an old certificate gives nothing to an attacker that a new one
//! would not, and machines whose clocks are wrong still find their masters.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::ids::KeyId;
use base::time::Timestamp;
use keys::authority::{EARLIER_MAX, IssuedCertificate, NodeName};
use keys::node_key::{NodeKey, key_id};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{Resumption, WantsClientCert};
use tokio_rustls::rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error,
    ServerConfig, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert, spki_for_anchor};

use crate::{IdentityError, NodeRole};

/// The cryptography of all connections. `ring` builds without cmake; what it lacks is a key exchange that quantum computers
/// cannot break. As a client it offers X25519 first, which is cheapest. A server of rustls chooses P-384 whatever the order.
#[expect(deprecated, reason = "the warning is about this key exchange")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![X25519, SECP256R1, SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

pub(crate) fn algorithms() -> WebPkiSupportedAlgorithms {
    crypto_provider().signature_verification_algorithms
}

/// What a certificate proves, once its owner has proved to have the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresentedCertificate {
    /// The id of the key.
    pub key: KeyId,
    /// The public key (`SubjectPublicKeyInfo`).
    pub public_key: Vec<u8>,
    /// What the CA says about the key and until when; `None` if another CA has issued the certificate.
    pub certified: Option<(NodeName, Timestamp)>,
}

impl PresentedCertificate {
    /// Reads the certificates that the other side has presented, its own one first. `root` is the certificate of the CA.
    pub fn read(chain: &[CertificateDer<'_>], root: &[u8]) -> Option<Self> {
        let (own, others) = chain.split_first()?;
        let public_key = EndEntityCert::try_from(own).ok()?.subject_public_key_info().to_vec();
        let certified = certified_name(own, others, &[CertificateDer::from(root)]);
        Some(Self { key: key_id(&public_key), public_key, certified })
    }
}

/// Returns what a certificate says about its owner and when the certificate ends, if it leads to one of these CAs. An expired
/// certificate counts, too.
fn certified_name(
    own: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> Option<(NodeName, Timestamp)> {
    let certificate = EndEntityCert::try_from(own).ok()?;
    let name = certificate.valid_uri_names().find_map(NodeName::from_uri)?;
    let usage = || match name.role() {
        NodeRole::Master => KeyUsage::server_auth(),
        NodeRole::Agent => KeyUsage::client_auth(),
    };
    let anchors: Vec<_> = roots.iter().filter_map(|root| anchor_from_trusted_cert(root).ok()).collect();
    let expires_at = expiry(&certificate)?;
    let all = algorithms().all;
    certificate.verify_for_usage(all, &anchors, &links(others), expires_at, usage(), None, None).ok()?;
    Some((name, Timestamp::from_millis(expires_at.as_secs().saturating_mul(1000))))
}

/// Returns the certificates that may lead from one CA of a cluster to the next. Masters send these first, and each has another
/// owner. webpki tries every order of certificates with one owner: ten of them take a third of a second.
fn links<'a>(others: &'a [CertificateDer<'_>]) -> Vec<CertificateDer<'a>> {
    let mut owners = Vec::new();
    let has_new_owner = |other: &&'a CertificateDer<'_>| {
        let Ok(read) = anchor_from_trusted_cert(other) else { return false };
        let is_new = !owners.contains(&read.subject);
        owners.push(read.subject);
        is_new
    };
    others
        .iter()
        .take(EARLIER_MAX)
        .filter(has_new_owner)
        .map(|link| CertificateDer::from(link.as_ref()))
        .collect()
}

/// Returns when a certificate ends. The certificate is checked for a far later time, and the error names its end.
pub(crate) fn expiry(certificate: &EndEntityCert<'_>) -> Option<UnixTime> {
    let late = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    match certificate.verify_for_usage(&[], &[], &[], late, KeyUsage::client_auth(), None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after),
        _ => None,
    }
}

/// The key of a master or an agent with its certificate.
#[derive(Debug)]
pub struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Credentials {
    /// Combines a key with a certificate that was issued for it.
    pub fn new(key: &NodeKey, certificate: &IssuedCertificate) -> Self {
        let chain = certificate.chain.iter().cloned().map(CertificateDer::from).collect();
        Self { chain, key: private_key(key) }
    }

    /// Returns the credentials of a new node, which nothing vouches for.
    pub fn self_signed(key: &NodeKey) -> Result<Self, IdentityError> {
        Ok(Self { chain: vec![key.self_signed()?], key: private_key(key) })
    }

    /// Returns the settings of a server that asks its clients for certificates.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, IdentityError> {
        let config =
            ServerConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions();
        let config = config.map_err(tls_error)?.with_client_cert_verifier(Arc::new(AnyProvenKey));
        let config = config.with_single_cert(self.chain.clone(), self.key.clone_key());
        let mut config = config.map_err(tls_error)?;
        // Connections last long, so sessions are not resumed.
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Returns the settings of a client of these masters.
    pub fn client_config(&self, masters: TrustedMasters) -> Result<Arc<ClientConfig>, IdentityError> {
        let config = client_builder(masters)?.with_client_auth_cert(self.chain.clone(), self.key.clone_key());
        Ok(Arc::new(without_resumption(config.map_err(tls_error)?)))
    }
}

fn private_key(key: &NodeKey) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(key.to_pkcs8()).into()
}

fn tls_error(error: Error) -> IdentityError {
    IdentityError::Certificate(error.to_string())
}

/// Returns the settings of a client without a certificate.
pub fn anonymous_client_config(masters: TrustedMasters) -> Result<ClientConfig, IdentityError> {
    Ok(without_resumption(client_builder(masters)?.with_no_client_auth()))
}

fn client_builder(
    masters: TrustedMasters,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, IdentityError> {
    // Masters choose P-384, so any other first offer costs a round trip.
    let provider =
        CryptoProvider { kx_groups: vec![SECP384R1, X25519], ..Arc::unwrap_or_clone(crypto_provider()) };
    let config = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    Ok(config.map_err(tls_error)?.dangerous().with_custom_certificate_verifier(Arc::new(masters)))
}

fn without_resumption(mut config: ClientConfig) -> ClientConfig {
    config.resumption = Resumption::disabled();
    config
}

/// Which servers are masters of the cluster: those whose certificate leads to a known CA, and those with a known key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedMasters {
    /// Certificates of CAs (DER).
    pub roots: Vec<Vec<u8>>,
    /// The id of the key of a CA, whose certificate the server has to send along.
    pub authority: Option<KeyId>,
    /// Keys of masters.
    pub keys: Vec<KeyId>,
}

impl TrustedMasters {
    /// Returns the masters whose certificate leads to this CA.
    pub fn certified_by(root: Vec<u8>) -> Self {
        Self { roots: vec![root], ..Self::default() }
    }

    /// Returns whether the server with these certificates is a master.
    fn includes(&self, own: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> bool {
        let key = EndEntityCert::try_from(own).map(|own| key_id(&own.subject_public_key_info()));
        if key.is_ok_and(|key| self.keys.contains(&key)) {
            return true;
        }
        let known = self.roots.iter().map(|root| CertificateDer::from(root.as_slice()));
        let named =
            others.iter().find(|other| self.authority.is_some() && authority_key(other) == self.authority);
        let roots: Vec<CertificateDer<'_>> = known.chain(named.cloned()).collect();
        certified_name(own, others, &roots).is_some_and(|(name, _)| name.role() == NodeRole::Master)
    }
}

/// Returns the id of the key in the certificate of a CA.
pub fn authority_key(certificate: &CertificateDer<'_>) -> Option<KeyId> {
    anchor_from_trusted_cert(certificate).ok().map(|anchor| key_id(&spki_for_anchor(&anchor)))
}

/// Returns whether a connection failed because the server is no master of the cluster.
pub fn is_unknown_master(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    matches!(cause, Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
}

/// The methods that servers' and clients' verifiers have in common. They check that the other side has the key of its
/// certificate.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &algorithms())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &algorithms())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            algorithms().supported_schemes()
        }
    };
}
pub(crate) use signature_checks;

impl ServerCertVerifier for TrustedMasters {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.includes(own, others) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::InvalidCertificate(CertificateError::UnknownIssuer))
    }

    signature_checks!();
}

/// Accepts clients without a certificate, and any certificate whose key the client proves to have.
#[derive(Debug)]
struct AnyProvenKey;

impl ClientCertVerifier for AnyProvenKey {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use keys::authority::{CERTIFICATE_SECONDS, CertificateAuthority};
    use keys::cluster_key::ClusterKey;

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    fn chain(certificate: &IssuedCertificate) -> Vec<CertificateDer<'static>> {
        certificate.chain.iter().cloned().map(CertificateDer::from).collect()
    }

    fn issue(authority: &CertificateAuthority, name: NodeName) -> (NodeKey, Vec<CertificateDer<'static>>) {
        let (key, hosts) = (NodeKey::generate(), ["10.0.0.1".to_owned(), "leader.mesos".to_owned()]);
        let issued = authority.issue(&key.public_key(), name, &hosts, NOW).unwrap();
        (key, chain(&issued))
    }

    #[test]
    fn a_certificate_proves_its_key_and_what_the_ca_says() {
        let cluster_key = ClusterKey::generate();
        let [authority, other] = [0, 1].map(|_| CertificateAuthority::generate(&cluster_key).unwrap());
        let root = &authority.record().certificate;
        for name in [NodeName::Master(3), NodeName::Agent] {
            let (key, chain) = issue(&authority, name);
            let read = PresentedCertificate::read(&chain, root).unwrap();
            assert_eq!((read.key, &read.public_key), (key.id(), &key.public_key()));
            assert_eq!(read.certified, Some((name, NOW.plus_seconds(CERTIFICATE_SECONDS))));
            let foreign = PresentedCertificate::read(&chain, &other.record().certificate).unwrap();
            assert_eq!((foreign.key, foreign.certified), (key.id(), None));
        }
        let key = NodeKey::generate();
        let own = PresentedCertificate::read(&[key.self_signed().unwrap()], root).unwrap();
        assert_eq!((own.key, own.certified), (key.id(), None));
        assert_eq!(PresentedCertificate::read(&[], root), None);
    }

    #[test]
    fn a_chain_has_one_path_to_each_earlier_ca() {
        let cluster_key = ClusterKey::generate();
        let first = CertificateAuthority::generate(&cluster_key).unwrap();
        let (root, key) = (first.record().certificate.clone(), first.record().key);
        let last = (0..EARLIER_MAX).fold(first, |authority, _| authority.successor(&cluster_key).unwrap());
        let (_, chain) = issue(&last, NodeName::Master(1));
        assert!(PresentedCertificate::read(&chain, &root).unwrap().certified.is_some());
        let by_token = TrustedMasters { authority: Some(key), ..TrustedMasters::default() };
        assert!(by_token.includes(&chain[0], &chain[1..]));

        // All of these have the same owner and issuer.
        let forged: Vec<_> = (0..10).map(|_| NodeKey::generate().self_signed().unwrap()).collect();
        assert_eq!(links(&forged), forged[..1]);
        assert_eq!(links(&[&chain[1..], &forged].concat()), chain[1..=EARLIER_MAX]);
    }

    #[test]
    fn a_certificate_is_valid_at_once_if_its_issuer_is_hours_ahead() {
        let authority = CertificateAuthority::generate(&ClusterKey::generate()).unwrap();
        let (_, chain) = issue(&authority, NodeName::Master(1));
        let root = CertificateDer::from(authority.record().certificate.as_slice());
        let anchors = [anchor_from_trusted_cert(&root).unwrap()];
        let own = EndEntityCert::try_from(&chain[0]).unwrap();
        let is_valid = |hours_before: u64| {
            let at =
                UnixTime::since_unix_epoch(Duration::from_secs(NOW.millis() / 1000 - hours_before * 3600));
            own.verify_for_usage(algorithms().all, &anchors, &[], at, KeyUsage::server_auth(), None, None)
                .is_ok()
        };
        assert!(is_valid(0) && is_valid(14));
    }

    #[test]
    fn only_masters_of_the_cluster_are_trusted() {
        let cluster_key = ClusterKey::generate();
        let first = CertificateAuthority::generate(&cluster_key).unwrap();
        let second = first.successor(&cluster_key).unwrap();
        let other = CertificateAuthority::generate(&cluster_key).unwrap();
        let by_root = TrustedMasters::certified_by(first.record().certificate.clone());
        let by_token = TrustedMasters { authority: Some(first.record().key), ..TrustedMasters::default() };
        for (authority, name, expected) in [
            (&first, NodeName::Master(1), true),
            (&first, NodeName::Agent, false),
            // A node that knows only the first CA accepts the second one, which the first one has certified.
            (&second, NodeName::Master(1), true),
            (&other, NodeName::Master(1), false),
        ] {
            let (key, chain) = issue(authority, name);
            for trusted in [&by_root, &by_token] {
                assert_eq!(trusted.includes(&chain[0], &chain[1..]), expected, "{name:?} {trusted:?}");
            }
            let by_key = TrustedMasters { keys: vec![key.id()], ..TrustedMasters::default() };
            assert!(by_key.includes(&chain[0], &chain[1..]));
            assert!(!TrustedMasters::default().includes(&chain[0], &chain[1..]));
        }
        let (_, newer) = issue(&second, NodeName::Master(1));
        let by_newer = TrustedMasters::certified_by(second.record().certificate.clone());
        let (_, older) = issue(&first, NodeName::Master(1));
        assert!(by_newer.includes(&newer[0], &newer[1..]) && !by_newer.includes(&older[0], &older[1..]));
    }
}
