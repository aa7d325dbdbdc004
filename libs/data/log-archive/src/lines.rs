//! Which lines of tasks a search wants, and how it shows them.

use std::io;

use api::LogEntry;
use base::ids::{GroupId, RunId, TaskId};
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use spec::wire::LogFile;

use crate::batch::without_break;
use crate::search::{Finder, Window, time_text};
use crate::{Batch, LogSource};

const PATTERN_BYTES_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// Which lines are wanted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogQuery {
    /// The apps and jobs at or below these paths.
    pub paths: Vec<GroupId>,
    /// Only this task.
    pub task: Option<TaskId>,
    /// Only this run.
    pub run: Option<RunId>,
    /// This container instead of the main one.
    pub container: Option<String>,
    /// Only this output.
    pub file: Option<LogFile>,
    /// The earliest time.
    pub since: u64,
    /// The first time that is too late.
    pub until: Option<u64>,
    /// A regular expression.
    pub grep: Option<String>,
    /// Only this many of the last lines, the newest first.
    pub tail: Option<u32>,
}

impl LogQuery {
    /// Compiles `grep`.
    pub fn pattern(&self) -> io::Result<Option<Regex>> {
        let compile = |pattern: &str| match pattern.len() {
            0..=PATTERN_BYTES_MAX => {
                RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build().map_err(io::Error::other)
            }
            _ => Err(io::Error::other(format!("the pattern has more than {PATTERN_BYTES_MAX} bytes"))),
        };
        self.grep.as_deref().map(compile).transpose()
    }

    pub(crate) fn covers(&self, path: &str) -> bool {
        self.paths.iter().any(|wanted| wanted.contains(path))
    }

    /// Whether the lines of this output are wanted.
    pub fn selects(&self, source: &LogSource) -> bool {
        self.covers(&source.task.instance.owner.path())
            && self.task.as_ref().is_none_or(|task| *task == source.task.of_container(0))
            && self.run.as_ref().is_none_or(|run| source.task.run() == Some(run))
            && self.container.as_ref().map_or(source.is_main, |name| *name == source.container)
            && self.file.is_none_or(|file| file == source.file)
    }
}

/// Finds the lines that a [`LogQuery`] wants.
#[derive(Debug)]
pub struct LineFinder {
    query: LogQuery,
    pattern: Option<Regex>,
}

impl LineFinder {
    pub(crate) fn new(query: LogQuery) -> io::Result<Self> {
        Ok(Self { pattern: query.pattern()?, query })
    }
}

impl Finder for LineFinder {
    type Source = LogSource;
    type Entry = LogEntry;

    fn window(&self) -> Window {
        Window { since: self.query.since, until: self.query.until, tail: self.query.tail }
    }

    fn selects(&self, batch: &Batch) -> bool {
        self.query.selects(&batch.source)
    }

    fn matches(&self, line: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(without_break(line)))
    }

    fn gap_in(source: &LogSource) -> (&'static str, String, String) {
        let cause = format!("its {} was rotated or truncated before the agent read it", source.file.name());
        ("rotated", format!("lines of {}", source.task), cause)
    }

    fn entry(time: u64, host: &str, source: &LogSource, line: &[u8]) -> LogEntry {
        LogEntry {
            time: time_text(time),
            host: host.to_owned(),
            task: source.task.of_container(0).to_string(),
            version: Some(source.version),
            file: source.file.name().into(),
            text: String::from_utf8_lossy(line).into_owned(),
            hex: str::from_utf8(line).is_err().then(|| base::hex::encode(line)),
            gap: None,
        }
    }
}
