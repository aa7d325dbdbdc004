//! Checks a server's certificate and key in PEM, before an ingress gets them.

use base::time::Timestamp;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::CertifiedKey;
use webpki::EndEntityCert;

use crate::key_file::to_pem;
use crate::limits::CERTIFICATE_CHAIN_BYTES_MAX;
use crate::tls::{crypto_provider, expiry};

/// A certificate that is valid for a host, and its key.
pub struct ServerPem {
    /// The certificate and the intermediate ones, and nothing else.
    pub chain: String,
    /// The private key.
    pub key: String,
    /// When the certificate expires.
    pub expires_at: Timestamp,
}

/// Why a certificate cannot be served. None quotes the text, which has a private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerPemError {
    /// There is no certificate, or it is malformed.
    #[error("it has no X.509 v3 certificate in PEM format")]
    NoCertificate,
    /// There is no key.
    #[error("it has no unencrypted private key in PEM format")]
    NoKey,
    /// The key is another one, or one that TLS cannot use.
    #[error("the private key is not that of the first certificate, or of an unsupported kind")]
    WrongKey,
    /// The certificate is for other names.
    #[error("the host is not among the certificate's subject alternative names")]
    WrongName,
    /// The certificate is no longer valid.
    #[error("the certificate has expired")]
    Expired,
    /// The chain is too long.
    #[error("the certificates take more than {CERTIFICATE_CHAIN_BYTES_MAX} bytes")]
    TooLarge,
}

impl ServerPem {
    /// Reads certificates and a key from one text. `host` is a name, an IP address, `*.example.com`, or `*` for any name.
    pub fn read(text: &[u8], host: &str, now: Timestamp) -> Result<Self, ServerPemError> {
        // Concatenated files may have a byte order mark, or no line break, before a part.
        let text = String::from_utf8_lossy(text).replace("-----BEGIN", "\n-----BEGIN");
        let text = text.as_bytes();
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
        let certificates = certificates.or(Err(ServerPemError::NoCertificate))?;
        let first = certificates.first().and_then(|first| EndEntityCert::try_from(first).ok());
        let first = first.ok_or(ServerPemError::NoCertificate)?;
        let key = PrivateKeyDer::from_pem_slice(text).or(Err(ServerPemError::NoKey))?;
        CertifiedKey::from_der(certificates.clone(), key.clone_key(), &crypto_provider())
            .or(Err(ServerPemError::WrongKey))?;
        // Only a wildcard is valid for a label that nobody has chosen.
        let name = ServerName::try_from(host.replace('*', "any-label"));
        if host != "*" && !name.is_ok_and(|name| first.verify_is_valid_for_subject_name(&name).is_ok()) {
            return Err(ServerPemError::WrongName);
        }
        let end = expiry(&first).ok_or(ServerPemError::NoCertificate)?;
        let expires_at = Timestamp::default().plus_seconds(end.as_secs());
        if expires_at <= now {
            return Err(ServerPemError::Expired);
        }
        let chain: String = certificates.iter().map(|one| to_pem("CERTIFICATE", one)).collect();
        if chain.len() > CERTIFICATE_CHAIN_BYTES_MAX {
            return Err(ServerPemError::TooLarge);
        }
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        Ok(Self { chain, key: to_pem(label, key.secret_der()), expires_at })
    }
}

#[cfg(test)]
mod tests {
    use keys::authority::CERTIFICATE_SECONDS;

    use super::*;
    use crate::{CertificateAuthority, ClusterKey, NodeKey};

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    /// Returns a certificate for `host`, and its key.
    fn issued(host: &str) -> [String; 2] {
        let (authority, key) = (CertificateAuthority::generate(&ClusterKey::generate()), NodeKey::generate());
        let certificate = authority.unwrap().issue_for_host(&key, host, NOW).unwrap();
        [to_pem("CERTIFICATE", &certificate), to_pem("PRIVATE KEY", &key.to_pkcs8())]
    }

    #[test]
    fn the_key_is_kept_apart_from_the_chain_wherever_it_stands() {
        let [chain, key] = issued("*.example.com");
        for (text, host) in [
            (format!("{chain}{key}"), "a.example.com"),
            (format!("{key}{chain}"), "*.example.com"),
            (format!("\u{feff}{chain}\u{feff}{key}").replace('\n', "\r\n"), "a.example.com"),
            (format!("{}{}", chain.trim_end(), key.trim_end()), "a.example.com"),
        ] {
            let read = ServerPem::read(text.as_bytes(), host, NOW).unwrap();
            assert_eq!((&read.chain, &read.key), (&chain, &key));
            assert_eq!(read.expires_at, NOW.plus_seconds(CERTIFICATE_SECONDS));
        }
    }

    #[test]
    fn a_certificate_that_clients_would_refuse_is_an_error() {
        let ([chain, key], [_, other_key]) = (issued("a.example.com"), issued("a.example.com"));
        let (both, late) = (format!("{chain}{key}"), NOW.plus_seconds(CERTIFICATE_SECONDS));
        for (text, host, now, error) in [
            (key.clone(), "a.example.com", NOW, ServerPemError::NoCertificate),
            (chain.clone(), "a.example.com", NOW, ServerPemError::NoKey),
            (format!("{chain}{other_key}"), "a.example.com", NOW, ServerPemError::WrongKey),
            (both.clone(), "b.example.com", NOW, ServerPemError::WrongName),
            (both.clone(), "*.example.com", NOW, ServerPemError::WrongName),
            (both, "a.example.com", late, ServerPemError::Expired),
            (chain.repeat(50) + &key, "a.example.com", NOW, ServerPemError::TooLarge),
        ] {
            assert_eq!(ServerPem::read(text.as_bytes(), host, now).err(), Some(error));
        }
    }
}
