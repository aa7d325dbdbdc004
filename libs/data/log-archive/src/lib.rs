//! The archive of task output and of requests on an agent. All calls block, and times are nanoseconds since the Unix epoch.
//!
//! Each app or job has a directory of numbered segments:
//!
//! ```text
//! HASH/7-FIRST-LAST.zst   a sealed segment, with the times of its oldest and newest line
//! HASH/8.open             the segment that is appended to: checksummed batches of lines
//! HASH/state.json         the cursors as of the last seal, what was deleted, and what was shipped
//! requests/HASH/          the same for the records of an app's requests
//! ```
//!
//! A [`Batch`] carries the position in the task's own log at which reading continues, so a crash neither loses nor repeats a
//! line. There is no index: a search selects segments by their names, and scans them.

mod archive;
mod batch;
mod line_splitter;
mod lines;
pub mod otlp;
mod owner_log;
mod requests;
mod search;
mod segment;

pub use archive::{Archive, Shipment};
pub use batch::{Batch, LogCursor, LogSource};
pub use line_splitter::LineSplitter;
pub use lines::{LineFinder, LogQuery};
pub use requests::{RequestCounts, RequestFinder, RequestLogs, RequestQuery};
pub use search::Search;

use base::time::Timestamp;
use spec::streams::log_time::NANOS_PER_MILLI;

/// Converts a time to the unit of the archive.
pub fn nanos(time: Timestamp) -> u64 {
    time.millis().saturating_mul(NANOS_PER_MILLI)
}

#[cfg(test)]
mod tests;
