//! Join tokens, with which new masters and agents get their certificates. A token contains the id of the CA's key, so that the
//! new node knows whom it talks to before it sends the secret.

use std::fmt;
use std::str::FromStr;

use base::ids::KeyId;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::IdentityError;
use crate::cluster_key::random_bytes;

/// First word of a token, by which scanners for leaked secrets can find it.
const PREFIX: &str = "gantry";

/// What a key or a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum NodeRole {
    /// A master: it gets the cluster key.
    Master,
    /// An agent.
    Agent,
}

impl NodeRole {
    /// Returns the name on the command line and in the REST API.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl FromStr for NodeRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role = [Self::Master, Self::Agent].into_iter().find(|role| role.name() == text);
        role.ok_or_else(|| format!("'{text}' is not a role: use master or agent"))
    }
}

/// A join token: `gantry-agent-1a2b3c4d-SECRET-CA`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The kind of node that may join with the token.
    pub role: NodeRole,
    /// The id under which the masters know the token.
    pub id: String,
    secret: KeyId,
    /// The id of the CA's key, by which the new node recognises the masters.
    pub authority: KeyId,
}

impl JoinToken {
    /// Creates a token for a cluster with this CA.
    pub fn generate(role: NodeRole, authority: KeyId) -> Self {
        let id = format!("{:08x}", u32::from_be_bytes(random_bytes()));
        Self { role, id, secret: KeyId(random_bytes()), authority }
    }

    /// Returns the hash of the secret, which is all that the masters keep of it. The secret has 128 random bits, so a
    /// quick hash is enough.
    pub fn hash(&self) -> [u8; 32] {
        let hash = digest(&SHA256, &self.secret.0);
        hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

/// The secret part is left out.
impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}-{}-{}", self.role.name(), self.id)
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, id, secret, authority } = self;
        write!(f, "{PREFIX}-{}-{id}-{secret}-{authority}", role.name())
    }
}

impl FromStr for JoinToken {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let parts: Vec<&str> = text.trim().split('-').collect();
        let [PREFIX, role, id, secret, authority] = parts[..] else { return Err(IdentityError::Token) };
        let role = role.parse().map_err(|_| IdentityError::Token)?;
        let key = |text: &str| text.parse::<KeyId>().map_err(|_| IdentityError::Token);
        let is_id = id.len() == 8 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        let id = Some(id.to_owned()).filter(|_| is_id).ok_or(IdentityError::Token)?;
        Ok(Self { role, id, secret: key(secret)?, authority: key(authority)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_was_printed() {
        let token = JoinToken::generate(NodeRole::Agent, KeyId([7; 16]));
        let text = token.to_string();
        assert!(text.starts_with("gantry-agent-") && text.ends_with(&"07".repeat(16)), "{text}");
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains(&token.secret.to_string()));
        for wrong in ["", "gantry", &text[..text.len() - 1], &text.replace("agent", "root"), &text[1..]] {
            assert_eq!(wrong.parse::<JoinToken>(), Err(IdentityError::Token), "{wrong}");
        }
    }
}
