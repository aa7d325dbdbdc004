//! Shows the agent's metrics to Prometheus, on an address of its own (`agent --metrics`).

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dns::DnsMetrics;
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use system::connection_limits::{Activity, ConnectionLimits, Limiter};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

/// Limits on the connections. A Prometheus server has one. A new connection takes the place of the oldest at once. If each could
/// stay for some time, clients that send nothing would keep all places: they would open theirs again within that time.
const LIMITS: ConnectionLimits = ConnectionLimits { total: 32, per_address: 16, patience: Duration::ZERO };
/// Time for a client to send a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after `accept` has failed, for example because the process has no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(crate) static LOG_ARCHIVE_BYTES: AtomicU64 = AtomicU64::new(0);
pub(crate) static LOG_LINES_SHIPPED: AtomicU64 = AtomicU64::new(0);
pub(crate) static LOG_LINES_REJECTED: AtomicU64 = AtomicU64::new(0);

fn log_metrics() -> String {
    let metrics = [
        ("gantry_log_archive_bytes", "gauge", "Size of the log archive.", &LOG_ARCHIVE_BYTES),
        ("gantry_log_shipped_lines_total", "counter", "Lines that the receiver took.", &LOG_LINES_SHIPPED),
        ("gantry_log_rejected_lines_total", "counter", "Lines that it rejected.", &LOG_LINES_REJECTED),
    ];
    let texts = metrics.map(|(name, kind, help, value)| {
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {}\n", value.load(Ordering::Relaxed))
    });
    texts.concat()
}

/// Listens on `address` and serves in a task of its own until `shutdown`.
pub(crate) async fn serve(
    address: SocketAddr,
    dns: Arc<DnsMetrics>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let listener = TcpListener::bind(address).await?;
    info!(%address, "showing metrics");
    system::tasks::spawn(async move { shutdown.run_until_cancelled(accept(listener, dns)).await });
    Ok(())
}

async fn accept(listener: TcpListener, dns: Arc<DnsMetrics>) {
    let limiter = Limiter::new(LIMITS);
    loop {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "accepting a connection for metrics failed");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let activity = Arc::<Activity>::default();
        let Some(slot) = limiter.admit(client.ip(), &activity) else { continue };
        let dns = dns.clone();
        system::tasks::spawn(async move {
            let _slot = slot;
            tokio::select! {
                () = answer(stream, dns) => {}
                () = activity.closed() => {}
            }
        });
    }
}

/// Answers the requests of one connection.
async fn answer(stream: TcpStream, dns: Arc<DnsMetrics>) {
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let found = (request.uri().path() == "/metrics").then(|| dns.prometheus() + &log_metrics());
        async move { Ok::<_, Infallible>(response(found)) }
    });
    let mut connection = http1::Builder::new();
    connection.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
    if let Err(error) = connection.serve_connection(TokioIo::new(stream), service).await {
        debug!(%error, "a connection for metrics failed");
    }
}

/// Returns the response with these metrics, or 404 without any.
fn response(metrics: Option<String>) -> Response<Full<Bytes>> {
    let status = if metrics.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    let text = metrics.unwrap_or_else(|| "the metrics are at /metrics\n".to_owned());
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let kind = header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn silent_connections_keep_no_client_from_the_metrics() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(accept(listener, Arc::default()));
        let mut silent = Vec::new();
        for _ in 0..LIMITS.total {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
}
