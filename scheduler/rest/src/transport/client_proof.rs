//! What the connection of a client proves about it.

use base::ids::MasterId;
use master::context::caller::CertifiedKey;
use state::State;

/// What the connection of a client proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientProof {
    /// Nothing, and others may read along.
    Plain,
    /// Nothing. Only this master can read what the client sends.
    Encrypted,
    /// The client was the master with this number when it connected. [`Self::is_master`] says whether it still is.
    Master(MasterId, CertifiedKey),
    /// The client is a process on this machine that may use the keys of this master anyway.
    Trusted,
}

impl ClientProof {
    /// Whether the client has connected with TLS.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Encrypted | Self::Master(..))
    }

    /// Whether the client is a master of the cluster now. A connection may last for longer than a master or its proof.
    pub fn is_master(self, state: &State) -> bool {
        let Self::Master(id, certified) = self else { return false };
        let authority = state.trust.authority.as_ref().map(|authority| authority.key);
        state.masters.contains_key(&id) && certified.proves_master(id, &state.trust, authority)
    }
}
