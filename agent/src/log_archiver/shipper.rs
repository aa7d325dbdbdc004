//! Sends the archive to an OTLP receiver, at least once. An outage costs no memory, since the archive is the queue.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::backoff::Backoff;
use bytes::Bytes;
use hyper::{Request, Response, StatusCode, header};
use identity::http_client;
use log_archive::nanos;
use log_archive::otlp::{self, Destination};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::shared::{SharedArchive, Trouble};
use crate::monitoring::metrics::{LOG_LINES_REJECTED, LOG_LINES_SHIPPED};

/// Shipping pauses unless the leader repeats the settings within this time, since they may have been removed.
const LEASE: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(1);
const RETRIES: Backoff = Backoff::from_secs(1, 30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(archive: Arc<SharedArchive>, mut settings: watch::Receiver<Option<Vec<u8>>>) {
    while settings.changed().await.is_ok() {
        let Some(current) = settings.borrow_and_update().clone() else { continue };
        let leased = async {
            while let Ok(Ok(())) = timeout(LEASE, settings.changed()).await {
                if settings.borrow().as_ref() != Some(&current) {
                    return settings.mark_changed();
                }
            }
        };
        tokio::select! {
            () = leased => {}
            () = ship(&archive, &current) => {}
        }
        archive.clear(Trouble::Receiver);
        archive.clear(Trouble::Loss);
    }
}

async fn ship(archive: &Arc<SharedArchive>, settings: &[u8]) {
    let mut backoff = RETRIES;
    loop {
        let mut asked_pause = Duration::ZERO;
        match ship_next(archive, settings, &mut asked_pause).await {
            Ok(has_more) => {
                archive.clear(Trouble::Receiver);
                backoff.reset();
                sleep(if has_more { Duration::ZERO } else { INTERVAL }).await;
            }
            Err(error) => {
                let advice = "They wait in the archive; `clusterctl log-shipping show` names the receiver";
                archive.report(Trouble::Receiver, format!("logs are not shipped: {error}. {advice}"));
                sleep(backoff.next_pause().max(asked_pause)).await;
            }
        }
    }
}

/// Sends one request, and returns whether more lines are waiting. The receiver may set `asked_pause`.
async fn ship_next(
    archive: &Arc<SharedArchive>,
    settings: &[u8],
    asked_pause: &mut Duration,
) -> io::Result<bool> {
    let destination: Destination = serde_json::from_slice(settings)
        .map_err(|_| io::Error::other("the settings cannot be read, so set them again"))?;
    let since = nanos(destination.since);
    let host = archive.host.clone();
    let mut shipment = archive.with(move |archive| archive.next_shipment(since, &host)).await?;
    if shipment.follows_loss {
        archive.report(Trouble::Loss, "log lines left the archive before they were shipped".to_owned());
    }
    if shipment.lines > 0 {
        let response = post(&destination, std::mem::take(&mut shipment.request).into()).await?;
        let status = response.status();
        let is_final = matches!(status, StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE);
        let rejected = if status.is_success() {
            otlp::rejected_records(response.body()).min(shipment.lines)
        } else if is_final && post(&destination, Bytes::new()).await?.status() != status {
            // These lines would block all later ones. If a request without lines fails alike, they are not the cause.
            shipment.lines
        } else {
            *asked_pause = http_client::retry_after(response.headers()).unwrap_or_default().min(LEASE);
            return Err(io::Error::other(format!("the receiver answers {status}")));
        };
        if rejected > 0 {
            let text =
                format!("the receiver of logs has rejected lines ({status}), which are only in the archive");
            archive.report(Trouble::Loss, text);
        }
        LOG_LINES_REJECTED.fetch_add(rejected, Ordering::Relaxed);
        LOG_LINES_SHIPPED.fetch_add(shipment.lines - rejected, Ordering::Relaxed);
    }
    archive.with(move |archive| archive.shipped(&shipment).map(|()| shipment.is_full)).await
}

async fn post(destination: &Destination, body: Bytes) -> io::Result<Response<Bytes>> {
    let request = Request::post(&destination.url).header(header::CONTENT_TYPE, "application/x-protobuf");
    let request = request.header(header::CONTENT_LENGTH, body.len());
    let request =
        destination.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    http_client::send(request.body(body).map_err(io::Error::other)?, REQUEST_TIMEOUT).await
}
