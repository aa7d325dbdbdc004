//! Bounds the speed of transfers: a bandwidth limit from above, and deadlines on progress from below.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::body::TransferBody;

/// Unused bandwidth is saved up for this long. Timers are too coarse to pace single parts.
const BURST: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A token bucket, which its clones and all their bodies share.
#[derive(Clone, Debug)]
pub struct BandwidthLimit {
    mib_per_second: u32,
    /// When the bytes admitted so far are paid for.
    paid_at: Arc<Mutex<Instant>>,
}

impl BandwidthLimit {
    /// Creates a limit; 0 stands for none.
    pub fn new(mib_per_second: u32) -> Self {
        Self { mib_per_second, paid_at: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Delays the parts of a body as the limit requires.
    pub fn pace(&self, body: TransferBody) -> TransferBody {
        if self.mib_per_second == 0 {
            return body;
        }
        TransferBody::from_stream(stream::unfold((self.clone(), body), |(limit, mut body)| async move {
            let part = body.next_part().await?;
            sleep_until(limit.admit(part.as_ref().map_or(0, |part| part.len()))).await;
            Some((part, (limit, body)))
        }))
    }

    fn admit(&self, bytes: usize) -> Instant {
        let seconds = bytes as f64 / f64::from(1 << 20) / f64::from(self.mib_per_second);
        let mut paid_at = self.paid_at.lock();
        *paid_at = Instant::now().max(*paid_at) + Duration::from_secs_f64(seconds);
        *paid_at - BURST
    }
}

impl TransferBody {
    /// Breaks the body off when its reader has waited `limit` for a part.
    pub fn unless_silent(self, limit: Duration) -> Self {
        Self::from_stream(stream::unfold(self, move |mut body| async move {
            let stalled = |_| Some(Err(io::Error::new(ErrorKind::TimedOut, "the transfer has stalled")));
            Some((timeout(limit, body.next_part()).await.unwrap_or_else(stalled)?, body))
        }))
    }
}

/// Resolves, with the reason for users, once `sent` has not changed for `limit`.
pub async fn stalled(sent: &AtomicU64, limit: Duration) -> String {
    let mut last = sent.load(Ordering::Relaxed);
    let mut silence = Duration::ZERO;
    while silence < limit {
        sleep(PROGRESS_INTERVAL).await;
        let before = std::mem::replace(&mut last, sent.load(Ordering::Relaxed));
        silence = if last == before { silence + PROGRESS_INTERVAL } else { Duration::ZERO };
    }
    format!("it has made no progress for {} s; look at the disks of its machines", limit.as_secs())
}

#[cfg(test)]
mod tests;
