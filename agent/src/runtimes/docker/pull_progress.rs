//! Follows the progress messages of a pull: counts layers and bytes, and gives up on a pull that has stalled.
//!
//! Messages alone do not show that a pull is alive. Docker downloads three layers at a time, and a pull that waits for its
//! turn is silent. With the containerd image store, a stalled download repeats its last message ten times a second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::CreateImageInfo;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use spec::task::image_pull::progress_text;
use tokio::time::{Instant, timeout_at};

use super::errors;
use crate::task::RuntimeError;

/// Longest time without progress before a pull is cancelled.
const STALL_MAX: Duration = Duration::from_secs(120);
/// The same for a pull that Docker has queued, possibly behind pulls that the agent does not see.
const QUEUE_MAX: Duration = Duration::from_secs(900);
/// Longest duration of a pull, even if it makes progress.
const PULL_MAX: Duration = Duration::from_secs(3600);

/// When a download of any pull last received data. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct LastDownload(Arc<Mutex<Option<Instant>>>);

impl LastDownload {
    fn get(&self) -> Option<Instant> {
        *self.0.lock()
    }

    fn set(&self, at: Instant) {
        *self.0.lock() = Some(at);
    }
}

/// Reads the messages of a pull until it ends or stalls, and reports its progress.
pub(super) async fn follow(
    image: &str,
    mut events: impl Stream<Item = Result<CreateImageInfo, Error>> + Unpin,
    last_download: &LastDownload,
    report: impl Fn(String),
) -> Result<(), RuntimeError> {
    let (started_at, mut layers) = (Instant::now(), Layers::default());
    let mut progressed_at = started_at;
    loop {
        let behind_others = last_download.get().filter(|_| layers.may_be_queued());
        let alive_at = behind_others.map_or(progressed_at, |at| at.max(progressed_at));
        let limit = if layers.is_queued() { QUEUE_MAX } else { STALL_MAX };
        if started_at.elapsed() >= PULL_MAX {
            return Err(timed_out("not complete after", PULL_MAX));
        } else if alive_at.elapsed() >= limit {
            return Err(timed_out("no progress for", limit));
        }
        let event = match timeout_at((alive_at + limit).min(started_at + PULL_MAX), events.next()).await {
            Err(_elapsed) => continue,
            Ok(None) => return Ok(()),
            // Docker sends the head of its response only when the registry has answered.
            Ok(Some(Err(Error::RequestTimeoutError))) => return Err(timed_out("no progress for", STALL_MAX)),
            Ok(Some(event)) => event.map_err(errors::runtime_error)?,
        };
        let received = layers.bytes_received();
        if layers.update(event) {
            progressed_at = Instant::now();
            if layers.bytes_received() > received {
                last_download.set(progressed_at);
            }
            report(layers.progress_text(image));
        }
    }
}

fn timed_out(what: &str, limit: Duration) -> RuntimeError {
    RuntimeError::Failed(format!("timed out: {what} {} s", limit.as_secs()))
}

