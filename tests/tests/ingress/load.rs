//! Steady requests over HTTPS. They are POSTs, which neither the clients nor an ingress may repeat.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use harness::http;
use identity::public_tls;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::shop::HOST;

/// Time between two requests of a client. One that was held up catches up.
const PERIOD: Duration = Duration::from_millis(50);
/// The time that a task takes for a request. The slow ones are under way whenever a task is stopped.
const QUICK_MILLIS: u32 = 5;
const SLOW_MILLIS: u32 = 1_500;
/// Time for which the clients go on after a change.
const AFTERWARDS: Duration = Duration::from_secs(1);

/// Clients of several ingresses.
pub struct ShopLoad {
    /// The addresses for HTTPS.
    pub ingresses: Vec<SocketAddr>,
    /// The CAs that the clients trust, in PEM format.
    pub roots: String,
    /// The number of quick clients, which send 20 requests a second each. Every ingress also gets a slow one.
    pub clients: usize,
}

/// What the clients have seen.
#[derive(Default)]
pub struct ShopTraffic {
    /// The different answers.
    pub answers: BTreeSet<String>,
    /// The different certificates.
    pub certificates: BTreeSet<Vec<u8>>,
    /// When the requests that failed began, and why they failed.
    pub failures: Vec<(Instant, String)>,
    /// Successful requests for each second.
    pub rate: f64,
}

impl ShopLoad {
    /// Runs `change` under load, and fails if a request does.
    pub fn survives(
        &self,
        what: &str,
        change: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<ShopTraffic> {
        let traffic = self.during(what, change)?;
        let (count, first) = (traffic.failures.len(), traffic.failures.first());
        ensure!(count == 0, "{count} requests failed during {what}, such as {first:?}");
        Ok(traffic)
    }

    /// Runs `change` under load. Every client has a response before it, and sends a request after it.
    pub fn during(
        &self,
        what: &str,
        change: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<ShopTraffic> {
        let quick = self.ingresses.iter().cycle().take(self.clients).map(|at| (*at, QUICK_MILLIS));
        let all = quick.chain(self.ingresses.iter().map(|at| (*at, SLOW_MILLIS)));
        let mut clients: Vec<_> = all.map(|(at, millis)| ShopClient::new(at, &self.roots, millis)).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(join_all(clients.iter_mut().map(|client| client.request(0))));

        let (is_over, began) = (AtomicBool::new(false), Instant::now());
        let took = std::thread::scope(|scope| {
            scope.spawn(|| runtime.block_on(join_all(clients.iter_mut().map(|client| client.run(&is_over)))));
            let changed = change().with_context(|| what.to_owned());
            std::thread::sleep(AFTERWARDS);
            is_over.store(true, Ordering::Relaxed);
            changed.map(|()| began.elapsed().as_secs_f64())
        })?;
        let mut all = ShopTraffic::default();
        for ShopClient { seen, sent, .. } in clients {
            // The first and the last request are outside that time.
            all.rate += (sent - seen.failures.len()).saturating_sub(2) as f64 / took;
            all.answers.extend(seen.answers);
            all.certificates.extend(seen.certificates);
            all.failures.extend(seen.failures);
        }
        println!("{what}: {took:.1} s, {:.0} requests a second, {} failed", all.rate, all.failures.len());
        Ok(all)
    }
}

trait TlsConnection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> TlsConnection for S {}

struct ShopClient<'a> {
    ingress: SocketAddr,
    roots: &'a str,
    millis: u32,
    connection: Option<BufReader<Box<dyn TlsConnection>>>,
    sent: usize,
    seen: ShopTraffic,
}

impl<'a> ShopClient<'a> {
    fn new(ingress: SocketAddr, roots: &'a str, millis: u32) -> Self {
        Self { ingress, roots, millis, connection: None, sent: 0, seen: ShopTraffic::default() }
    }

    async fn run(&mut self, is_over: &AtomicBool) {
        let mut ticks = tokio::time::interval(PERIOD);
        while !is_over.load(Ordering::Relaxed) {
            self.request(self.millis).await;
            ticks.tick().await;
        }
        self.request(0).await;
    }

    async fn request(&mut self, millis: u32) {
        self.sent += 1;
        let began = Instant::now();
        match tokio::time::timeout(http::TIMEOUT, self.post(millis))
            .await
            .unwrap_or_else(|end| Err(end.into()))
        {
            Ok(answer) => drop(self.seen.answers.insert(answer)),
            Err(error) => self.seen.failures.push((began, format!("{}: {error:#}", self.ingress))),
        }
    }

    async fn post(&mut self, millis: u32) -> anyhow::Result<String> {
        let mut connection = match self.connection.take() {
            // Slow clients connect for each request, and so see new certificates.
            Some(connection) if self.millis == QUICK_MILLIS => connection,
            _ => {
                let (connection, certificate) = connect(self.ingress, self.roots).await?;
                self.seen.certificates.insert(certificate);
                BufReader::new(connection)
            }
        };
        connection.write_all(format!("POST /{millis} HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes()).await?;
        connection.flush().await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(connection.read_line(&mut head).await? > 0, "the connection was closed after {head:?}");
        }
        let head = head.to_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.with_context(|| head.clone())?.parse()?];
        connection.read_exact(&mut body).await?;
        let body = String::from_utf8(body)?;
        ensure!(head.starts_with("http/1.1 200 "), "{head}{body}");
        self.connection = (!head.contains("connection: close")).then_some(connection);
        Ok(body)
    }
}

async fn connect(ingress: SocketAddr, roots: &str) -> anyhow::Result<(Box<dyn TlsConnection>, Vec<u8>)> {
    let roots = public_tls::roots_from_pem(roots).context("no CA")?;
    let stream = TcpStream::connect(ingress).await?;
    stream.set_nodelay(true)?;
    let stream = public_tls::handshake(stream, HOST, Some(&roots)).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate = chain.first().context("no certificate")?.to_vec();
    Ok((Box::new(stream), certificate))
}

/// Returns the certificate that an ingress has for [`HOST`], if it is valid and from one of the CAs `roots`.
pub fn verified_certificate(ingress: SocketAddr, roots: &str) -> anyhow::Result<Vec<u8>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(connect(ingress, roots))?.1)
}
