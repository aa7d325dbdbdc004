//! Who belongs to the cluster: its CA, the join tokens, and the keys of masters and agents. The key of each agent is in its
//! [`AgentInfo`](spec::wire::AgentInfo).

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::collections::BTreeMap;

use base::ids::{AgentId, KeyId, MasterId};
use base::time::Timestamp;
use keys::{AuthorityRecord, JoinToken, NodeRole};
use serde::{Deserialize, Serialize};
use spec::wire::AgentInfo;

use crate::limits::{AGENTS_PER_KEY_BYTES_MAX, AGENTS_PER_KEY_MAX};
use crate::model::State;

/// The CA of the cluster, and what the masters know of tokens and keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustStore {
    /// The CA; `None` in a cluster without TLS.
    pub authority: Option<AuthorityRecord>,
    /// The join tokens, by id.
    pub tokens: BTreeMap<String, TokenRecord>,
    /// The keys of masters. A master is known by its key, whatever its certificate says.
    pub master_keys: BTreeMap<MasterId, KeyId>,
    /// Keys of agents that were thrown out, each with the end of the latest certificate that it can have.
    pub revoked_keys: BTreeMap<KeyId, Timestamp>,
}

base::tagged_fields!(TrustStore {
    1 authority = None;
    2 tokens = BTreeMap::new();
    3 master_keys = BTreeMap::new();
    4 revoked_keys = BTreeMap::new();
});
base::serde_as_tagged_fields!(TrustStore);

/// What the masters keep of a join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// Who may join with it.
    pub role: NodeRole,
    /// The hash of its secret.
    pub hash: [u8; 32],
    /// When it ends.
    pub expires_at: Timestamp,
    /// Whether only one node may join with it.
    pub is_single_use: bool,
    /// The key of the node that has used it, if it is for one node only.
    pub used_by: Option<KeyId>,
}

/// One change of the [`TrustStore`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrustCommand {
    /// Sets the first CA, or the one that replaces the CA with the key `replaces`.
    SetAuthority { authority: AuthorityRecord, replaces: Option<KeyId> },
    /// Records the key of a master that has none yet.
    SetMasterKey { master: MasterId, key: KeyId },
    /// Adds a join token.
    AddToken { id: String, token: TokenRecord },
    /// Removes a join token.
    RemoveToken { id: String },
    /// Records which node uses a token that is for one node only.
    UseToken { id: String, key: KeyId },
    /// Throws out an agent: its key is refused from now on, and it is declared lost at once.
    RevokeAgent { agent: AgentId },
}

/// Why a change of the [`TrustStore`], or a token, was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum TrustRefusal {
    #[error("The cluster has another CA already: `clusterctl ca rotate` replaces it")]
    AuthorityExists,
    #[error("The cluster has no CA: `clusterctl ca init` creates one")]
    NoAuthority,
    #[error(
        "There is no join token {0}: it may have been revoked. `clusterctl tokens create ROLE` makes a new one"
    )]
    NoToken(String),
    #[error("Join token {0} has expired: `clusterctl tokens create ROLE` makes a new one")]
    TokenExpired(String),
    #[error("Join token {0} was used by another node: `clusterctl tokens create ROLE` makes a new one")]
    TokenUsed(String),
    #[error("Join token {id} is for {}s only: `clusterctl tokens create ROLE` makes others", role.name())]
    WrongRole { id: String, role: NodeRole },
    #[error("There are {0} join tokens already: revoke some with `clusterctl tokens revoke NAME`")]
    TooManyTokens(usize),
    #[error("Agent '{0}' has no certificate that could be revoked")]
    NoKey(AgentId),
    #[error("The key of this agent was revoked: it joins again with an empty --data-dir and a new token")]
    Revoked,
    #[error(
        "There are {count} other agents with the key of this one, and with it their attributes and devices take {bytes} bytes. \
         At most {max} agents and {bytes_max} bytes are accepted: `clusterctl agents remove AGENT` removes one that is gone",
        max = AGENTS_PER_KEY_MAX,
        bytes_max = AGENTS_PER_KEY_BYTES_MAX
    )]
    TooManyAgents { count: usize, bytes: usize },
}

impl TrustStore {
    /// Checks that a node with this role and key may join with a token.
    pub fn check_token(
        &self,
        token: &JoinToken,
        role: NodeRole,
        key: KeyId,
        now: Timestamp,
    ) -> Result<(), TrustRefusal> {
        let known = self.tokens.get(&token.id).filter(|known| known.hash == token.hash());
        let known = known.ok_or_else(|| TrustRefusal::NoToken(token.id.clone()))?;
        if known.role != role {
            return Err(TrustRefusal::WrongRole { id: token.id.clone(), role: known.role });
        }
        known.check(&token.id, key, now)
    }

    /// Returns the master that has this key.
    pub fn master_with(&self, key: KeyId) -> Option<MasterId> {
        self.master_keys.iter().find(|(_, known)| **known == key).map(|(id, _)| *id)
    }
}

impl TokenRecord {
    /// Checks that a node with this key may use the token now.
    pub fn check(&self, id: &str, key: KeyId, now: Timestamp) -> Result<(), TrustRefusal> {
        if self.expires_at <= now {
            return Err(TrustRefusal::TokenExpired(id.to_owned()));
        }
        if self.used_by.is_some_and(|user| user != key) {
            return Err(TrustRefusal::TokenUsed(id.to_owned()));
        }
        Ok(())
    }
}

impl State {
    /// Returns whether an agent with this key has registered and was neither forgotten nor thrown out.
    pub fn has_agent_with_key(&self, key: KeyId) -> bool {
        let is_revoked = self.trust.revoked_keys.contains_key(&key);
        !is_revoked && self.agents.values().any(|agent| agent.info.key == Some(key))
    }

    /// Returns whether the certificate of an agent was revoked, so that it never comes back.
    pub fn is_revoked(&self, agent: &AgentInfo) -> bool {
        agent.key.is_some_and(|key| self.trust.revoked_keys.contains_key(&key))
    }

    /// Checks that agents with one key do not register more and more: every master keeps them until a person removes them. `id`
    /// is that of the agent, if it has one. An agent that is known and says no more than before is accepted.
    pub fn check_agents_of_key(&self, id: Option<&AgentId>, info: &AgentInfo) -> Result<(), TrustRefusal> {
        let (known, own) = (id.and_then(|id| self.agents.get(id)), info.memory_bytes());
        if info.key.is_none() || known.is_some_and(|known| own <= known.info.memory_bytes()) {
            return Ok(());
        }
        let (mut count, mut bytes) = (0, own);
        for (other, agent) in &self.agents {
            if agent.info.key == info.key && Some(other) != id {
                count += 1;
                bytes += agent.info.memory_bytes();
            }
        }
        if count < AGENTS_PER_KEY_MAX && bytes <= AGENTS_PER_KEY_BYTES_MAX {
            return Ok(());
        }
        Err(TrustRefusal::TooManyAgents { count, bytes })
    }
}
