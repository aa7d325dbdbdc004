//! Decides what the other side of a connection may do.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::ids::{KeyId, MasterId};
use base::time::Timestamp;
use identity::stream::CertificateStatus;
use identity::{NodeName, PresentedCertificate};
use state::{State, TrustStore};

/// What the other side of a connection has proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The connection has no TLS and proves nothing. What the other side says of itself is believed.
    Unproven,
    /// A stranger has proved that it has a key, at most. It may join with a token.
    Stranger,
    /// A master has proved its number, which is 0 until it has joined.
    Master(u64),
    /// An agent has proved that it has this key.
    Agent(KeyId),
    /// An agent has proved its key with a certificate that has expired or that an earlier CA has issued. It may renew
    /// the certificate.
    OutdatedAgent(KeyId),
}

impl Caller {
    /// Decides what a certificate is worth now.
    pub fn judge(certificate: Option<&PresentedCertificate>, state: &State, now: Timestamp) -> Self {
        let Some(PresentedCertificate { key, certified, .. }) = certificate else { return Self::Stranger };
        let trust = &state.trust;
        // Whatever its certificate says: no certificate may be the reason why masters do not find each other.
        if let Some(master) = trust.master_with(*key) {
            return Self::Master(master.0);
        }
        let valid = certified.filter(|(_, expires_at)| *expires_at > now).map(|(name, _)| name);
        match valid {
            Some(NodeName::Master(id)) if !trust.master_keys.contains_key(&MasterId(id)) => Self::Master(id),
            Some(NodeName::Agent) if !trust.revoked_keys.contains_key(key) => Self::Agent(*key),
            _ if state.has_agent_with_key(*key) => Self::OutdatedAgent(*key),
            _ => Self::Stranger,
        }
    }

    /// Returns whether this is the master with that number, as far as it has to prove it.
    pub fn is_master(self, id: u64) -> bool {
        self == Self::Unproven || self == Self::Master(id)
    }

    /// Returns what the node is told about its certificate.
    pub fn status(self) -> CertificateStatus {
        match self {
            Self::Stranger => CertificateStatus::Unknown,
            Self::OutdatedAgent(_) => CertificateStatus::Outdated,
            Self::Unproven | Self::Master(_) | Self::Agent(_) => CertificateStatus::Valid,
        }
    }
}

/// The key that a master or an agent has proved to have, and the CA of the cluster at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertifiedKey {
    /// The key of the node.
    pub key: KeyId,
    /// The key of the CA that has certified it.
    pub authority: KeyId,
}

impl CertifiedKey {
    /// Returns whether this key still proves the master `id`. `authority` is the CA of the cluster now, if it is known.
    ///
    /// A master counts by its recorded key, and until that is recorded by the current CA. A connection may last for longer than
    /// a CA, and the holder of an old CA may have connected under the number that the next master will get.
    pub fn proves_master(self, id: MasterId, trust: &TrustStore, authority: Option<KeyId>) -> bool {
        match trust.master_keys.get(&id) {
            Some(recorded) => *recorded == self.key,
            None => authority.is_none_or(|authority| authority == self.authority),
        }
    }
}
