//! Lets async tasks take turns with the archive, keeps it within its limits, and remembers what is wrong with it.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base::ids::TaskId;
use log_archive::{Archive, nanos};
use parking_lot::Mutex;
use system::clock;
use system::disk_space::{DiskPressure, DiskSpace};
use tokio::time::Instant;

use crate::monitoring::metrics::LOG_ARCHIVE_BYTES;
use crate::options::AgentOptions;

const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// What stays on a full disk. It would free little, and may say what has filled the disk.
const KEPT_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    Disk,
    Receiver,
    Loss,
}

pub(super) struct SharedArchive {
    pub host: String,
    options: AgentOptions,
    recovered: HashSet<TaskId>,
    /// Opened on first use, so that it can neither delay nor fail the agent's start.
    archive: Arc<tokio::sync::Mutex<Option<Archive>>>,
    /// Each with the time until which it is reported.
    troubles: Mutex<BTreeMap<Trouble, (Instant, String)>>,
}

impl SharedArchive {
    pub fn new(options: &AgentOptions, host: String, recovered: HashSet<TaskId>) -> Self {
        Self {
            host,
            options: options.clone(),
            recovered,
            archive: Arc::default(),
            troubles: Mutex::default(),
        }
    }

    /// Runs `work` outside of the async threads. A disk that hangs holds only one thread.
    pub async fn with<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Archive) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut archive = self.archive.clone().lock_owned().await;
        let shared = self.clone();
        let open = move || {
            Archive::open(&shared.options.data_dir.join("logs"), |task| shared.recovered.contains(task))
        };
        let working = system::tasks::spawn_blocking(move || match &mut *archive {
            Some(archive) => work(archive),
            closed => work(closed.insert(open()?)),
        });
        working
            .await?
            .inspect_err(|error| self.report(Trouble::Disk, format!("logs are not archived: {error}")))
    }

    /// Runs `work` that touches no file. An array ends hundreds of tasks a second, so this saves the change of threads.
    pub async fn in_memory<T>(self: &Arc<Self>, work: impl FnOnce(&mut Archive) -> T) -> io::Result<T> {
        loop {
            if let Some(archive) = &mut *self.archive.lock().await {
                return Ok(work(archive));
            }
            self.with(|_opened| Ok(())).await?;
        }
    }

    pub fn report(&self, trouble: Trouble, text: String) {
        let until = Instant::now() + Duration::from_secs(if trouble == Trouble::Disk { 15 } else { 3600 });
        self.troubles.lock().insert(trouble, (until, text));
    }

    pub fn clear(&self, trouble: Trouble) {
        self.troubles.lock().remove(&trouble);
    }

    pub fn problem(&self) -> Option<String> {
        let troubles = self.troubles.lock();
        let present = troubles.values().filter(|(until, _)| *until > Instant::now());
        present.map(|(_, text)| text.clone()).reduce(|all, next| format!("{all}; {next}"))
    }

    pub(crate) async fn trim_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TRIM_INTERVAL).await;
            let shared = self.clone();
            let _reported = self.with(move |archive| trim(archive, &shared.options)).await;
        }
    }
}

fn trim(archive: &mut Archive, options: &AgentOptions) -> io::Result<()> {
    let mut bytes_max = options.log_archive_bytes;
    // This is the wider of the two margins, so the archive gives way before the machine refuses tasks.
    if DiskSpace::of(&options.data_dir)?.pressure(options.gc_disk_headroom, true) == DiskPressure::Critical {
        bytes_max = bytes_max.min((archive.bytes() / 8 * 7).max(KEPT_BYTES_MIN));
    }
    let retention = u64::try_from(options.log_retention.as_nanos()).unwrap_or(u64::MAX);
    let trimmed = archive.trim(nanos(clock::now()), retention, bytes_max);
    LOG_ARCHIVE_BYTES.store(archive.bytes(), Ordering::Relaxed);
    trimmed
}
