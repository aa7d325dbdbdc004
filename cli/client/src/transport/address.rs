//! Where requests are sent: to a master over TCP, with the CA of its cluster if it speaks https, or to the Unix socket of a
//! master on this machine.

use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper_util::client::legacy::connect::HttpConnector;
use identity::ClientConfig;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::ServiceExt;
use url::{Position, Url};

use super::connection::RequestError;
use super::problem::ConnectionProblem;

/// What the name of a Unix socket begins with.
const SOCKET: &str = "unix:";
/// Time without data after which the kernel asks the machine of a master for a sign of life.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(15);
/// Interval and number of these probes, after which the kernel closes the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;

/// The address of a master, and what a client needs there.
#[derive(Clone, Debug)]
pub struct MasterAddress {
    /// As users write it: `http://127.0.0.1:8080` or `unix:/run/gantry/rest.sock`.
    pub name: String,
    /// The access token of the user, if there is one for this master.
    pub token: Option<String>,
    /// Which servers are trusted. Without it, `https` fails.
    pub tls: Option<Arc<ClientConfig>>,
    /// What paths are appended to.
    url: Url,
    socket: Option<PathBuf>,
    /// The arguments of `ssh` that name the machine from which the master is reached, if it is not this one. It needs `tls`.
    pub ssh: Option<Arc<[OsString]>>,
}

/// A connection over any transport.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

impl From<SocketAddr> for MasterAddress {
    fn from(address: SocketAddr) -> Self {
        // A URL cannot have the scope of an IPv6 address.
        let address = SocketAddr::new(address.ip(), address.port());
        Self::parse(&address.to_string()).expect("an IP address and a port are a URL")
    }
}

impl MasterAddress {
    /// Parses `unix:PATH`, a URL, or `host:port`.
    pub fn parse(name: &str) -> Option<Self> {
        if let Some(path) = name.trim().strip_prefix(SOCKET) {
            return Some(Self::socket(Path::new(path)));
        }
        let name = name.trim().trim_end_matches('/');
        let name = if name.contains("://") { name.to_owned() } else { format!("http://{name}") };
        let url = Url::parse(&name).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        Some(Self { name, token: None, tls: None, url, socket: None, ssh: None })
    }

    /// Returns the address of a Unix socket.
    pub fn socket(path: &Path) -> Self {
        let (name, socket) = (format!("{SOCKET}{}", path.display()), Some(path.to_owned()));
        Self {
            name,
            token: None,
            tls: None,
            url: Url::parse("http://localhost").expect("a URL"),
            socket,
            ssh: None,
        }
    }

    /// Returns whether this is the socket of a master, whose user needs no token.
    pub fn is_socket(&self) -> bool {
        self.socket.is_some()
    }

    /// Returns the address of another master of the same cluster, which is reached in the same way. `None` if this is a socket:
    /// other masters do not trust the user of a socket.
    pub(crate) fn other(&self, host_and_port: &str) -> Option<Self> {
        let other = self.anonymous(host_and_port).filter(|_| !self.is_socket())?;
        Some(Self { token: self.token.clone(), ..other })
    }

    /// Returns the address of another master, without a token. From a socket it is reached without TLS.
    pub(crate) fn anonymous(&self, host_and_port: &str) -> Option<Self> {
        let other = Self::parse(&format!("{}://{host_and_port}", self.url.scheme()))?;
        Some(Self { tls: self.tls.clone(), ssh: self.ssh.clone(), ..other })
    }

    /// Returns the path and the query of a request, percent-encoded and below the path of this address.
    pub(crate) fn target(&self, path: &str) -> String {
        let url = Url::parse(&format!("{}{path}", self.url.as_str().trim_end_matches('/')));
        url.map_or_else(|_| path.to_owned(), |url| url[Position::BeforePath..Position::AfterQuery].to_owned())
    }

    /// Returns the address and the target that a `Location` header names. Another server does not get the token.
    pub(crate) fn redirected(&self, location: &str) -> Option<(Self, String)> {
        let url = self.url.join(location).ok()?;
        let address = match url.origin() == self.url.origin() {
            true => self.clone(),
            false => Self { tls: self.tls.clone(), ..Self::parse(&url[..Position::BeforePath])? },
        };
        Some((address, url[Position::BeforePath..Position::AfterQuery].to_owned()))
    }

    /// Returns the value of the `Host` header.
    pub(super) fn host(&self) -> &str {
        &self.url[Position::BeforeHost..Position::AfterPort]
    }

    /// Returns the value of the `Authorization` header: the token, or else the user and the password of the URL.
    pub(super) fn authorization(&self) -> Option<String> {
        if let Some(token) = &self.token {
            return Some(format!("Bearer {}", token.trim()));
        }
        let login = format!("{}:{}", self.url.username(), self.url.password().unwrap_or_default());
        let decoded: Vec<u8> = percent_decode_str(&login).collect();
        (login != ":").then(|| format!("Basic {}", BASE64_STANDARD.encode(decoded)))
    }

