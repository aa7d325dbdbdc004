//! Logs whose lines begin with their time, as the Docker Engine writes them. The time of a line is its position:
//! the Engine removes old lines, so that their bytes cannot be counted.

use std::mem;

use bytes::Bytes;
use spec::streams::log_time::{NANOS_PER_MILLI, parse_line_time};
use spec::wire::OpenLog;

use super::LogPart;

/// Selects the lines that a client has asked for, and removes their times unless it wants them.
#[derive(Debug)]
pub(crate) struct TimedLines {
    since: u64,
    after: Option<u64>,
    has_times: bool,
    /// The time of the last line, for text that has none.
    last: u64,
    /// Whether each part counts as a line, since lines are searched. Then it is sent without those that lack the text.
    has_whole_lines: bool,
    /// Whether the next part continues a line. The Engine splits lines at 16 KiB, and writes the time before each part.
    is_within_line: bool,
    /// Whether lines before the next one were dropped.
    has_gap: bool,
}

impl TimedLines {
    /// Selects the lines for this request.
    pub fn new(request: &OpenLog) -> Self {
        Self {
            since: request.since.map_or(0, |since| since.millis().saturating_mul(NANOS_PER_MILLI)),
            after: request.after,
            has_times: request.has_times,
            last: 0,
            has_whole_lines: request.contains.is_some(),
            is_within_line: false,
            has_gap: false,
        }
    }

    /// Notes that lines before the next one were dropped. That is a gap if the client wants the next line, since it then would
    /// have got the ones before it.
    pub(crate) fn mark_dropped(&mut self) {
        (self.has_gap, self.is_within_line) = (true, false);
    }

    /// The time in seconds before which no line is needed.
    pub(crate) fn first_second(&self) -> i32 {
        let first = self.since.max(self.after.unwrap_or(0)) / (1_000 * NANOS_PER_MILLI);
        i32::try_from(first).unwrap_or(i32::MAX)
    }

    /// Returns the line as the client gets it; `None` if it is too old.
    pub fn select(&mut self, mut line: Bytes) -> Option<LogPart> {
        let (time, length) = parse_line_time(&line).unwrap_or((self.last, 0));
        let is_continued = mem::replace(&mut self.is_within_line, !line.ends_with(b"\n"));
        // All parts of a long line have the same time, and a reader has to be able to continue between them.
        let position = if is_continued { time.max(self.last + 1) } else { time };
        self.last = position;
        let follows_gap = mem::take(&mut self.has_gap);
        if position < self.since || self.after.is_some_and(|after| position <= after) {
            return None;
        }
        if !self.has_times || (is_continued && !self.has_whole_lines) {
            drop(line.split_to(length));
        }
        Some(LogPart { position, data: line, follows_gap })
    }
}

#[cfg(test)]
mod tests {
    use spec::wire::LogFile;

    use super::*;
    use crate::core::tests::task;

    #[test]
    fn lines_are_selected_by_time_and_position() {
        let lines = [
            "2020-01-01T00:00:01.000000001Z a\n",
            "2020-01-01T00:00:01.000000002Z b\n",
            "2020-01-01T00:00:02.000000000Z c\n",
        ];
        let select = |change: fn(&mut OpenLog)| {
            let mut request = OpenLog::new(task(1), LogFile::Stdout);
            change(&mut request);
            let mut times = TimedLines::new(&request);
            let parts = lines.iter().filter_map(|line| times.select(Bytes::from_static(line.as_bytes())));
            parts.map(|part| String::from_utf8(part.data.to_vec()).unwrap()).collect::<String>()
        };
        assert_eq!(select(|_| ()), "a\nb\nc\n");
        assert_eq!(select(|request| request.has_times = true), lines.concat());
        assert_eq!(select(|request| request.since = "2020-01-01T00:00:02Z".parse().ok()), "c\n");
        assert_eq!(select(|request| request.after = Some(1_577_836_801_000_000_001)), "b\nc\n");
    }

    #[test]
    fn a_reader_continues_within_a_long_line_and_learns_of_dropped_lines() {
        let parts = ["2020-01-01T00:00:01Z a", "2020-01-01T00:00:01Z b", "2020-01-01T00:00:01Z c\n"];
        let select = |after| {
            let mut times = TimedLines::new(&OpenLog { after, ..OpenLog::new(task(1), LogFile::Stdout) });
            times.mark_dropped();
            parts
                .iter()
                .filter_map(|part| times.select(Bytes::from_static(part.as_bytes())))
                .collect::<Vec<_>>()
        };
        let all = select(None);
        assert_eq!(all.iter().map(|part| part.follows_gap).collect::<Vec<_>>(), [true, false, false]);
        assert_eq!(select(Some(all[0].position)), all[1..]);
    }

    #[test]
    fn a_line_in_several_parts_has_one_time() {
        let parts =
            ["2020-01-01T00:00:01Z begin", "2020-01-01T00:00:01Z  end\n", "2020-01-01T00:00:02Z next\n"];
        let select = |contains: Option<&str>| {
            let contains = contains.map(str::to_owned);
            let request = OpenLog { has_times: true, contains, ..OpenLog::new(task(1), LogFile::Stdout) };
            let mut times = TimedLines::new(&request);
            let parts = parts.map(|part| times.select(Bytes::from_static(part.as_bytes())).unwrap().data);
            String::from_utf8(parts.concat()).unwrap()
        };
        assert_eq!(select(None), "2020-01-01T00:00:01Z begin end\n2020-01-01T00:00:02Z next\n");
        assert_eq!(select(Some("end")), parts.concat());
    }
}
