//! Shares the port for HTTP or HTTPS with an app that publishes it: routes keep their hosts, and the app gets all other connections.

use std::task::Poll;
use std::time::Duration;

use routes::PortTransport;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::server::Acceptor;

use crate::limits::{HEAD_BYTES_MAX, HEAD_TIMEOUT};
use crate::routing::Dataplane;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 22;
/// The pause before looking for more bytes. A socket stays readable while those that were peeked at are in it.
const PEEK_PAUSE: Duration = Duration::from_millis(10);

/// Whether a new connection belongs to an app that publishes its port. Nothing is taken from the stream.
pub(crate) async fn is_for_app(dataplane: &Dataplane, stream: &TcpStream, port: u16) -> bool {
    let is_local = || stream.local_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback());
    let is_published = (dataplane.routing.load().ports.get(&(PortTransport::Tcp, port)))
        .is_some_and(|live| live.is_published && (!live.is_loopback || is_local()));
    if !is_published || dataplane.routing.load().routes.is_empty() {
        return is_published;
    }
    // Browsers connect ahead of their requests, so a silent client may want any host.
    let Ok(host) = timeout(HEAD_TIMEOUT, peek_host(stream)).await else { return false };
    !host.is_some_and(|host| dataplane.routing.load().index.has_host(&host))
}

async fn peek_host(stream: &TcpStream) -> Option<String> {
    let mut buffer = vec![0; HEAD_BYTES_MAX];
    loop {
        let length = stream.peek(&mut buffer).await.ok()?;
        match host_in(&buffer[..length]) {
            Poll::Ready(host) => return host,
            Poll::Pending if length == buffer.len() => return None,
            Poll::Pending => sleep(PEEK_PAUSE).await,
        }
    }
}

/// Finds the host in the beginning of a TLS handshake or of an HTTP/1 request.
fn host_in(mut bytes: &[u8]) -> Poll<Option<String>> {
    match bytes.first() {
        Some(&HANDSHAKE) => {
            let mut acceptor = Acceptor::default();
            while acceptor.read_tls(&mut bytes).is_ok_and(|count| count > 0) {
                if let Some(accepted) = acceptor.accept().transpose() {
                    return Poll::Ready(
                        accepted.ok().and_then(|hello| hello.client_hello().server_name().map(str::to_owned)),
                    );
                }
            }
        }
        Some(b'A'..=b'Z') => {
            let text = String::from_utf8_lossy(bytes).to_ascii_lowercase();
            for (number, line) in text.split_inclusive('\n').filter(|line| line.ends_with('\n')).enumerate() {
                if let Some(host) = line.strip_prefix("host:") {
                    return Poll::Ready(host.trim().split(':').next().map(str::to_owned));
                } else if line.trim().is_empty() || (number == 0 && !line.contains(" http/1.")) {
                    return Poll::Ready(None);
                }
            }
        }
        _ => return Poll::Ready(None),
    }
    Poll::Pending
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;

    #[test]
    fn the_host_is_found_only_once_it_is_complete() {
        let config = ClientConfig::builder_with_provider(crate::backend::tls::crypto_provider());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let mut hello = Vec::new();
        ClientConnection::new(config.into(), "a.test".try_into().unwrap())
            .unwrap()
            .write_tls(&mut hello)
            .unwrap();
        for bytes in [&hello[..], b"GET / HTTP/1.1\r\nX-Host: b\r\nHOST: A.test:80\r\n"] {
            assert_eq!(host_in(bytes), Poll::Ready(Some("a.test".to_owned())));
            assert!((1..bytes.len()).all(|length| host_in(&bytes[..length]).is_pending()));
        }
        for other in ["", "\0", "SSH-2.0-x\r\n", "GET / HTTP/1.0\r\n\r\nHost: a.test\r\n"] {
            assert_eq!(host_in(other.as_bytes()), Poll::Ready(None), "{other}");
        }
    }
}
