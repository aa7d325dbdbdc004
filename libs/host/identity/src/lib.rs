//! The identity of masters and agents: keys, certificates, join tokens, and the TLS connections between them.
//!
//! The crate [`keys`] creates them. A new master or agent gets its certificate by a [`request`], and keeps it in a [`key_file`].
//!
//! [`tls`] proves keys when a connection begins, and [`stream`] carries its data. Who may do what with a key is decided by
//! the master, which knows the replicated state.

pub mod dial;
pub mod http_client;
pub mod key_file;
pub mod limits;
pub mod proxy;
pub mod public_tls;
pub mod request;
pub mod server_pem;
pub mod stream;
pub mod tls;

use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use keys::*;
pub use stream::NodeStream;
pub use tls::{Credentials, PresentedCertificate, TrustedMasters};
pub use tokio_rustls::rustls::pki_types::CertificateDer;
pub use tokio_rustls::rustls::{ClientConfig, ServerConfig};

/// Whether the connections between masters, agents and clients use TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsMode {
    /// No connection uses TLS.
    #[default]
    Off,
    /// Connections use TLS where the other side does, for a cluster that changes over to TLS.
    Prefer,
    /// All connections use TLS.
    Require,
}

impl FromStr for TlsMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "prefer" => Ok(Self::Prefer),
            "require" => Ok(Self::Require),
            _ => Err("use off, prefer or require".to_owned()),
        }
    }
}
