//! The private key of a master, an agent, a CA or the host of a route.

use std::fmt;

use base::ids::KeyId;
use rcgen::{
    CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use ring::digest::{SHA256, digest};
use rustls_pki_types::CertificateDer;

use crate::IdentityError;

/// An ECDSA key on the curve P-256, which all TLS clients know.
pub struct NodeKey(KeyPair);

/// The key itself is left out.
impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.id())
    }
}

impl NodeKey {
    /// Creates a random key.
    pub fn generate() -> Self {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
        Self(pair.expect("the operating system has random numbers"))
    }

    /// Reads a key from its PKCS #8 form.
    pub fn from_pkcs8(bytes: &[u8]) -> Result<Self, IdentityError> {
        Ok(Self(KeyPair::try_from(bytes)?))
    }

    /// Returns the PKCS #8 form.
    pub fn to_pkcs8(&self) -> Vec<u8> {
        self.0.serialize_der()
    }

    /// Returns the id of the public key.
    pub fn id(&self) -> KeyId {
        key_id(&self.public_key())
    }

    /// Returns the public key as a `SubjectPublicKeyInfo`.
    pub fn public_key(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    /// Returns a certificate that the key has signed itself. It proves which key a new node has, and nothing else.
    pub fn self_signed(&self) -> Result<CertificateDer<'static>, IdentityError> {
        Ok(CertificateParams::default().self_signed(&self.0)?.into())
    }

    /// Returns a request (PKCS #10, DER) to certify this key for a host name.
    pub fn signing_request(&self, host: &str) -> Result<Vec<u8>, IdentityError> {
        let mut params = CertificateParams::new([host.to_owned()])?;
        // Authorities take a common name for one more host name.
        params.distinguished_name = DistinguishedName::new();
        Ok(params.serialize_request(&self.0)?.der().to_vec())
    }

    /// Returns what signs certificates.
    pub(crate) fn signer(&self) -> &KeyPair {
        &self.0
    }
}

/// Returns the id of a public key, given as a `SubjectPublicKeyInfo`.
pub fn key_id(public_key: &[u8]) -> KeyId {
    let hash = digest(&SHA256, public_key);
    KeyId(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// What a `SubjectPublicKeyInfo` of a P-256 key begins with (RFC 5480). The point on the curve follows.
const P256_HEADER: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// The public key of another master or agent.
#[derive(Debug)]
pub(crate) struct PublicKey<'a>(&'a [u8]);

impl<'a> PublicKey<'a> {
    /// Reads a `SubjectPublicKeyInfo`.
    pub(crate) fn new(public_key: &'a [u8]) -> Result<Self, IdentityError> {
        let point = public_key.strip_prefix(&P256_HEADER).filter(|point| point.len() == 65);
        point.map(Self).ok_or_else(|| IdentityError::Certificate("the key is no P-256 key".to_owned()))
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_id_on_disk() {
        let key = NodeKey::generate();
        assert_eq!(NodeKey::from_pkcs8(&key.to_pkcs8()).unwrap().id(), key.id());
        assert_ne!(NodeKey::generate().id(), key.id());
        assert!(NodeKey::from_pkcs8(b"nonsense").is_err());
        let public_key = key.public_key();
        assert_eq!(PublicKey::new(&public_key).unwrap().subject_public_key_info(), public_key);
        assert!(PublicKey::new(&public_key[1..]).is_err());
    }
}
