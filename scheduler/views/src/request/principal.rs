//! Who sends a request, and what it may see and do.

use std::sync::Arc;

use base::ids::GroupId;
use base::time::Timestamp;
use keys::TokenHash;
use state::{Access, AccessRole, State, Submitter};

/// Name of clients that have proved nothing, while no access token is required.
pub const WITHOUT_TOKEN: &str = "no token";

/// Who sends a request, and what it may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// Name of the access token, or what else the client has proved.
    pub name: Arc<str>,
    /// Hash of the access token that the client has sent; `name` is then that of the token.
    pub token_hash: Option<TokenHash>,
    /// What the client may do.
    pub role: AccessRole,
    /// The group that the token is for. The client sees and changes nothing outside of it.
    pub token_group: GroupId,
}

impl Principal {
    /// Returns a client without a token that may do everything.
    pub fn administrator(name: &str) -> Self {
        Self { name: name.into(), token_hash: None, role: AccessRole::Admin, token_group: GroupId::root() }
    }

    /// Returns the name of the access token; `None` if the client has sent none.
    pub fn token(&self) -> Option<&str> {
        self.token_hash.is_some().then_some(&*self.name)
    }

    /// Whether the client may see the values of variables.
    pub fn sees_values(&self) -> bool {
        self.role > AccessRole::View
    }

    /// Returns what the client's runs record of it. `whole` is the state with all tokens.
    pub fn as_submitter(&self, whole: &State) -> Submitter {
        let unix_user = whole.access.tokens.get(&self.name).and_then(|token| token.unix_user.clone());
        Submitter { name: self.name.clone(), unix_user }
    }

    /// Whether the client may enter the runs of `owner`, and see the variables of their jobs. What was submitted before 0.5 has no
    /// owner.
    pub fn acts_for(&self, owner: &Submitter, whole: &State) -> bool {
        self.sees_values()
            && (self.role >= AccessRole::Operate
                || owner.name.is_empty()
                || owner.is(&self.as_submitter(whole)))
    }

    /// Returns a process that may use the keys of a master.
    pub fn local() -> Self {
        Self::administrator("machine of a master")
    }

    /// Returns whether the access token of the client is still valid, or, if it has sent none, whether it still needs none.
    /// Another token that has got the name of a revoked one does not count.
    pub fn is_valid(&self, access: &Access, now: Timestamp) -> bool {
        let Some(hash) = self.token_hash else {
            return &*self.name != WITHOUT_TOKEN || !access.requires_tokens;
        };
        let token = access.tokens.get(&*self.name).filter(|token| token.is_valid(now));
        token.is_some_and(|token| {
            (token.hash, token.role, &token.group) == (hash, self.role, &self.token_group)
        })
    }
}
