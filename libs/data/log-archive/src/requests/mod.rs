//! The [records of requests](routes::requests) in the archive.
//!
//! Each app has two logs: one for errors and slow requests, and one for the others. So a flood displaces only ordinary requests, and a
//! search for errors reads only those.
//!
//! The cursor of a batch has the number of its spool, and the offset after its last line. A spool that is read again after a crash
//! adds nothing twice. Numbers are times and only grow, so a reader that follows asks for the batches after the last number it knows.

mod counts;
mod query;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::path::PathBuf;

use routes::requests::{SpoolLine, Spooled};
use serde::{Deserialize, Serialize};

pub use counts::RequestCounts;
pub use query::{RequestFinder, RequestQuery};

use crate::owner_log::{OwnerLog, OwnerState, Source};
use crate::{Batch, LogCursor, Search};

/// The path under which requests are kept that belong to no app. Only those who see the whole cluster get them.
const NO_APP: &str = "/";

/// One kind of the requests of one app.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestSource {
    path: String,
    is_notable: bool,
}

impl RequestSource {
    /// Says which requests these are, for a gap.
    fn subject(&self) -> String {
        let kind = if self.is_notable { "failed and slow requests" } else { "ordinary requests" };
        if self.path == NO_APP {
            format!("{kind} without an app")
        } else {
            format!("{kind} of {}", self.path)
        }
    }
}

impl Source for RequestSource {
    fn advance(&self, cursor: LogCursor, state: &mut OwnerState) {
        state.path.clone_from(&self.path);
        (state.is_notable, state.spooled) = (self.is_notable, cursor);
    }
}

/// The requests of all apps on one machine.
#[derive(Debug)]
pub struct RequestLogs {
    root: PathBuf,
    /// By the path of the app: the ordinary requests, and the notable ones.
    pub(crate) logs: BTreeMap<String, [OwnerLog; 2]>,
    /// The last number that was given out.
    position: u64,
}

impl RequestLogs {
    pub(crate) fn open(root: PathBuf) -> io::Result<Self> {
        let found = OwnerLog::load_all::<RequestSource>(&root)?;
        let mut requests = Self { root, logs: BTreeMap::new(), position: 0 };
        for log in found {
            let source = RequestSource { path: log.state.path.clone(), is_notable: log.state.is_notable };
            *requests.log_of(&source) = log;
        }
        Ok(requests)
    }

    fn log_of(&mut self, source: &RequestSource) -> &mut OwnerLog {
        let logs = self.logs.entry(source.path.clone()).or_insert_with_key(|path| {
            [false, true].map(|is_notable| {
                let state = OwnerState { path: path.clone(), is_notable, ..OwnerState::default() };
                OwnerLog::new(&self.root, &format!("{is_notable} {path}"), state)
            })
        });
        &mut logs[usize::from(source.is_notable)]
    }

    /// Returns a number above all earlier ones: that of the next spool, or one after which a reader continues.
    pub fn next_position(&mut self, now: u64) -> u64 {
        self.position = now.max(self.position + 1);
        self.position
    }

    /// Archives the spool with this number, or the rest of it.
    pub fn add_spool(&mut self, number: u64, mut spool: impl BufRead) -> io::Result<()> {
        // With each batch, the offset up to which its log has the spool already.
        let mut batches = BTreeMap::<String, [(Batch<RequestSource>, u32); 2]>::new();
        let (mut bytes, mut offset) = (Vec::new(), 0_u32);
        loop {
            bytes.clear();
            if spool.read_until(b'\n', &mut bytes)? == 0 {
                break;
            }
            offset = offset.saturating_add(bytes.len() as u32);
            let Some(line) = SpoolLine::read(&bytes) else { continue };
            let path = if line.app.starts_with('/') { line.app } else { NO_APP };
            let of_app = match batches.get_mut(path) {
                Some(of_app) => of_app,
                None => batches
                    .entry(path.to_owned())
                    .or_insert([false, true].map(|kind| self.begin(path, kind, number))),
            };
            let (batch, archived) = &mut of_app[usize::from(line.is_notable)];
            if offset <= *archived {
                continue;
            }
            match line.content {
                Spooled::Record(record) => batch.push(line.time, record),
                Spooled::Gap(first) => batch.gaps.push((first, line.time)),
            }
            batch.cursor.count = offset;
            if batch.is_full() {
                self.log_of(&batch.source).append(batch)?;
                *batch = Batch::new(batch.source.clone(), batch.cursor);
            }
        }
        for (batch, _) in batches.values().flatten().filter(|(batch, _)| !batch.is_empty()) {
            self.log_of(&batch.source).append(batch)?;
        }
        Ok(())
    }

    fn begin(&mut self, path: &str, is_notable: bool, number: u64) -> (Batch<RequestSource>, u32) {
        let source = RequestSource { path: path.to_owned(), is_notable };
        let last = self.log_of(&source).state.spooled;
        let archived = if last.position == number { last.count } else { 0 };
        (Batch::new(source, LogCursor { position: number, ..LogCursor::default() }), archived)
    }

    /// Prepares a search of what is archived now. It runs without the archive.
    pub fn search(&self, query: &RequestQuery, host: &str) -> Search<RequestFinder> {
        let mut search = Search::new(RequestFinder::new(query.clone()), host);
        for (path, logs) in self.logs.iter().filter(|(path, _)| query.covers(path)) {
            for log in logs.iter().filter(|log| log.state.is_notable || !query.wants_only_notable()) {
                let subject =
                    RequestSource { path: path.clone(), is_notable: log.state.is_notable }.subject();
                // A reader that follows was told of old losses when it began.
                if query.after.is_none() {
                    for (kind, times, cause) in log.losses(query.since) {
                        search.add_gap(kind, &subject, times, cause);
                    }
                }
                for segment in log.segments.iter().filter(|segment| Some(segment.position) > query.after) {
                    search.add_segment(&subject, segment);
                }
            }
        }
        search
    }
}
