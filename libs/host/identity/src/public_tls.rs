//! TLS connections to servers outside of the cluster. Unlike those of health checks, these servers need a certificate that is
//! valid for their name, and either trusted itself or signed by a trusted authority.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
pub use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::tls::{algorithms, crypto_provider, signature_checks};

/// The kind of the errors that no retry mends. Sockets and hyper don't use it.
pub(crate) const PERMANENT: io::ErrorKind = io::ErrorKind::Unsupported;
const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// Starts TLS on a connection to `host`. `roots` are the trusted authorities; without them those of the machine are
/// read, each time, so that an update of them needs no restart.
pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    host: &str,
    roots: Option<&RootCertStore>,
) -> io::Result<TlsStream<S>> {
    let verifier = Verifier(trusted(roots, None).await?);
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    connected.map_err(|error| {
        let (kind, reason) = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => (
                PERMANENT,
                "its certificate is not trusted (unknown issuer). Add it or its CA to the trust store of the machine that \
                 connects; on Debian, copy it to /usr/local/share/ca-certificates/NAME.crt and run update-ca-certificates"
                    .to_owned(),
            ),
            Some(Error::InvalidCertificate(_)) => (PERMANENT, error.to_string()),
            Some(Error::InvalidMessage(_)) => (PERMANENT, format!("this port does not seem to speak TLS ({error})")),
            _ => (error.kind(), error.to_string()),
        };
        io::Error::new(kind, format!("TLS with {host} failed: {reason}"))
    })
}

/// Returns `roots`, or else those of the machine, together with `extra`.
pub(crate) async fn trusted(
    roots: Option<&RootCertStore>,
    extra: Option<&RootCertStore>,
) -> io::Result<RootCertStore> {
    let roots = match roots {
        Some(roots) => Ok(roots.clone()),
        None => tokio::task::spawn_blocking(machine_roots).await.map_err(io::Error::other)?,
    };
    let Some(extra) = extra else { return roots };
    Ok(roots.into_iter().flat_map(|store| store.roots).chain(extra.roots.clone()).collect())
}

/// Verifies as rustls does, and like curl also accepts a certificate that is itself trusted. `openssl req -x509` marks its
/// certificates as authorities, which rustls rejects for a server. That grants nothing: a trusted key could sign any other.
#[derive(Debug)]
struct Verifier(RootCertStore);

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        let anchor = webpki::anchor_from_trusted_cert(own).ok();
        let anchor = anchor.filter(|own| own.name_constraints.is_none() && self.0.roots.contains(own));
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.0, others, now, algorithms().all) {
            Err(Error::InvalidCertificate(error)) if lacks_only_issuer(&error) => {
                anchor.as_ref().ok_or(CertificateError::UnknownIssuer)?;
            }
            chain => chain?,
        }
        match verify_server_name(&parsed, name) {
            // Without `-addext`, openssl writes no alternative names.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) if presented.is_empty()
                && anchor.is_some_and(|own| has_common_name(&own.subject, &name.to_str())) => {}
            named => named?,
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

/// webpki reports these two after it has checked the dates.
fn lacks_only_issuer(error: &CertificateError) -> bool {
    match error {
        CertificateError::Other(other) => {
            matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        error => *error == CertificateError::UnknownIssuer,
    }
}

/// `subject` lacks its outer sequence, as in a trust anchor.
fn has_common_name(subject: &[u8], host: &str) -> bool {
    let subject = yasna::construct_der(|out| out.write_sequence(|out| out.next().write_der(subject)));
    let parts = yasna::parse_der(&subject, |name| {
        name.collect_sequence_of(|part| {
            part.collect_set_of(|pair| {
                pair.read_sequence(|pair| Ok((pair.next().read_oid()?, pair.next().read_tagged_der()?)))
            })
        })
    });
    let mut pairs = parts.into_iter().flatten().flatten();
    pairs.any(|(key, value)| {
        *key.components() == COMMON_NAME && value.value().eq_ignore_ascii_case(host.as_bytes())
    })
}

/// Reads authorities in PEM format; `None` if there is none, or one is malformed.
pub fn roots_from_pem(text: &str) -> Option<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
        roots.add(certificate.ok()?).ok()?;
    }
    (!roots.is_empty()).then_some(roots)
}

/// Reads the authorities that the machine trusts, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`.
fn machine_roots() -> io::Result<RootCertStore> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (valid_count, _) = roots.add_parsable_certificates(found.certs);
    if valid_count > 0 {
        return Ok(roots);
    }
    let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
    Err(io::Error::new(
        PERMANENT,
        format!(
            "this machine has no certificates of trusted authorities{cause}: install `ca-certificates`, or name a file with \
         SSL_CERT_FILE and restart clusterctl"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, KeyPair, NameConstraints,
        date_time_ymd,
    };
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;

    use super::*;

    type Change = fn(&mut CertificateParams);

    /// Connects to a server with a certificate as from `openssl req -x509`. Unless it `is_trusted`, a twin with another key is.
    async fn connect(host: &str, is_trusted: bool, change: Change) -> io::Result<()> {
        let mut params = CertificateParams::new(["alternative.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::OrganizationName, "other.test");
        params.distinguished_name.push(DnType::CommonName, "Common.test");
        change(&mut params);
        let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
        let [own, twin] = keys.each_ref().map(|key| params.self_signed(key).unwrap().der().clone());
        let mut roots = RootCertStore::empty();
        roots.add(if is_trusted { own.clone() } else { twin }).unwrap();
        let config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own], keys[0].serialize_der().try_into().unwrap())
            .unwrap();
        let (client, server) = tokio::io::duplex(1 << 16);
        let accepting = TlsAcceptor::from(Arc::new(config)).accept(server);
        tokio::join!(handshake(client, host, Some(&roots)), accepting).0.map(drop)
    }

    #[tokio::test]
    async fn a_certificate_that_is_itself_trusted_holds_for_its_name_and_dates() {
        let nameless: Change = |it| it.subject_alt_names.clear();
        let constrained: Change = |it| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".to_owned())];
            it.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        };
        connect("alternative.test", true, |_| {}).await.unwrap();
        connect("common.test", true, nameless).await.unwrap();
        let refused: [(&str, bool, Change, &str); 7] = [
            ("alternative.test", false, |_| {}, "update-ca-certificates"),
            ("common.test", false, nameless, "not trusted"),
            ("alternative.test", true, constrained, "not trusted"),
            ("common.test", true, |_| {}, "not valid for name"),
            ("other.test", true, nameless, "not valid for name"),
            ("alternative.test", true, |it| it.not_after = date_time_ymd(2001, 1, 1), "expired"),
            ("alternative.test", true, |it| it.not_before = date_time_ymd(3001, 1, 1), "not valid yet"),
        ];
        for (host, is_trusted, change, reason) in refused {
            let error = connect(host, is_trusted, change).await.expect_err(reason);
            assert!(error.kind() == PERMANENT && error.to_string().contains(reason), "{reason}: {error}");
        }
    }
}
