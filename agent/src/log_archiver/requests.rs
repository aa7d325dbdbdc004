//! Moves the [records of requests](routes::requests) from the ingress's spool into the archive, and searches them.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use log_archive::{Archive, RequestFinder, RequestQuery, Search, nanos};
use system::clock;
use tokio::time::sleep;
use transfer::{TransferBody, TransferResult};

use super::shared::SharedArchive;
use super::{CALL_BYTES_MAX, LogArchiver};

/// At this rate the spool has room for about 200,000 requests a second.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 256 << 10;

/// Archives what the ingress in `dir` has recorded. A spool that is left from an earlier attempt comes first, and then the present one.
fn collect(archive: &mut Archive, dir: &Path) -> io::Result<()> {
    loop {
        let next = archive.requests.next_position(nanos(clock::now()));
        let spools = ingress::take_spools(dir, next)?;
        for (number, path) in &spools {
            archive.requests.add_spool(*number, BufReader::with_capacity(READ_BYTES, File::open(path)?))?;
            fs::remove_file(path)?;
        }
        if spools.iter().all(|(number, _)| *number == next) {
            return Ok(());
        }
    }
}

pub(super) async fn collect_periodically(archive: Arc<SharedArchive>, dir: PathBuf) {
    loop {
        sleep(COLLECT_INTERVAL).await;
        let dir = dir.clone();
        let _reported = archive.with(move |archive| collect(archive, &dir)).await;
    }
}

impl LogArchiver {
    /// Answers [`transfer::AgentCall::SearchRequests`].
    pub(crate) async fn search_requests(&self, body: TransferBody) -> TransferResult {
        let permit = self.admit_search()?;
        let (position, search) = self.prepare(body.into_json(CALL_BYTES_MAX).await?).await?;
        let write = move |out: &mut dyn io::Write| {
            writeln!(out, "{position}")?;
            search.write(out)
        };
        Ok(TransferBody::written_by(write).holding(permit))
    }

    /// Answers [`transfer::AgentCall::CountRequests`].
    pub(crate) async fn count_requests(&self, body: TransferBody) -> TransferResult {
        let permit = self.admit_search()?;
        let (_, search) = self.prepare(body.into_json(CALL_BYTES_MAX).await?).await?;
        Ok(TransferBody::written_by(move |out| search.write_counts(out)).holding(permit))
    }

    /// Returns a search of all requests that have ended by now, and the position after which later ones are archived.
    async fn prepare(&self, query: RequestQuery) -> io::Result<(u64, Search<RequestFinder>)> {
        if query.after.is_none() {
            sleep(ingress::limits::RECORD_DELAY * 3 / 2).await;
        }
        let (dir, host) = (self.ingress_dir.clone(), self.archive.host.clone());
        let preparing = self.archive.with(move |archive| {
            let collected = collect(archive, &dir);
            let now = nanos(clock::now());
            let mut search = archive.requests.search(&query, &host);
            if let Err(error) = collected {
                search.add_gap(
                    "unread",
                    "the latest requests",
                    query.since..now,
                    &format!("they cannot be archived: {error}"),
                );
            }
            Ok((archive.requests.next_position(now), search))
        });
        preparing.await
    }
}