    /// Connects. The IP addresses of a host name share `timeout`, so that each is tried.
    pub(super) async fn connect(
        &self,
        timeout: Option<Duration>,
    ) -> Result<Box<dyn ByteStream>, RequestError> {
        if let Some(path) = &self.socket {
            return Ok(Box::new(UnixStream::connect(path).await.map_err(not_connected)?));
        }
        if let Some((ssh, tls)) = self.ssh.as_ref().zip(self.tls.clone()) {
            let target = format!(
                "{}:{}",
                self.url.host_str().unwrap_or_default(),
                self.url.port_or_known_default().unwrap_or_default()
            );
            return super::ssh::connect(ssh, &target, tls).await;
        }
        let tcp = self.connect_tcp(timeout).await?;
        if self.url.scheme() == "http" {
            return Ok(Box::new(tcp));
        }
        let config = self.tls.clone().ok_or_else(|| not_connected(io::Error::other("no CA is known")))?;
        // Certificates are not checked for names, but a proxy may route by the name.
        let name = self.url.domain().and_then(|name| ServerName::try_from(name.to_owned()).ok());
        let name = name.unwrap_or(tcp.peer_addr().map_err(not_connected)?.ip().into());
        Ok(Box::new(TlsConnector::from(config).connect(name, tcp).await.map_err(not_connected)?))
    }

    async fn connect_tcp(&self, timeout: Option<Duration>) -> Result<TcpStream, RequestError> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(timeout);
        connector.set_keepalive(Some(KEEPALIVE_AFTER));
        connector.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        connector.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        let unknown = |cause| RequestError::NotConnected(ConnectionProblem::UnknownName, cause);
        let uri = format!("{}://{}", self.url.scheme(), self.host()).parse();
        match connector.oneshot(uri.map_err(|error| unknown(io::Error::other(error)))?).await {
            Ok(tcp) => Ok(tcp.into_inner()),
            // The type of the error is private to hyper-util.
            Err(error) if error.to_string() == "dns error" => Err(unknown(io::Error::other(error))),
            Err(error) => {
                let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
                Err(not_connected(cause.map_or(io::ErrorKind::Other, io::Error::kind).into()))
            }
        }
    }
}

pub(super) fn not_connected(cause: io::Error) -> RequestError {
    RequestError::NotConnected(ConnectionProblem::of(&cause), cause)
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::tcp_user_timeout;
    use tokio::net::TcpListener;

    use super::*;

    fn address(name: &str) -> MasterAddress {
        MasterAddress { token: Some("t".to_owned()), ..MasterAddress::parse(name).unwrap() }
    }

    /// A command in a task may not read its input for minutes, and then its master does not either.
    #[tokio::test]
    async fn a_connection_lasts_while_its_master_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let master = MasterAddress::from(listener.local_addr().unwrap());
        assert_eq!(tcp_user_timeout(master.connect_tcp(None).await.unwrap()).unwrap(), 0);
    }

    #[test]
    fn masters_are_named_by_url_address_or_socket() {
        let all = ["10.0.0.1:81", " https://m2:443/", "unix:/run/x.sock"].map(address);
        let expected = [
            ("http://10.0.0.1:81", "10.0.0.1:81"),
            ("https://m2:443", "m2"),
            ("unix:/run/x.sock", "localhost"),
        ];
        assert_eq!(all.each_ref().map(|address| (&*address.name, address.host())), expected);
        assert_eq!(all[1].other("m3:443").unwrap().name, "https://m3:443");
        assert!(all[2].other("m3:443").is_none());
        let pinged = [&all[1], &all[2]].map(|address| address.anonymous("m3:81").unwrap().name);
        assert_eq!(pinged, ["https://m3:81", "http://m3:81"]);
    }

    #[test]
    fn a_url_may_have_a_path_and_a_password() {
        let proxy = MasterAddress::parse("http://a:b%21@proxy/gantry/").unwrap();
        assert_eq!(proxy.target("/v2/apps/a b?id=é"), "/gantry/v2/apps/a%20b?id=%C3%A9");
        assert_eq!(proxy.authorization().unwrap(), "Basic YTpiIQ==");
    }

    #[test]
    fn a_redirect_takes_the_token_to_no_other_server() {
        let (other, target) = address("m1:80").redirected("http://m2:81/v2/events?ids=true").unwrap();
        assert_eq!((other.host(), other.authorization(), &*target), ("m2:81", None, "/v2/events?ids=true"));
        assert_eq!(address("m1:80").redirected("/ping").unwrap().0.authorization().unwrap(), "Bearer t");
    }
}
