//! Decides which nodes get keys and certificates.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::ids::KeyId;
use base::time::Timestamp;
use identity::request::CertificateRequest;
use identity::{JoinToken, NodeRole};
use state::{State, TrustRefusal};

use crate::context::caller::Caller;

/// When a request is granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Grant {
    AtOnce,
    /// Once the state has recorded that the node uses the token with this id.
    OnceUsed(String),
}

/// Returns whether a node with this key gets what it asks for. An error is a sentence for people.
pub(super) fn check(
    request: &CertificateRequest,
    caller: Caller,
    key: KeyId,
    state: &State,
    now: Timestamp,
) -> Result<Grant, String> {
    // The key may have been revoked after the handshake at which `caller` was judged.
    if state.trust.revoked_keys.contains_key(&key) {
        return Err(TrustRefusal::Revoked.to_string());
    }
    let (token, role) =
        match request {
            CertificateRequest::JoinAgent { token } => (token, NodeRole::Agent),
            CertificateRequest::JoinMaster { token } => (token, NodeRole::Master),
            CertificateRequest::Renew => {
                return match caller {
                    Caller::Agent(_) | Caller::OutdatedAgent(_) => Ok(Grant::AtOnce),
                    _ => Err("The masters do not know the key of this node: it joins again with --token"
                        .to_owned()),
                };
            }
        };
    let token: JoinToken = token.parse().map_err(|error: identity::IdentityError| error.to_string())?;
    let known = state.trust.tokens.get(&token.id);
    let is_single_use = known.is_some_and(|known| known.is_single_use);
    // A reusable master token admits agents too: its holder could get the cluster key and certify them anyway.
    let admits_all = known.is_some_and(|known| known.role == NodeRole::Master && !known.is_single_use);
    let role = if admits_all { NodeRole::Master } else { role };
    state.trust.check_token(&token, role, key, now).map_err(|refusal| refusal.to_string())?;
    Ok(if is_single_use { Grant::OnceUsed(token.id) } else { Grant::AtOnce })
}
