//! TLS to backends.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use routes::BackendProtocol;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::liveness::WatchedStream;
use crate::limits::HEAD_TIMEOUT;

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> =
    LazyLock::new(|| roots(rustls_native_certs::load_native_certs().certs));

/// Returns the cryptography of TLS. Backends are offered X25519 first, which is cheapest. As a server, rustls chooses P-384.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but static programs can link it")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Who is expected at the other end.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct TlsPeer {
    /// The server name; without a valid one, the IP address.
    pub name: Option<String>,
    pub trust: Trust,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Trust {
    /// Tasks have addresses that change, and mostly certificates that they have signed themselves.
    Anyone,
    /// The authorities of the machine.
    System,
    /// These authorities, in PEM format.
    Roots(String),
}

pub(crate) struct TlsClient(TlsConnector, ServerName<'static>);

fn roots(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(certificates);
    store.into()
}

impl TlsClient {
    pub fn new(peer: &TlsPeer, ip: IpAddr) -> Self {
        let builder = ClientConfig::builder_with_provider(crypto_provider());
        let builder = builder.with_safe_default_protocol_versions().expect("ring supports them");
        let builder = match &peer.trust {
            Trust::Anyone => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
            }
            Trust::System => builder.with_root_certificates(SYSTEM_ROOTS.clone()),
            Trust::Roots(pem) => builder
                .with_root_certificates(roots(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten())),
        };
        let name = peer.name.clone().and_then(|name| name.try_into().ok());
        Self(Arc::new(builder.with_no_client_auth()).into(), name.unwrap_or(ip.into()))
    }

    pub async fn connect(
        &self,
        stream: WatchedStream,
        protocol: BackendProtocol,
    ) -> io::Result<TlsStream<WatchedStream>> {
        let alpn = if protocol == BackendProtocol::H2c { "h2" } else { "http/1.1" };
        timeout(HEAD_TIMEOUT, self.0.with_alpn(vec![alpn.into()]).connect(self.1.clone(), stream)).await?
    }
}

/// Accepts every certificate. Signatures are not verified either: they would only prove that the server has
/// the key of a certificate that nothing vouches for.
#[derive(Debug)]
pub struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    /// What servers may sign with: every scheme in use, also those that `ring` could not verify.
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![
            SignatureScheme::ECDSA_NISTP256_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384,
            SignatureScheme::ECDSA_NISTP521_SHA512,
            SignatureScheme::ED25519,
            SignatureScheme::RSA_PSS_SHA256,
            SignatureScheme::RSA_PSS_SHA384,
            SignatureScheme::RSA_PSS_SHA512,
            SignatureScheme::RSA_PKCS1_SHA256,
            SignatureScheme::RSA_PKCS1_SHA384,
            SignatureScheme::RSA_PKCS1_SHA512,
        ]
    }
}
