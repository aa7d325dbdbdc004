//! Opens an SMTP session. lettre speaks the protocol, over a connection that is dialled and verified like those of HTTP.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;

use identity::proxy::OutgoingStream;
use identity::{dial, public_tls};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::Starttls;
use lettre::transport::smtp::extension::ClientId;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

pub(super) type MailError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Encryption {
    None,
    StartTls,
    Tls,
}

/// Lets lettre take a stream of a foreign type.
trait MailStream: OutgoingStream + Sync + Debug {}

impl<S: OutgoingStream + Sync + Debug> MailStream for S {}

impl AsyncTokioStream for Box<dyn MailStream> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Connects, and greets the server as `own_name`.
pub(super) async fn open(
    host: &str,
    port: u16,
    encryption: Encryption,
    own_name: String,
) -> Result<AsyncSmtpConnection, MailError> {
    let own_name = ClientId::Domain(own_name);
    let socket = dial::host(host, port).await?.into_std()?;
    let mut banner = "";
    if encryption != Encryption::Tls {
        // lettre does not give a stream back. What it has read ahead without TLS is dropped with this session.
        let stream = Box::new(TcpStream::from_std(socket.try_clone()?)?);
        let mut plain = AsyncSmtpConnection::connect_with_transport(stream, &own_name).await?;
        if encryption == Encryption::None {
            return Ok(plain);
        }
        if !plain.can_starttls() {
            return Err(
                "the server does not offer STARTTLS; a relay without login can be used with &tls=none".into(),
            );
        }
        plain.command(Starttls).await?;
        // A new session of lettre waits for a banner, which the server does not repeat.
        banner = "220 ready\r\n";
    }
    let stream = public_tls::handshake(TcpStream::from_std(socket)?, host, None).await?;
    let (reader, writer) = tokio::io::split(stream);
    let stream: Box<dyn MailStream> = Box::new(tokio::io::join(banner.as_bytes().chain(reader), writer));
    Ok(AsyncSmtpConnection::connect_with_transport(Box::new(stream), &own_name).await?)
}
