//! The cluster key, which all masters have on disk and no snapshot contains. It encrypts what the replicated state keeps
//! secret: the key of the CA, and secrets of users.

use std::fmt;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{hkdf, hmac};
use serde::{Deserialize, Serialize};

/// A key of 256 bits for ChaCha20-Poly1305 (RFC 8439).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterKey([u8; 32]);

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey")
    }
}

impl ClusterKey {
    /// Creates a random key.
    pub fn generate() -> Self {
        Self(random_bytes())
    }

    /// Derives a key from a password. This is slow on purpose.
    pub fn from_password(password: &str, salt: &[u8]) -> Self {
        const ROUNDS: std::num::NonZeroU32 = std::num::NonZeroU32::new(600_000).unwrap();
        let mut key = [0; 32];
        ring::pbkdf2::derive(ring::pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, salt, password.as_bytes(), &mut key);
        Self(key)
    }

    /// Encrypts a text. `purpose` says what the text is. [`Self::open`] needs the same purpose, so that no text can take the
    /// place of another. Random nonces allow 2^32 texts for each key.
    pub fn seal(&self, purpose: &str, text: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = random_bytes();
        let mut sealed = text.to_vec();
        self.cipher()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(purpose.as_bytes()),
                &mut sealed,
            )
            .expect("the text is shorter than 256 GiB");
        [&nonce[..], &sealed].concat()
    }

    /// Decrypts a text of [`Self::seal`]; `None` if another key or purpose was used, or the text has changed.
    pub fn open(&self, purpose: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut text) = (Nonce::assume_unique_for_key(*nonce), text.to_vec());
        let opened = self.cipher().open_in_place(nonce, Aad::from(purpose.as_bytes()), &mut text);
        opened.ok().map(|opened| opened.to_vec())
    }

    /// Returns a keyed hash, by which a text can be recognized later. Without the key, it does not confirm a guess.
    pub fn fingerprint(&self, purpose: &str, text: &[u8]) -> [u8; 16] {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, b"fingerprint").extract(&self.0);
        let info = [purpose.as_bytes()];
        let key =
            hmac::Key::from(secret.expand(&info, hmac::HMAC_SHA256).expect("one block is not too long"));
        *hmac::sign(&key, text).as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &self.0).expect("the key has the right length"))
    }
}

/// Returns random bytes of the operating system.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system has random numbers");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_text_is_opened_with_its_key_and_purpose_only() {
        let (key, other) = (ClusterKey::generate(), ClusterKey::generate());
        let sealed = key.seal("ca", b"secret");
        assert_ne!(sealed, key.seal("ca", b"secret"), "each has a nonce of its own");
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_eq!(key.open("ca", &sealed).as_deref(), Some(&b"secret"[..]));
        assert_eq!((other.open("ca", &sealed), key.open("user", &sealed)), (None, None));
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert_eq!(key.open("ca", &changed), None, "byte {index}");
            assert_eq!(key.open("ca", &sealed[..index]), None, "cut to {index}");
        }
        assert_eq!(format!("{key:?}"), "ClusterKey");
    }
}
