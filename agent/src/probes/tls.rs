//! TLS connections of HTTPS checks.
//!
//! Certificates are not verified, as in Marathon and Mesos (marathon.md section 2.8): tasks are checked by
//! address, for which their certificates are not valid, and many certificates are self-signed.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use identity::tls::crypto_provider;
use ingress::AcceptAnyCertificate;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, Error, InvalidMessage};

/// The settings of all connections: TLS 1.2 and 1.3.
static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(|| {
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring has cipher suites for TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate))
        .with_no_client_auth();
    // Sessions are kept by IP address, and most tasks of an agent share one.
    config.resumption = Resumption::disabled();
    TlsConnector::from(Arc::new(config))
});

/// Starts TLS on a connection to `target`, or says why that failed: `127.0.0.1:80: the server does not speak
/// TLS`.
pub async fn handshake(
    stream: TcpStream,
    target: SocketAddr,
    host: Option<&str>,
) -> Result<TlsStream<TcpStream>, String> {
    let name = host.and_then(|host| ServerName::try_from(host.to_owned()).ok());
    let connecting = CONNECTOR.connect(name.unwrap_or_else(|| target.ip().into()), stream);
    connecting.await.map_err(|error| format!("{target}: {}", failure_cause(&error)))
}

fn failure_cause(error: &io::Error) -> String {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let tls_error = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    match (tls_error, error.kind()) {
        (
            Some(Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            )),
            _,
        ) => "the server does not speak TLS".to_owned(),
        (None, BrokenPipe | ConnectionReset | UnexpectedEof) => {
            "the server closed the connection during the TLS handshake; it may not speak TLS".to_owned()
        }
        _ => format!("the TLS handshake failed: {error}"),
    }
}
