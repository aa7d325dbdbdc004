//! Keeps the load history on every master without the log: each one asks the others for what is new, and saves it in a file.
//!
//! The leader asks too, since it may have been away while another one measured.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use base::time::Timestamp;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::context::MasterContext;
use crate::quorum::peers::Peers;

const FILE: &str = "load-history";
const COPY_INTERVAL: Duration = Duration::from_secs(5);
/// The file shares its disk with the log, so a larger one is saved less often.
const SAVED_BYTES_PER_SECOND: u64 = 10_000;
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(15 * 60);
/// A hung disk must not hold up the shutdown.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until `shutdown`, and then saves once more.
pub async fn run(
    cluster: Arc<MasterContext>,
    peers: Arc<Peers>,
    data_dir: PathBuf,
    shutdown: CancellationToken,
) {
    let path = data_dir.join(FILE);
    let saved = path.clone();
    let loading =
        on_thread(&cluster, move |cluster| cluster.loads.merge(&fs::read(saved)?, &cluster.state()));
    match shutdown.run_until_cancelled(loading).await {
        None => return,
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
            warn!(%error, "the saved charts cannot be read")
        }
        Some(_) => {}
    }
    let saving = async {
        let mut saved = None;
        let mut due = Instant::now();
        loop {
            let is_last = shutdown.run_until_cancelled(tokio::time::sleep(COPY_INTERVAL)).await.is_none();
            if is_last || Instant::now() >= due {
                let path = path.clone();
                match on_thread(&cluster, move |cluster| save(cluster, &path, saved)).await {
                    Ok((latest, pause)) => {
                        saved = latest;
                        due = Instant::now() + pause;
                    }
                    Err(error) => {
                        warn!(%error, "the charts cannot be saved");
                        due = Instant::now() + SAVE_PAUSE_MAX;
                    }
                }
            }
            if is_last {
                return;
            }
        }
    };
    let copying = async {
        shutdown.run_until_cancelled(copy(&cluster, &peers)).await;
        tokio::time::sleep(LAST_SAVE_TIMEOUT).await;
    };
    tokio::select! {
        () = saving => {}
        () = copying => {}
    }
}

/// Writes the history, unless its latest point is `saved`. Returns the time of that point, and the pause until the next write.
fn save(
    cluster: &MasterContext,
    path: &Path,
    saved: Option<Timestamp>,
) -> io::Result<(Option<Timestamp>, Duration)> {
    let latest = cluster.loads.history().latest();
    if latest == saved {
        return Ok((latest, Duration::ZERO));
    }
    let encoded = cluster.loads.encode(Timestamp::default())?;
    system::files::write_atomic(path, &encoded, true)?;
    Ok((latest, Duration::from_secs(encoded.len() as u64 / SAVED_BYTES_PER_SECOND).min(SAVE_PAUSE_MAX)))
}

async fn copy(cluster: &Arc<MasterContext>, peers: &Peers) {
    let mut cursors: BTreeMap<u64, Timestamp> = BTreeMap::new();
    loop {
        for id in peers.other_masters() {
            let cursor = cursors.entry(id).or_default();
            let copied = async {
                let encoded = peers.fetch_load(id, *cursor).await?;
                on_thread(cluster, move |cluster| cluster.loads.merge(&encoded, &cluster.state())).await
            };
            match copied.await {
                // The clock may have been set back.
                Ok(latest) => *cursor = latest.unwrap_or(*cursor).min(system::clock::now()),
                Err(error) => debug!(master = id, %error, "its load history is not copied"),
            }
        }
        tokio::time::sleep(COPY_INTERVAL).await;
    }
}

async fn on_thread<T: Send + 'static>(
    cluster: &Arc<MasterContext>,
    work: impl FnOnce(&MasterContext) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let cluster = cluster.clone();
    system::tasks::spawn_blocking(move || work(&cluster)).await?
}
