//! The segments of all apps and jobs: appending, recovery, retention and the progress of shipping.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::mem;
use std::path::{Path, PathBuf};

use base::ids::TaskId;

use crate::owner_log::{Loss, OwnerLog, OwnerState};
use crate::requests::RequestLogs;
use crate::{Batch, LineFinder, LogCursor, LogQuery, LogSource, Search, nanos, otlp};

/// The directory of the requests, among those of apps and jobs.
const REQUESTS_DIR: &str = "requests";
/// The age at which a segment is sealed, so that the lines of a quiet app expire too.
const SEAL_NANOS: u64 = 3_600_000_000_000;
/// The size from which a request takes no more batches. Receivers commonly refuse more than 4 MiB.
const SHIPMENT_BYTES: usize = 512 << 10;

/// The archive of one agent.
#[derive(Debug)]
pub struct Archive {
    root: PathBuf,
    /// By the path of the app or job.
    logs: BTreeMap<String, OwnerLog>,
    /// The records of the requests that this machine's ingress has served.
    pub requests: RequestLogs,
    /// The owner that was shipped last. The others come first next time.
    last_shipped: String,
    /// The time of the newest line that was deleted or damaged before it was shipped.
    unshipped_loss: u64,
}

/// The next lines for the receiver.
#[derive(Debug, Default)]
pub struct Shipment {
    /// An `ExportLogsServiceRequest`.
    pub request: Vec<u8>,
    /// The number of its records.
    pub lines: u64,
    /// Whether more lines are waiting.
    pub is_full: bool,
    /// Whether lines were deleted or damaged before they could be shipped.
    pub follows_loss: bool,
    ends: BTreeMap<String, (u64, u64)>,
}

/// Logs that compete with others for room as one, in the order in which they give way.
struct Share<'a> {
    logs: &'a mut [OwnerLog],
    is_shipped: bool,
}

impl Share<'_> {
    fn bytes(&self) -> u64 {
        self.logs.iter().map(OwnerLog::bytes).sum()
    }

    fn expire(&mut self, oldest: u64, unshipped_loss: &mut u64) -> io::Result<()> {
        let unshipped_loss = if self.is_shipped { unshipped_loss } else { &mut 0 };
        for log in &mut *self.logs {
            while log.segments.front().is_some_and(|segment| segment.last < oldest) {
                log.delete_oldest(Loss::Expired, unshipped_loss)?;
            }
        }
        Ok(())
    }

    /// Deletes one segment, and returns its size.
    fn shrink(&mut self, unshipped_loss: &mut u64) -> io::Result<u64> {
        let unshipped_loss = if self.is_shipped { unshipped_loss } else { &mut 0 };
        match self.logs.iter_mut().find(|log| !log.segments.is_empty()) {
            Some(log) => log.delete_oldest(Loss::Trimmed, unshipped_loss),
            None => Ok(0),
        }
    }
}

impl Archive {
    /// Opens or creates an archive. It keeps the cursors of the tasks that still exist.
    pub fn open(root: &Path, exists: impl Fn(&TaskId) -> bool) -> io::Result<Self> {
        let mut logs = BTreeMap::new();
        for mut log in OwnerLog::load_all::<LogSource>(root)? {
            log.state.cursors.retain(|task, _| exists(task));
            logs.insert(log.state.path.clone(), log);
        }
        let requests = RequestLogs::open(root.join(REQUESTS_DIR))?;
        Ok(Self { root: root.to_owned(), logs, requests, last_shipped: String::new(), unshipped_loss: 0 })
    }

    fn log_of(&mut self, task: &TaskId) -> &mut OwnerLog {
        self.logs.entry(task.instance.owner.path()).or_insert_with_key(|path| {
            OwnerLog::new(&self.root, path, OwnerState { path: path.clone(), ..OwnerState::default() })
        })
    }

    /// Returns how far an output is archived.
    pub fn cursor(&mut self, source: &LogSource) -> LogCursor {
        let cursors = self.log_of(&source.task).state.cursors.get(&source.task);
        cursors.map(|cursors| cursors[source.file as usize]).unwrap_or_default()
    }

    /// Appends a batch, and moves its cursor. After an error neither has happened.
    pub fn append(&mut self, batch: &Batch) -> io::Result<()> {
        self.log_of(&batch.source.task).append(batch)
    }

    /// Records that the rest of an output will never be archived.
    pub fn abandon(&mut self, source: &LogSource, now: u64) -> io::Result<()> {
        let first = self.cursor(source).time.max(nanos(source.version)).min(now);
        let log = self.log_of(&source.task);
        log.state.lose(Loss::Unread, first, now);
        log.save()
    }

