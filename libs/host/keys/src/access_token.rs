//! Access tokens, with which people and programs use the REST API. The masters keep only the hash of each token.

use std::fmt;
use std::str::FromStr;

use base::hex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::IdentityError;
use crate::cluster_key::random_bytes;

/// The first words of a token, by which scanners for leaked secrets can find it.
const PREFIX: &str = "gantry-access-";

/// The hash of an access token. The token has 160 random bits, so a quick hash is enough.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

/// Shows the beginning only.
impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenHash({:02x}{:02x}…)", self.0[0], self.0[1])
    }
}

/// An access token: `gantry-access-SECRET`.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken([u8; 20]);

impl AccessToken {
    /// Creates a random token.
    pub fn generate() -> Self {
        Self(random_bytes())
    }

    /// Returns the hash by which the masters know the token.
    pub fn hash(&self) -> TokenHash {
        let hash = digest(&SHA256, &self.0);
        TokenHash(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

/// The secret is left out.
impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessToken")
    }
}

impl fmt::Display for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", hex::encode(&self.0))
    }
}

impl FromStr for AccessToken {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let digits = text.trim().strip_prefix(PREFIX).ok_or(IdentityError::AccessToken)?.as_bytes();
        let mut secret = [0; 20];
        if digits.len() != 2 * secret.len() {
            return Err(IdentityError::AccessToken);
        }
        for (byte, pair) in secret.iter_mut().zip(digits.chunks(2)) {
            let pair = std::str::from_utf8(pair).ok().filter(|pair| !pair.contains('+'));
            *byte =
                pair.and_then(|pair| u8::from_str_radix(pair, 16).ok()).ok_or(IdentityError::AccessToken)?;
        }
        Ok(Self(secret))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_was_printed() {
        let (token, other) = (AccessToken::generate(), AccessToken::generate());
        let text = token.to_string();
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        assert_ne!(token.hash(), other.hash());
        assert!(!format!("{token:?} {:?}", token.hash()).contains(&text[PREFIX.len()..][..8]));
        let cut = &text[..text.len() - 1];
        for wrong in
            ["", PREFIX, cut, &format!("{cut}g"), &format!("{cut}+"), &format!("{text}0"), &text[1..]]
        {
            assert_eq!(wrong.parse::<AccessToken>(), Err(IdentityError::AccessToken), "{wrong}");
        }
    }
}
