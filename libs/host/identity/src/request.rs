//! The requests of nodes for keys and certificates, on the port of agents and masters and only with TLS: one request and one
//! reply for each connection, after the first bytes [`MAGIC`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::ClientConfig;

use crate::stream::NodeStream;
use crate::{AuthorityRecord, ClusterKey, IssuedCertificate};

/// First bytes of a request.
pub const MAGIC: [u8; 4] = *b"GNTC";
/// Largest message. A certificate has less than 1 KiB.
const MESSAGE_BYTES_MAX: u32 = 64 << 10;
/// Time for a message to arrive. A leader may have to ask the other masters first.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Advice when no answer has come in time. It names the port, since the port of the REST API accepts connections with TLS, too,
/// and then waits for a request.
const NO_ANSWER: &str = "no answer: check the address, the port (that of the master's --rpc) and firewalls";

/// What a node asks for. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateRequest {
    /// A certificate for a new agent, which has this token.
    JoinAgent {
        /// The text of the token.
        token: String,
    },
    /// The keys of the cluster for a new master, which has this token.
    JoinMaster {
        /// The text of the token.
        token: String,
    },
    /// A new certificate for the key of an agent.
    Renew,
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateReply {
    /// The certificate.
    Certificate(IssuedCertificate),
    /// The keys of the cluster.
    Keys(ClusterKeys),
    /// Only the leader can answer, at this address.
    Redirect(SocketAddr),
    /// The request cannot be answered now, for this reason.
    TryAgain(String),
    /// A person has to do something first.
    Refused(String),
}

/// What every master has on disk: the cluster key and the CA. `clusterctl ca export-key` saves the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterKeys {
    /// The cluster key.
    pub cluster_key: ClusterKey,
    /// The CA with its encrypted key.
    pub authority: AuthorityRecord,
}

/// Writes a message: its length, then its content.
pub async fn write_message(stream: &mut NodeStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_allocvec(message).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    let frame = [&length.to_be_bytes()[..], &bytes].concat();
    timeout(MESSAGE_TIMEOUT, stream.write_all(&frame)).await?
}

/// Reads a message.
pub async fn read_message<T: DeserializeOwned>(stream: &mut NodeStream) -> io::Result<T> {
    let reading = async {
        let length = stream.read_u32().await?;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the message is too large"));
        }
        let mut bytes = vec![0; length as usize];
        stream.read_exact(&mut bytes).await?;
        postcard::from_bytes(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    };
    timeout(MESSAGE_TIMEOUT, reading).await?
}

/// Sends a request to the master at `first`, and then to the leader that it may name. `config` has the key of this node.
pub async fn ask(
    first: SocketAddr,
    config: &Arc<ClientConfig>,
    request: &CertificateRequest,
) -> io::Result<CertificateReply> {
    let mut master = first;
    // One redirect is enough: the leader rarely changes during a request.
    for _ in 0..2 {
        match ask_one(master, config.clone(), request).await? {
            CertificateReply::Redirect(leader) => master = leader,
            reply => return Ok(reply),
        }
    }
    Ok(CertificateReply::TryAgain("there is no leader at the address that was named".to_owned()))
}

async fn ask_one(
    master: SocketAddr,
    config: Arc<ClientConfig>,
    request: &CertificateRequest,
) -> io::Result<CertificateReply> {
    let connecting = async {
        let (mut stream, _) = NodeStream::connect(TcpStream::connect(master).await?, config).await?;
        stream.receive_status().await?;
        Ok::<_, io::Error>(stream)
    };
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let mut stream = connected.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, NO_ANSWER))??;
    stream.write_all(&MAGIC).await?;
    write_message(&mut stream, request).await?;
    read_message(&mut stream).await
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Credentials, NodeKey, TrustedMasters};

    #[tokio::test(start_paused = true)]
    async fn an_address_that_does_not_answer_comes_with_what_to_check() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = Credentials::self_signed(&NodeKey::generate()).unwrap();
        let config = config.client_config(TrustedMasters::default()).unwrap();
        let asked = ask(silent.local_addr().unwrap(), &config, &CertificateRequest::Renew).await;
        let error = asked.unwrap_err().to_string();
        assert!(error.contains("--rpc"), "{error}");
    }
}