/// The progress of each layer of a pull.
#[derive(Debug, Default)]
struct Layers {
    layers: BTreeMap<String, Layer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Layer {
    stage: LayerStage,
    /// Bytes that were downloaded, and that the layer has.
    current: i64,
    total: i64,
    /// Bytes that were extracted; with the containerd image store, the seconds that it has taken.
    extracted: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LayerStage {
    #[default]
    Announced,
    /// It waits for a download slot.
    Waiting,
    Downloading,
    Downloaded,
    Extracting,
    Done,
}

impl LayerStage {
    /// `None` for messages that are not about a layer, and for those that show no progress, such as `Retrying in 5 seconds`.
    fn of(status: &str) -> Option<Self> {
        Some(match status {
            "Pulling fs layer" => Self::Announced,
            "Waiting" => Self::Waiting,
            "Downloading" => Self::Downloading,
            "Verifying Checksum" | "Download complete" => Self::Downloaded,
            "Extracting" => Self::Extracting,
            "Pull complete" | "Already exists" => Self::Done,
            _ => return None,
        })
    }
}

impl Layers {
    /// Applies one progress message, and returns whether it says anything new.
    fn update(&mut self, event: CreateImageInfo) -> bool {
        let (Some(id), Some(stage)) = (event.id, event.status.as_deref().and_then(LayerStage::of)) else {
            return false;
        };
        let before = self.layers.get(&id).cloned();
        let (layer, detail) = (self.layers.entry(id).or_default(), event.progress_detail.unwrap_or_default());
        // With the containerd image store, a layer that exists already may still have to be extracted.
        if layer.stage != LayerStage::Done {
            layer.stage = stage;
        }
        if stage == LayerStage::Downloading {
            layer.current = detail.current.unwrap_or(layer.current);
            layer.total = detail.total.unwrap_or(layer.total);
        } else if stage == LayerStage::Extracting {
            layer.extracted = detail.current.unwrap_or(layer.extracted);
        }
        before.as_ref() != Some(&*layer)
    }

    fn count(&self, stage: LayerStage) -> usize {
        self.layers.values().filter(|layer| layer.stage == stage).count()
    }

    /// Whether layers are missing and none is being downloaded. Only the classic image store says that a layer waits.
    fn may_be_queued(&self) -> bool {
        self.count(LayerStage::Downloading) == 0
            && self.count(LayerStage::Announced) + self.count(LayerStage::Waiting) > 0
    }

    /// Whether Docker says that all missing layers wait for a download slot.
    fn is_queued(&self) -> bool {
        self.may_be_queued() && self.count(LayerStage::Announced) == 0
    }

    fn bytes_received(&self) -> i64 {
        let received =
            |layer: &Layer| if layer.stage == LayerStage::Done { layer.total } else { layer.current };
        self.layers.values().map(received).sum()
    }

    fn progress_text(&self, image: &str) -> String {
        let counts = format!(
            "{} of {} layers, {} of {} MiB{}",
            self.count(LayerStage::Done),
            self.layers.len(),
            self.bytes_received() >> 20,
            self.layers.values().map(|layer| layer.total).sum::<i64>() >> 20,
            if self.is_queued() { ", queued behind other downloads" } else { "" },
        );
        progress_text(image, Some(&counts))
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;
    use futures_util::stream;
    use spec::task::image_pull::PullFailure;
    use tokio::time::sleep;

    use super::*;

    fn line(id: &str, status: &str, current: i64) -> CreateImageInfo {
        CreateImageInfo {
            id: Some(id.to_owned()),
            status: Some(status.to_owned()),
            progress_detail: Some(ProgressDetail { current: Some(current), total: Some(8 << 20) }),
            ..CreateImageInfo::default()
        }
    }

    /// Follows a pull that sends `first` at once, and then `later(n)` every ten seconds until it succeeds after `seconds`.
    /// Returns after how many seconds it timed out.
    async fn timed_out_after(
        first: Vec<CreateImageInfo>,
        later: impl Fn(i64) -> Option<CreateImageInfo>,
        seconds: i64,
        last_download: &LastDownload,
    ) -> Option<u64> {
        let later = stream::iter(1..=seconds / 10).filter_map(|n| {
            let event = later(n);
            async move {
                sleep(Duration::from_secs(10)).await;
                event
            }
        });
        let (events, started_at) = (Box::pin(stream::iter(first).chain(later).map(Ok)), Instant::now());
        let error = follow("web:1", events, last_download, drop).await.err()?;
        assert!(PullFailure::of(&error.to_string()).may_pass(), "{error}");
        Some(started_at.elapsed().as_secs())
    }

    fn announced(id: &str) -> CreateImageInfo {
        line(id, "Pulling fs layer", 0)
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_that_repeats_itself_has_stalled() {
        let alone = LastDownload::default();
        let stalled = |n: i64| Some(line("a", "Downloading", n.min(3)));
        assert_eq!(timed_out_after(vec![announced("a")], stalled, 9000, &alone).await, Some(150));
        for status in ["Downloading", "Extracting"] {
            let slow = |n| Some(line("a", status, n));
            assert_eq!(timed_out_after(vec![announced("a")], slow, 3000, &alone).await, None);
            assert_eq!(timed_out_after(vec![announced("a")], slow, 9000, &alone).await, Some(3600));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_queued_pull_may_be_silent_for_longer() {
        let (alone, waiting) = (LastDownload::default(), || vec![announced("a"), line("a", "Waiting", 0)]);
        assert_eq!(timed_out_after(waiting(), |_| None, 800, &alone).await, None);
        assert_eq!(timed_out_after(waiting(), |_| None, 9000, &alone).await, Some(900));
        let behind_its_own_layer = [waiting(), vec![announced("b")]].concat();
        assert_eq!(timed_out_after(behind_its_own_layer, |_| None, 800, &alone).await, Some(120));
    }

    #[tokio::test(start_paused = true)]
    async fn other_downloads_keep_a_pull_alive_only_until_its_own_has_started() {
        let shared = LastDownload::default();
        let ends = tokio::join!(
            timed_out_after(vec![announced("a")], |n| Some(line("a", "Downloading", n)), 1000, &shared),
            timed_out_after(vec![announced("b")], |_| None, 9000, &shared),
            timed_out_after(vec![announced("c"), line("c", "Downloading", 1)], |_| None, 9000, &shared),
        );
        assert_eq!(ends, (None, Some(1120), Some(120)));
    }

    #[test]
    fn progress_counts_layers_and_bytes() {
        let mut layers = Layers::default();
        assert!(!layers.update(line("1.25", "Pulling from library/nginx", 0)));
        layers.update(announced("aa"));
        layers.update(line("bb", "Already exists", 0));
        for (status, counts) in [
            ("Waiting", "1 of 2 layers, 0 of 0 MiB, queued behind other downloads"),
            ("Downloading", "1 of 2 layers, 2 of 8 MiB"),
            ("Pull complete", "2 of 2 layers, 8 of 8 MiB"),
        ] {
            assert!(layers.update(line("aa", status, 2 << 20)));
            assert_eq!(layers.progress_text("nginx"), format!("pulling image nginx: {counts}"));
        }
    }
}
