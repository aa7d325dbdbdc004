//! Points in time that tasks share without a lock.

use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// When something last happened, in milliseconds after `EPOCH`.
pub struct LastSeen(AtomicU64);

impl LastSeen {
    pub fn now() -> Self {
        Self(AtomicU64::new(EPOCH.elapsed().as_millis() as u64))
    }

    pub fn touch(&self) {
        self.0.store(Self::now().0.into_inner(), Relaxed);
    }

    /// Notes something that happened `ago`, unless something later is known.
    pub fn advance(&self, ago: Duration) {
        self.0.fetch_max(EPOCH.elapsed().saturating_sub(ago).as_millis() as u64, Relaxed);
    }

    pub fn get(&self) -> Instant {
        *EPOCH + Duration::from_millis(self.0.load(Relaxed))
    }
}
