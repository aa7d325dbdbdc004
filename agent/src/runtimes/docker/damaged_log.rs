//! Finds the lines behind a damaged place in a container's log, such as the NUL bytes that a power cut leaves.
//!
//! At such a place the Engine silently ends the log, or goes on at some later line. It does send all lines behind it if it is asked
//! for a tail that is short enough not to include the damage. There are two ways to learn that length:
//!
//! - [`in_json_files`] looks at the files of the driver `json-file`, if the agent may read them.
//! - [`CombinedLog::missed_rest`] works for any log that has ended too early. It asks for the newest line, and if reading doesn't get
//!   that far, searches for the longest tail that begins behind the last line that can be read.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use bollard::query_parameters::{LogsOptions, LogsOptionsBuilder};
use futures_util::{Stream, StreamExt};
use spec::streams::log_time::{NANOS_PER_MILLI, parse_line_time};

/// More lines than a log has.
const TAIL_MAX: u64 = 1 << 32;

/// Where a log goes on.
#[derive(Clone, Copy)]
pub(super) struct RestOfLog {
    /// The time of the last line before the damage, in nanoseconds since the Unix epoch.
    pub after: u64,
    /// The number of lines behind it, of both streams together.
    pub tail: u64,
}

/// Returns what follows the first damaged place behind the one that is `passed`. `newest` is the file that the driver writes.
pub(super) fn in_json_files(newest: &Path, passed: Option<u64>) -> Option<RestOfLog> {
    let rotated = (1..).map_while(|number| File::open(format!("{}.{number}", newest.display())).ok());
    let files: Vec<File> = File::open(newest).into_iter().chain(rotated).collect();
    let lines =
        files.into_iter().rev().flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));

    let mut last_whole = Vec::new();
    let mut rest: Option<RestOfLog> = None;
    for line in lines {
        let is_damaged = line.contains(&0);
        match &mut rest {
            Some(rest) if is_damaged && rest.tail == 0 => {}
            Some(rest) => rest.tail += 1,
            None if is_damaged => {
                let after = time_of_json_line(&last_whole).unwrap_or(0);
                rest = (Some(after) > passed).then_some(RestOfLog { after, tail: 0 });
            }
            None => last_whole = line,
        }
    }
    rest
}

fn time_of_json_line(line: &[u8]) -> Option<u64> {
    let entry: serde_json::Value = serde_json::from_slice(line).ok()?;
    Some(parse_line_time(format!("{} ", entry["time"].as_str()?).as_bytes())?.0)
}

/// The log of one container, with both its streams.
pub(super) struct CombinedLog<'a> {
    pub api: &'a bollard::Docker,
    pub container: &'a str,
}

impl CombinedLog<'_> {
    /// Returns what a reader has missed who began at `tail`, and whose last line had the time `last_read`.
    pub(super) async fn missed_rest(&self, tail: Option<u64>, last_read: u64) -> Option<RestOfLog> {
        let newest = self.first_time(1).await.filter(|newest| *newest > last_read)?;

        // The newest line may just be of the other stream, or have been written meanwhile.
        let mut after = last_read;
        let mut times = self.times(tail, last_read);
        while let Some(time) = times.next().await {
            if time >= newest {
                return None;
            }
            after = after.max(time);
        }

        Some(RestOfLog { after, tail: self.longest_tail_behind(after).await })
    }

    async fn longest_tail_behind(&self, time: u64) -> u64 {
        let (mut fitting, mut too_long) = (1, 2);
        while too_long < TAIL_MAX && self.begins_behind(too_long, time).await {
            (fitting, too_long) = (too_long, too_long * 2);
        }
        while too_long - fitting > 1 {
            let middle = fitting.midpoint(too_long);
            if self.begins_behind(middle, time).await {
                fitting = middle;
            } else {
                too_long = middle;
            }
        }
        fitting
    }

    async fn begins_behind(&self, tail: u64, time: u64) -> bool {
        // A tail is empty if it begins with a damaged line, and that may be a later one than the reader has met.
        let first = match self.first_time(tail).await {
            None => self.first_time(tail + 1).await,
            first => first,
        };
        first.is_some_and(|first| first > time)
    }

    async fn first_time(&self, tail: u64) -> Option<u64> {
        self.times(Some(tail), 0).next().await
    }

    /// Returns the times of the lines, up to the first error. Some before `since` are left out.
    fn times(&self, tail: Option<u64>, since: u64) -> impl Stream<Item = u64> + Unpin {
        let tail = tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string());
        let options =
            LogsOptionsBuilder::default().stdout(true).stderr(true).timestamps(true).tail(&tail).build();
        let since = i32::try_from(since / (1_000 * NANOS_PER_MILLI)).unwrap_or(i32::MAX);
        let lines = self.api.logs(self.container, Some(LogsOptions { since, ..options }));
        let lines = lines.take_while(|line| std::future::ready(line.is_ok()));
        lines.filter_map(|line| async { Some(parse_line_time(&line.ok()?.into_bytes())?.0) }).boxed()
    }
}
