//! The cluster's logins that their registries have rejected at the last try.

use std::collections::BTreeMap;

use base::time::Timestamp;
use state::State;

/// When each was stored, by the name of its secret.
pub type RejectedLogins = BTreeMap<String, Timestamp>;

/// Returns those that a state has, and that have not been replaced since.
pub fn standing(rejected: &RejectedLogins, state: &State) -> RejectedLogins {
    let mut standing = rejected.clone();
    standing.retain(|name, at| {
        state.access.secrets.get(name.as_str()).is_some_and(|secret| secret.changed_at == *at)
    });
    standing
}
