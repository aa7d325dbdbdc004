//! Puts the lines of both outputs of a task into the order in which they were written, while they are received. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::mem;

use spec::wire::LogFile;

/// Where a line belongs: the nanosecond in which it was written, its output, and its number among all lines that were received.
/// So lines of the same time keep the order standard output, standard error.
pub type LinePlace = (u64, LogFile, usize);

/// Lines of a task that wait for older ones of its other output.
#[derive(Debug)]
pub struct LineOrder {
    lines: BTreeMap<LinePlace, Vec<u8>>,
    /// Number of bytes in them. With more than `bytes_max` they wait no longer.
    bytes: usize,
    bytes_max: usize,
    /// Number of lines that were received.
    count: usize,
    /// The outputs that are waited for, each with the time of its last line.
    reached: BTreeMap<LogFile, u64>,
    /// Number of lines that are wanted of both outputs together, if not all are.
    tail: Option<usize>,
}

impl LineOrder {
    /// Waits for the lines of these outputs.
    pub fn new(files: &[LogFile], tail: Option<usize>, bytes_max: usize) -> Self {
        let reached = files.iter().map(|file| (*file, 0)).collect();
        Self { lines: BTreeMap::new(), bytes: 0, bytes_max, count: 0, reached, tail }
    }

    /// Adds a line of an output. Without a time, or if a clock was set back, it is as old as the line before it.
    pub fn add(&mut self, file: LogFile, time: Option<u64>, line: Vec<u8>) {
        let reached = self.reached.entry(file).or_default();
        *reached = time.unwrap_or_default().max(*reached);
        self.bytes += line.len();
        self.lines.insert((*reached, file, self.count), line);
        self.count += 1;
        if self.tail.is_some_and(|tail| self.lines.len() > tail) {
            let oldest = self.lines.pop_first();
            self.bytes -= oldest.map_or(0, |(_, line)| line.len());
        }
    }

    /// Waits no longer for an output that has ended or sends nothing. If it sends a line after all, it is waited for again.
    pub fn end(&mut self, file: LogFile) {
        self.reached.remove(&file);
    }

    /// Removes and returns the lines that no older ones can follow.
    pub fn take_ready(&mut self) -> BTreeMap<LinePlace, Vec<u8>> {
        let next = self.reached.iter().map(|(file, time)| (*time, *file, self.count)).min();
        let waiting = match next.filter(|_| self.bytes <= self.bytes_max) {
            None => BTreeMap::new(),
            // Newer lines may take their place.
            Some(_) if self.tail.is_some() => mem::take(&mut self.lines),
            Some(next) => self.lines.split_off(&next),
        };
        let ready = mem::replace(&mut self.lines, waiting);
        self.bytes -= ready.values().map(Vec::len).sum::<usize>();
        ready
    }
}

#[cfg(test)]
mod tests {
    use LogFile::{Stderr, Stdout};

    use super::*;

    fn take_ready(order: &mut LineOrder) -> String {
        String::from_utf8(order.take_ready().into_values().flatten().collect()).unwrap()
    }

    #[test]
    fn a_line_waits_for_older_ones_of_the_other_output() {
        let mut order = LineOrder::new(&LogFile::ALL, None, 100);
        order.add(Stdout, Some(3), b"c".to_vec());
        assert_eq!(take_ready(&mut order), "");
        order.add(Stderr, Some(1), b"a".to_vec());
        order.add(Stderr, Some(2), b"b".to_vec());
        assert_eq!(take_ready(&mut order), "ab");
        order.end(Stderr);
        assert_eq!(take_ready(&mut order), "c");
        order.add(Stdout, Some(2), b"d".to_vec());
        assert_eq!(take_ready(&mut order), "d", "an output alone does not wait");
    }

    #[test]
    fn the_last_lines_are_those_of_both_outputs_together() {
        let mut order = LineOrder::new(&LogFile::ALL, Some(2), 100);
        for (file, time, line) in [(Stdout, 1, "a"), (Stdout, 4, "d"), (Stderr, 2, "b"), (Stderr, 3, "c")] {
            order.add(file, Some(time), line.into());
        }
        assert_eq!(take_ready(&mut order), "", "newer ones may come");
        LogFile::ALL.into_iter().for_each(|file| order.end(file));
        assert_eq!(take_ready(&mut order), "cd");
    }

    #[test]
    fn lines_do_not_wait_without_limit() {
        let mut order = LineOrder::new(&LogFile::ALL, None, 1);
        order.add(Stderr, Some(1), b"ab".to_vec());
        assert_eq!(take_ready(&mut order), "ab");
    }
}
