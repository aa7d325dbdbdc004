//! Tests of a whole ingress on loopback sockets, and their fixtures.

mod failures;
mod front;
mod http;
mod lifecycle;
mod ports;
mod rules;

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use routes::{HttpRoute, ListenerKind, PemCertificate, RoutingTable, WeightedBackend};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::{IngressClient, IngressOptions, IngressStatus, serve};

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

struct TestIngress {
    dir: tempfile::TempDir,
    options: IngressOptions,
    client: IngressClient,
    process: JoinHandle<std::io::Result<()>>,
    status: IngressStatus,
}

/// Waits for a condition. The deadline only keeps a failing test from hanging.
async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), wait).await.expect("the condition never held");
}

/// Waits for the end of a connection to a cut-off machine, which the kernel alone would bring about later than this allows.
async fn before_keepalive<T>(end: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(50), end).await.expect("the connection hangs")
}

impl TestIngress {
    async fn with(table: &RoutingTable, adjust: impl FnOnce(&mut IngressOptions)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut options = IngressOptions {
            // Longer than the path of a socket may be.
            dir: dir.path().join("d".repeat(120)),
            http: Some(ANY_PORT),
            https: Some(ANY_PORT),
            port_ip: ANY_PORT.ip(),
            threads: Some(1),
            ..IngressOptions::default()
        };
        adjust(&mut options);
        let client = IngressClient::new(&options.dir);
        let process = tokio::spawn(serve(options.clone(), std::future::pending()));
        eventually(async || client.status().await.is_ok()).await;
        let status = client.apply(table).await.unwrap();
        Self { dir, options, client, process, status }
    }

    async fn serving(routes: Vec<HttpRoute>) -> Self {
        Self::with(&table(routes), |_| {}).await
    }

    /// Starts another process in the same directory, and returns the previous one.
    async fn start_next(&mut self) -> JoinHandle<std::io::Result<()>> {
        self.options.build.push('+');
        let next = tokio::spawn(serve(self.options.clone(), std::future::pending()));
        eventually(async || self.client.status().await.is_ok_and(|status| status.options == self.options))
            .await;
        self.status = self.client.status().await.unwrap();
        std::mem::replace(&mut self.process, next)
    }

    fn address(&self, kind: ListenerKind) -> SocketAddr {
        self.status.listeners.iter().find(|listener| listener.kind == kind).unwrap().address
    }

    async fn send(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address(ListenerKind::Http)).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    async fn ask(&self, request: &str) -> String {
        read_message(&mut self.send(request).await).await
    }

    async fn get(&self, path: &str) -> String {
        self.ask(&get(path)).await
    }

    /// Connects over TLS, and trusts only `root`.
    async fn tls(
        &self,
        name: &'static str,
        root: &CertificateDer<'static>,
        alpn: &str,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(root.clone()).unwrap();
        let config = ClientConfig::builder_with_provider(crate::backend::tls::crypto_provider());
        let mut config = config
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![alpn.into()];
        let stream = TcpStream::connect(self.address(ListenerKind::Https)).await?;
        tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name.try_into().unwrap(), stream).await
    }
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n\r\n")
}

const POST: &str = "POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 4\r\n\r\nbody";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

fn backends(addresses: &[SocketAddr]) -> Vec<WeightedBackend> {
    addresses.iter().map(|&address| WeightedBackend { address, weight: 1 }).collect()
}

fn route(addresses: &[SocketAddr]) -> HttpRoute {
    HttpRoute {
        app: "/app".into(),
        hosts: vec!["a.test".into()],
        backends: backends(addresses),
        ..HttpRoute::default()
    }
}

fn table(routes: Vec<HttpRoute>) -> RoutingTable {
    RoutingTable { routes, ..RoutingTable::default() }
}

fn certificate(name: &str) -> (PemCertificate, CertificateDer<'static>) {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let pem = |label: &str, der: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
    };
    let (chain, key) =
        (pem("CERTIFICATE", made.cert.der()), pem("PRIVATE KEY", &made.signing_key.serialize_der()));
    (PemCertificate { chain, key }, made.cert.der().clone())
}

async fn read_through(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = Vec::new();
    while !text.ends_with(end.as_bytes()) {
        text.push(
            stream
                .read_u8()
                .await
                .unwrap_or_else(|error| panic!("{error} after {:?}", String::from_utf8_lossy(&text))),
        );
    }
    String::from_utf8(text).unwrap()
}

/// Reads a head, and the body if its length is declared.
async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let head = read_through(stream, "\r\n\r\n").await;
    let mut body = vec![0; header(&head, "content-length").map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();
    head + std::str::from_utf8(&body).unwrap()
}

fn header<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn status(response: &str) -> u16 {
    response[9..12].parse().unwrap()
}

/// A backend whose side of the conversation the test writes itself.
async fn scripted() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Accepts a connection, and reads a request from it.
async fn next_request(listener: &TcpListener) -> (TcpStream, String) {
    let mut stream = listener.accept().await.unwrap().0;
    let request = read_message(&mut stream).await;
    (stream, request)
}

/// A port that refuses connections, and that no other test can take.
fn refusing() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(ANY_PORT).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

/// Starts a backend that describes each request in headers, and streams its body back.
async fn mirror(name: &'static str) -> SocketAddr {
    let (listener, address) = scripted().await;
    serve_mirror(listener, name);
    address
}

fn serve_mirror(listener: TcpListener, name: &'static str) {
    tokio::spawn(async move {
        while let Ok((stream, from)) = listener.accept().await {
            let service = service_fn(move |request: Request<Incoming>| async move {
                let mut response =
                    Response::builder().header("backend", name).header("connected-from", from.to_string());
                response = response.header("saw-target", request.uri().to_string());
                for (name, value) in request.headers() {
                    response = response.header(format!("saw-{name}"), value);
                }
                response.body(request.into_body())
            });
            tokio::spawn(async move {
                let _ = auto::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
}

/// A body that the test feeds frame by frame.
struct FedBody(mpsc::Receiver<Frame<Bytes>>);

impl Body for FedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|frame| frame.map(Ok))
    }
}

type TestBody = Either<FedBody, Full<Bytes>>;

async fn http2_client(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> http2::SendRequest<TestBody> {
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Begins a streaming call over HTTP/2, and returns both of its directions.
async fn open_call(
    client: &mut http2::SendRequest<TestBody>,
) -> (mpsc::Sender<Frame<Bytes>>, Response<Incoming>) {
    let (feed, body) = mpsc::channel(1);
    let request = Request::post("http://a.test/pkg.Service/Call").header("te", "trailers");
    (feed, client.send_request(request.body(Either::Left(FedBody(body))).unwrap()).await.unwrap())
}

async fn assert_echoes(
    feed: &mpsc::Sender<Frame<Bytes>>,
    response: &mut Response<Incoming>,
    text: &'static str,
) {
    feed.send(Frame::data(text.into())).await.unwrap();
    assert_eq!(response.frame().await.unwrap().unwrap().into_data().unwrap(), text);
}