    /// Drops the cursors of a task whose own log is gone.
    pub fn forget(&mut self, task: &TaskId) {
        self.log_of(task).state.cursors.remove(task);
    }

    /// Returns the size of all segments.
    pub fn bytes(&self) -> u64 {
        self.logs.values().chain(self.requests.logs.values().flatten()).map(OwnerLog::bytes).sum()
    }

    /// Deletes what is older than `retention`, and then the oldest of whichever is largest, down to `bytes_max`: the output of an app,
    /// or its requests. Of these, errors and slow ones go last.
    pub fn trim(&mut self, now: u64, retention: u64, bytes_max: u64) -> io::Result<()> {
        let oldest = now.saturating_sub(retention);
        let of_output =
            self.logs.values_mut().map(|log| Share { logs: std::slice::from_mut(log), is_shipped: true });
        let of_requests = self.requests.logs.values_mut().map(|logs| Share { logs, is_shipped: false });
        let mut shares = Vec::from_iter(of_output.chain(of_requests));
        for share in &mut shares {
            share.expire(oldest, &mut self.unshipped_loss)?;
        }
        let mut sizes = Vec::from_iter(shares.into_iter().map(|share| (share.bytes(), share)));
        while sizes.iter().map(|(bytes, _)| bytes).sum::<u64>() > bytes_max
            && let Some((bytes, share)) = sizes.iter_mut().max_by_key(|(bytes, _)| *bytes)
        {
            *bytes -= share.shrink(&mut self.unshipped_loss)?;
        }

        self.logs.retain(|_, log| log.tidy(oldest));
        self.requests.logs.retain(|_, logs| logs.each_mut().map(|log| log.tidy(oldest)).contains(&true));
        let sealed_before = now.saturating_sub(SEAL_NANOS);
        let mut all = self.logs.values_mut().chain(self.requests.logs.values_mut().flatten());
        all.try_for_each(|log| log.seal_if(|open| open.first < sealed_before))
    }

    /// Prepares a search of what is archived now. It runs without the archive.
    pub fn search(&self, query: &LogQuery, host: &str) -> io::Result<Search<LineFinder>> {
        let mut search = Search::new(LineFinder::new(query.clone())?, host);
        for (path, log) in self.logs.iter().filter(|(path, _)| query.covers(path)) {
            let subject = format!("lines of {path}");
            for (kind, times, cause) in log.losses(query.since) {
                search.add_gap(kind, &subject, times, cause);
            }
            log.segments.iter().for_each(|segment| search.add_segment(&subject, segment));
        }
        Ok(search)
    }

    /// Returns the next lines from the time `since` on. They are returned again until [`Self::shipped`] is called.
    pub fn next_shipment(&mut self, since: u64, host: &str) -> io::Result<Shipment> {
        let mut shipment = Shipment::default();
        let mut logs: Vec<_> = self.logs.iter().collect();
        logs.sort_by_key(|(path, _)| **path <= self.last_shipped);
        for (path, log) in logs {
            let (number, offset) = log.state.shipped;
            for segment in
                log.segments.iter().filter(|segment| segment.number >= number && segment.last >= since)
            {
                if shipment.is_full {
                    break;
                }
                let offset = if segment.number == number { offset } else { 0 };
                let bytes = match segment.read(offset) {
                    Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) => {
                        shipment.follows_loss = true;
                        Vec::new()
                    }
                    read => read?,
                };
                let mut rest = &bytes[..];
                while !shipment.is_full && !rest.is_empty() {
                    match Batch::<LogSource>::decode(&mut rest) {
                        Some(batch) => {
                            shipment.lines += otlp::encode(&batch, since, host, &mut shipment.request)
                        }
                        None => shipment.follows_loss = !mem::take(&mut rest).is_empty(),
                    }
                    shipment.is_full = shipment.request.len() >= SHIPMENT_BYTES;
                }
                let end = match segment.is_sealed && rest.is_empty() {
                    true => (segment.number + 1, 0),
                    false => (segment.number, offset + (bytes.len() - rest.len()) as u64),
                };
                if end != log.state.shipped {
                    shipment.ends.insert(path.clone(), end);
                    self.last_shipped.clone_from(path);
                }
            }
        }
        shipment.follows_loss |= mem::take(&mut self.unshipped_loss) > since;
        Ok(shipment)
    }

    /// Records that the receiver has answered a shipment.
    pub fn shipped(&mut self, shipment: &Shipment) -> io::Result<()> {
        let advance = |(path, end): (&String, &(u64, u64))| {
            let log = self.logs.get_mut(path)?;
            log.state.shipped = *end;
            Some(log.save())
        };
        // On a full disk all of them still advance in memory.
        shipment.ends.iter().filter_map(advance).fold(Ok(()), Result::and)
    }
}
