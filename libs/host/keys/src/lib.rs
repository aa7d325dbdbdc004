//! Keys, certificates and tokens. Nothing here does I/O, so the replicated state can hold them.
//!
//! Each master and each agent has a key of its own, for as long as it has its data directory. The CA of the cluster
//! certifies the key ([`authority`]); the certificate says whether the node is a master or an agent. The private key of the CA is
//! encrypted with the [`cluster_key`], which all masters have. A new master or agent proves with a [`join_token`] that it may
//! join.
//!
//! People and programs prove with an [`access_token`] what they may do.

pub mod access_token;
pub mod authority;
pub mod cluster_key;
pub mod join_token;
pub mod node_key;

pub use access_token::{AccessToken, TokenHash};
pub use authority::{AuthorityRecord, CertificateAuthority, IssuedCertificate, NodeName};
pub use cluster_key::ClusterKey;
pub use join_token::{JoinToken, NodeRole};
pub use node_key::NodeKey;

/// Why a key, a certificate or a token cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// A key or a certificate was not created or read.
    #[error("{0}")]
    Certificate(String),
    /// The key of the CA was encrypted with another cluster key.
    #[error("the key of the CA cannot be opened: it was encrypted with another cluster key")]
    WrongClusterKey,
    /// The text is not a join token.
    #[error("this is no join token: copy it whole, as `clusterctl tokens create ROLE` has printed it")]
    Token,
    /// The text is not an access token.
    #[error("this is no access token: copy it whole, as `clusterctl tokens create ROLE` has printed it")]
    AccessToken,
}

impl From<rcgen::Error> for IdentityError {
    fn from(error: rcgen::Error) -> Self {
        Self::Certificate(error.to_string())
    }
}
