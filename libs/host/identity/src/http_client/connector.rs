//! The connections of the client: direct or through a proxy, with TLS, and with a limit on silence.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::dial;
use crate::proxy::{self, Intercept, OutgoingStream, ProxySettings};
use crate::public_tls::{self, RootCertStore};

/// Time for the lookup, the tunnel and the handshakes together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens the TCP connection to the host of a URL, which is that of the proxy if there is one.
pub type Dialer = Box<dyn Fn(Uri) -> BoxFuture<'static, io::Result<TcpStream>> + Send + Sync>;

/// How a client reaches servers, and which of them it trusts.
pub struct ClientSettings {
    /// By default those of the environment.
    pub proxies: ProxySettings,
    /// The trusted certificates, instead of the machine's.
    pub roots: Option<RootCertStore>,
    /// Certificates that are trusted in addition.
    pub extra_roots: Option<RootCertStore>,
    /// Longest time without a byte in either direction. A slow transfer may take any time.
    pub silence_max: Duration,
    /// Every connection comes from here, also one to a literal address, so this is the place to restrict them.
    pub dialer: Dialer,
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            proxies: ProxySettings::from_env(),
            roots: None,
            extra_roots: None,
            silence_max: Duration::from_secs(60),
            dialer: Box::new(|url| {
                Box::pin(async move { dial::host(proxy::host(&url), proxy::port(&url)).await })
            }),
        }
    }
}

/// An extension of a response: the address of its server, unless it came through a proxy.
#[derive(Clone, Copy, Debug)]
pub struct ServerAddress(pub Option<SocketAddr>);

impl ClientSettings {
    /// Connects to the server of a URL, without TLS to that server.
    pub(super) async fn reach(
        &self,
        url: &Uri,
        via: Option<&Intercept>,
    ) -> io::Result<(Box<dyn OutgoingStream>, ServerAddress)> {
        let Some(via) = via else {
            let stream = self.dial(url).await?;
            let address = ServerAddress(Some(stream.peer_addr()?));
            return Ok((Box::new(stream), address));
        };
        // Other CAs than the machine's are for the server alone.
        let connecting = async { proxy::connect_through(self.dial(via.uri()).await?, via, url, None).await };
        Ok((connecting.await.map_err(|error| proxy::of_proxy(via, &error))?, ServerAddress(None)))
    }

    async fn dial(&self, url: &Uri) -> io::Result<TcpStream> {
        let stream = (self.dialer)(url.clone()).await?;
        stream.set_nodelay(true)?;
        // Otherwise the kernel takes megabytes of an upload at once, and a slow link looks silent while it sends them.
        #[cfg(target_os = "linux")]
        let _only_tuning = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(128 << 10);
        Ok(stream)
    }

    async fn link(&self, url: &Uri, via: Option<&Intercept>) -> io::Result<Link> {
        let (mut stream, address) = self.reach(url, via).await?;
        if proxy::is_secure(url) {
            let roots = public_tls::trusted(self.roots.as_ref(), self.extra_roots.as_ref()).await?;
            stream = proxy::with_tls(stream, url, Some(&roots)).await?;
        }
        Ok(Link {
            stream,
            address,
            is_forwarded: via.is_some() && !proxy::is_secure(url),
            silence_max: self.silence_max,
            deadline: Box::pin(sleep(self.silence_max)),
        })
    }
}

/// The error for a server that has been silent for this long.
pub fn no_answer(limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", limit.as_secs()))
}

#[derive(Clone)]
pub(super) struct Connector(pub Arc<ClientSettings>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Link>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let settings = self.0.clone();
        Box::pin(async move {
            let (via, limit) = (settings.proxies.for_uri(&url)?, CONNECT_TIMEOUT.min(settings.silence_max));
            let late =
                |_| via.as_ref().map_or(no_answer(limit), |via| proxy::of_proxy(via, &no_answer(limit)));
            timeout(limit, settings.link(&url, via.as_ref())).await.map_err(late)?.map(TokioIo::new)
        })
    }
}

/// A connection that fails once nothing has moved on it for `silence_max`.
pub(super) struct Link {
    stream: Box<dyn OutgoingStream>,
    address: ServerAddress,
    /// Whether a proxy reads the requests, and so needs their whole URLs.
    is_forwarded: bool,
    silence_max: Duration,
    deadline: Pin<Box<Sleep>>,
}

impl Link {
    fn watch<T>(&mut self, context: &mut Context<'_>, step: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if step.is_pending() {
            return self.deadline.as_mut().poll(context).map(|()| Err(no_answer(self.silence_max)));
        }
        self.deadline.as_mut().reset(Instant::now() + self.silence_max);
        step
    }
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded).extra(self.address)
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let step = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.watch(context, step)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let step = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.watch(context, step)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper also flushes when it has written nothing, which is no progress.
        let step = Pin::new(&mut self.stream).poll_flush(context);
        if step.is_ready() { step } else { self.watch(context, step) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let step = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watch(context, step)
    }
}
