//! Clients that send HTTP requests to the tasks behind a DNS name, in a closed loop: each sends its next request
//! when it has the response to the last one. Like every resolver, a client keeps the answer of DNS for its TTL, and asks
//! another server when one does not answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::dns_query::{self, ServiceAnswer};
use harness::http;

/// Pause of a client between two requests.
const PAUSE: Duration = Duration::from_millis(5);
/// Maximum time for a connection and for each read.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of failures that a client describes.
const FAILURES_SHOWN: usize = 10;

/// Running clients, each in its own thread.
pub struct HttpLoad {
    started: Instant,
    stopped: Arc<AtomicBool>,
    clients: Vec<JoinHandle<LoadReport>>,
}

/// What the clients have seen.
#[derive(Clone, Debug, Default)]
pub struct LoadReport {
    /// Number of requests with the status 200.
    pub succeeded: u64,
    /// Number of other requests.
    pub failed: u64,
    /// The longest time that a request took, including the DNS query for its address, if there was one.
    pub longest: Duration,
    /// When the last request that failed began, since the load began.
    pub last_failure: Option<Duration>,
    /// Some of the failures, with the time since the load began.
    pub failures: Vec<String>,
}

impl LoadReport {
    /// Adds what another client has seen.
    fn merge(mut self, other: Self) -> Self {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.longest = self.longest.max(other.longest);
        self.last_failure = self.last_failure.max(other.last_failure);
        self.failures.extend(other.failures);
        self
    }
}

impl HttpLoad {
    /// Starts `count` clients, which get the addresses of `service` (SRV) from the DNS servers `dns`.
    pub fn start(dns: &[SocketAddr], service: &str, count: usize) -> Self {
        let (stopped, started) = (Arc::new(AtomicBool::new(false)), Instant::now());
        let client = |number: usize| {
            let client = HttpClient {
                dns: dns.to_vec(),
                server: number % dns.len().max(1),
                service: service.to_owned(),
                cached: None,
                turn: number,
            };
            let stopped = stopped.clone();
            std::thread::spawn(move || client.run(started, &stopped))
        };
        Self { clients: (0..count).map(client).collect(), started, stopped }
    }

    /// Returns the time since the load began.
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Stops the clients and returns the sum of what they have seen.
    pub fn stop(mut self) -> LoadReport {
        self.stopped.store(true, Ordering::Relaxed);
        let reports = std::mem::take(&mut self.clients).into_iter().filter_map(|client| client.join().ok());
        reports.fold(LoadReport::default(), LoadReport::merge)
    }
}

impl Drop for HttpLoad {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}

struct HttpClient {
    dns: Vec<SocketAddr>,
    /// Index of the DNS server that has answered last.
    server: usize,
    service: String,
    /// The last answer of DNS, and until when it may be used.
    cached: Option<(Instant, ServiceAnswer)>,
    turn: usize,
}

impl HttpClient {
    fn run(mut self, started: Instant, stopped: &AtomicBool) -> LoadReport {
        let mut report = LoadReport::default();
        while !stopped.load(Ordering::Relaxed) {
            let began = Instant::now();
            match self.request(began) {
                Ok(()) => report.succeeded += 1,
                Err(error) => {
                    let at = began - started;
                    report.failed += 1;
                    report.last_failure = Some(at);
                    if report.failures.len() < FAILURES_SHOWN {
                        report.failures.push(format!("{:.1} s: {error:#}", at.as_secs_f64()));
                    }
                }
            }
            report.longest = report.longest.max(began.elapsed());
            std::thread::sleep(PAUSE);
        }
        report
    }

    /// Sends one request to the next task in the cached answer, which is renewed when it has expired.
    fn request(&mut self, now: Instant) -> anyhow::Result<()> {
        let answer = match self.cached.take().filter(|(expires, _)| now < *expires) {
            Some(answer) => answer,
            None => {
                let answer = self.resolve()?;
                (now + answer.ttl, answer)
            }
        };
        let (_, ServiceAnswer { addresses, .. }) = self.cached.insert(answer);
        self.turn += 1;
        let address = addresses[self.turn % addresses.len()];
        let response = http::tcp_within(address, TIMEOUT, "GET", "/", &[]);
        let response = response.map_err(|error| anyhow::Error::from(error).context(address))?;
        ensure!(response.status == 200, "{address} answers {}", response.status);
        Ok(())
    }

    /// Asks the DNS servers in turn until one answers.
    fn resolve(&mut self) -> anyhow::Result<ServiceAnswer> {
        let mut failed = None;
        for _ in 0..self.dns.len() {
            match dns_query::service(self.dns[self.server], &self.service) {
                Ok(answer) => return Ok(answer),
                Err(error) => failed = Some(error),
            }
            self.server = (self.server + 1) % self.dns.len();
        }
        Err(failed.context("there are no DNS servers")?)
    }
}
