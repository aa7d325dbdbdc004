//! Formats and writes the lines that tasks have written, for `clusterctl logs` and `clusterctl run`.

use std::io::{self, IsTerminal, Write};

use anstream::{AutoStream, ColorChoice};
use anstyle::AnsiColor;
use serde_json::json;
use system::tasks::spawn_blocking;

use super::log_tasks::LogTask;
use crate::args::{LogFile, Output};
use crate::output::terminal;

/// Number of bytes of a line that are kept until it is complete. A longer line is printed in parts.
const LINE_BYTES_MAX: usize = 1 << 20;
/// Colours of the names before the lines of several tasks.
const COLOURS: [AnsiColor; 5] =
    [AnsiColor::Cyan, AnsiColor::Yellow, AnsiColor::Green, AnsiColor::Magenta, AnsiColor::Blue];

/// This program's own output cannot be written, for example because its disk is full.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the output: {0}")]
pub struct Unwritable(pub io::Error);

/// How the lines of one output of a task are printed.
pub(crate) struct LineFormat<'a> {
    output: Output,
    task: &'a LogTask,
    file: LogFile,
    /// What each line begins with; may be empty.
    prefix: String,
    to_terminal: bool,
}

impl<'a> LineFormat<'a> {
    /// Returns the format of lines without a prefix.
    pub fn new(output: Output, task: &'a LogTask, file: LogFile) -> Self {
        let to_terminal =
            if is_error(output, file) { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        Self { output, task, file, prefix: String::new(), to_terminal }
    }

    /// Begins each line with a name. On a terminal `number` selects its colour, unless the user has set `NO_COLOR`.
    pub(crate) fn with_name(self, name: &str, number: usize) -> Self {
        let choice = match is_error(self.output, self.file) {
            true => AutoStream::choice(&io::stderr()),
            false => AutoStream::choice(&io::stdout()),
        };
        let style = COLOURS[number % COLOURS.len()].on_default();
        let prefix = match self.to_terminal && choice != ColorChoice::Never {
            true => format!("{style}{name} |{style:#} "),
            false => format!("{name} | "),
        };
        Self { prefix, ..self }
    }

    /// Whether bytes are printed as they are, so that they need not wait for the end of their line.
    pub(crate) fn is_verbatim(&self) -> bool {
        self.output == Output::Table && self.prefix.is_empty() && !self.to_terminal
    }

    /// Whether lines begin with a name.
    pub fn has_prefix(&self) -> bool {
        self.output == Output::Table && !self.prefix.is_empty()
    }

    /// Appends a line to a text. One with a prefix always gets a line break, since lines of other tasks follow.
    pub(crate) fn add_line(&self, line: &[u8], text: &mut Vec<u8>) {
        self.add_part(line, true, text);
        if self.has_prefix() && !line.ends_with(b"\n") {
            text.push(b'\n');
        }
    }

    /// Appends a line, or a part of it, to a text.
    pub(crate) fn add_part(&self, part: &[u8], begins_line: bool, text: &mut Vec<u8>) {
        if self.output == Output::Json {
            let line = part.strip_suffix(b"\n").unwrap_or(part);
            let mut json = json!({"task": self.task.id, "file": self.file.name(), "line": String::from_utf8_lossy(line)});
            if let Some(instance) = &self.task.instance {
                json["instance"] = instance.as_str().into();
            }
            // A JSON string cannot hold these bytes.
            if std::str::from_utf8(line).is_err() {
                json["hex"] = base::hex::encode(line).into();
            }
            if line.len() == part.len() {
                json["partial"] = true.into();
            }
            text.extend_from_slice(terminal::escape_json(&json.to_string()).as_bytes());
            return text.push(b'\n');
        }
        if begins_line {
            text.extend_from_slice(self.prefix.as_bytes());
        }
        match self.to_terminal {
            true => text.extend_from_slice(for_terminal(part).as_bytes()),
            false => text.extend_from_slice(part),
        }
    }
}

/// Whether the lines of an output are printed to standard error.
pub(crate) fn is_error(output: Output, file: LogFile) -> bool {
    output == Output::Table && file == LogFile::Stderr
}

/// Adds data to an incomplete line, and removes and returns the complete lines. A very long line is returned in parts, which do
/// not end within a character.
pub(crate) fn take_lines(line: &mut Vec<u8>, data: &[u8]) -> Vec<u8> {
    let before = line.len();
    line.extend_from_slice(data);
    let whole = match data.iter().rposition(|byte| *byte == b'\n') {
        Some(end) => before + end + 1,
        None if line.len() >= LINE_BYTES_MAX => {
            let begins_character = |at: &usize| line[*at] & 0xc0 != 0x80;
            (line.len() - 4..line.len()).rfind(begins_character).unwrap_or(line.len())
        }
        None => 0,
    };
    line.drain(..whole).collect()
}

/// Writes texts, each with whether it goes to standard error. On a thread of its own, since the reader may pause: `clusterctl
/// run` still has to stop its run after a signal.
pub async fn write_all(texts: Vec<(Vec<u8>, bool)>) -> anyhow::Result<()> {
    let write = move || texts.iter().try_for_each(|(text, is_error)| write_out(text, *is_error));
    spawn_blocking(write).await??;
    Ok(())
}

/// Writes a text to standard output or standard error.
pub fn write_out(text: &[u8], is_error: bool) -> Result<(), Unwritable> {
    let mut out: Box<dyn Write> =
        if is_error { Box::new(io::stderr().lock()) } else { Box::new(io::stdout().lock()) };
    out.write_all(text).map_err(Unwritable)?;
    terminal::record_output(text, is_error);
    out.flush().map_err(Unwritable)
}

/// Prints a message between the output of tasks, on a separate thread as [`write_all`] does.
pub(crate) async fn print_note(note: String) {
    let _only_a_message = spawn_blocking(move || terminal::print_error(&note)).await;
}

/// Escapes the control sequences of a line for a terminal, except colours.
fn for_terminal(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let (line, end) = text.strip_suffix('\n').map_or((&*text, ""), |line| (line, "\n"));
    terminal::printable_log_line(line) + end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_very_long_line_is_not_split_within_a_character() {
        let (text, mut line) = ("€".repeat(LINE_BYTES_MAX / 2) + "\n", Vec::new());
        let parts = text.as_bytes().chunks(1000).map(|data| take_lines(&mut line, data));
        let parts: Vec<String> =
            parts.filter(|part| !part.is_empty()).map(|part| String::from_utf8(part).unwrap()).collect();
        assert!(parts.len() == 2 && parts.concat() == text);
    }

    #[test]
    fn json_keeps_bytes_that_are_not_text() {
        let (task, mut text) = (LogTask::new("t".to_owned(), None), Vec::new());
        LineFormat::new(Output::Json, &task, LogFile::Stdout).add_line(b"a\xff", &mut text);
        let expected =
            json!({"task": "t", "file": "stdout", "line": "a\u{fffd}", "hex": "61ff", "partial": true});
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&text).unwrap(), expected);
    }
}
