//! Prints lines with their control characters escaped, and broken between words on a terminal.
//!
//! The verbs show texts of tasks, agents and documents beside their own. A control character in such a text could make
//! the terminal write its clipboard, hide lines, or reverse the order of letters. It is printed as `\u{1b}`.

use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::fstat;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcgetwinsize, tcsetattr};
use spec::wire::exec::TerminalSize;
use unicode_width::UnicodeWidthStr;

use crate::limits::TEXT_FILE_BYTES_MAX;

/// The escape sequences that the styles of [`crate::args`] produce.
const OWN_STYLES: [&str; 5] = ["\u{1b}[0m", "\u{1b}[1m", "\u{1b}[31m", "\u{1b}[32m", "\u{1b}[33m"];

/// Spaces before notes, and before the further lines of a text that is broken.
pub(crate) const INDENT: &str = "  ";

/// Prints a line for people to standard output.
pub fn print(line: &str) {
    let lines = wrapped(&printable(line), width_of(rustix::stdio::stdout()));
    lines.iter().for_each(|line| anstream::println!("{line}"));
}

/// Whether the last output of a task that was written where messages appear, too, has no line break at its end.
static IS_LINE_OPEN: AtomicBool = AtomicBool::new(false);

/// Has the next message begin a new line if this output of a task, which was written to standard output or standard error, has no
/// line break at its end.
pub(crate) fn record_output(text: &[u8], is_error: bool) {
    let file = |output: BorrowedFd<'_>| fstat(output).map(|file| (file.st_dev, file.st_ino)).ok();
    let is_beside = || is_error || file(rustix::stdio::stdout()) == file(rustix::stdio::stderr());
    if let Some(last) = text.last() {
        IS_LINE_OPEN.store(*last != b'\n' && is_beside(), Ordering::Relaxed);
    }
}

/// Prints a line for people to standard error. Standard error may be closed while a verb still has to clean up.
pub fn print_error(line: &str) {
    let mut output = anstream::stderr().lock();
    if IS_LINE_OPEN.swap(false, Ordering::Relaxed) {
        let _terminal_gone = writeln!(output);
    }
    for line in wrapped(&printable(line), width_of(rustix::stdio::stderr())) {
        let _terminal_gone = writeln!(output, "{line}");
    }
}

/// Prints a text of this program with its styles to standard error.
pub fn print_styled_error(text: &str) {
    let (mut output, width) = (anstream::stderr().lock(), width_of(rustix::stdio::stderr()));
    for line in text.lines().flat_map(|line| wrapped(line, width)) {
        let _terminal_gone = writeln!(output, "{line}");
    }
}

/// Prints JSON for programs to standard output.
pub(crate) fn print_json(text: &str) {
    anstream::println!("{}", escape_json(text));
}

/// Prints a text of this program to standard output, for a verb that goes on if the reader has closed it.
pub fn announce(text: &str) {
    let width = width_of(rustix::stdio::stdout());
    for line in text.lines().flat_map(|line| wrapped(line, width)) {
        let _reader_gone = writeln!(io::stdout(), "{line}");
    }
}

fn width_of(output: impl AsFd) -> Option<usize> {
    tcgetwinsize(output).ok().map(|size| usize::from(size.ws_col)).filter(|width| *width > 0)
}

/// Breaks a text for standard error between words. `column` is where the text begins in its first line.
pub(crate) fn broken_for_stderr(text: &str, column: usize) -> String {
    broken(text, column, width_of(rustix::stdio::stderr()))
}

fn broken(text: &str, column: usize, width_max: Option<usize>) -> String {
    // What is before the text takes its place as one word.
    let lines = wrapped(&format!("{}{text}", "-".repeat(column)), width_max);
    lines.join("\n").split_off(column)
}

/// Breaks a line between words into lines of at most this width. Without a width it stays as it is.
fn wrapped(line: &str, width_max: Option<usize>) -> Vec<String> {
    let Some(width_max) = width_max else { return vec![line.to_owned()] };
    let mut lines: Vec<String> = Vec::new();
    for word in words(line) {
        match lines.last_mut() {
            Some(line)
                if line.trim().is_empty() || visible_width(line) + 1 + visible_width(&word) <= width_max =>
            {
                line.push(' ');
                line.push_str(&word);
            }
            _ => {
                let indent = if lines.is_empty() { "" } else { INDENT };
                lines.push(format!("{indent}{word}"));
            }
        }
    }
    lines
}

/// Returns the words of a line. A command counts as one, up to the next punctuation mark, so that it can be copied.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut is_command) = (Vec::<String>::new(), false);
    for word in line.split(' ') {
        match words.last_mut() {
            Some(command) if is_command => {
                command.push(' ');
                command.push_str(word);
            }
            _ => words.push(word.to_owned()),
        }
        let is_begin = ["clusterctl", "export"].contains(&word.trim_start_matches(['`', '(']));
        is_command = (is_command || is_begin) && !word.ends_with([';', ',', '.', ':', '`', ')']);
    }
    words
}

/// Returns the size of the terminal that standard output is; `None` if it is a file or a pipe.
pub fn size() -> Option<TerminalSize> {
    let size = tcgetwinsize(rustix::stdio::stdout()).ok()?;
    Some(TerminalSize { width: size.ws_col, height: size.ws_row }).filter(|size| size.width > 0)
}

/// Reads a value to its end, which a wrong file or a pipe may never reach.
pub(crate) fn read_bounded(input: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    if input.take(TEXT_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut value)? > TEXT_FILE_BYTES_MAX {
        return Err(io::Error::other(format!("the input is larger than {} MiB", TEXT_FILE_BYTES_MAX >> 20)));
    }
    Ok(value)
}

/// Reads a line from the terminal without showing it, or standard input to its end if it is no terminal.
pub(crate) fn read_hidden(prompt: &str) -> io::Result<Vec<u8>> {
    let (mut input, mut value) = (io::stdin().lock(), Vec::new());
    if !input.is_terminal() {
        return read_bounded(input);
    }
    let before = tcgetattr(&input)?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    write!(io::stderr(), "{prompt}")?;
    tcsetattr(&input, OptionalActions::Now, &hidden)?;
    let read = input.by_ref().take(TEXT_FILE_BYTES_MAX as u64).read_until(b'\n', &mut value);
    tcsetattr(&input, OptionalActions::Now, &before)?;
    // The line break was not shown either.
    writeln!(io::stderr())?;
    read?;
    value.pop_if(|last| *last == b'\n');
    Ok(value)
}

/// Prints lines for people from the top of the terminal, in place of what it shows. Lines that do not fit are left
/// out.
pub(crate) fn redraw(lines: &[String]) {
    let size = size().unwrap_or(TerminalSize { width: 80, height: 24 });
    print!("\u{1b}[H");
    for (line, rows) in fitting(lines, size) {
        // Erases what was shown here before: the row, or all that follow if the line takes several.
        print!("{}", if rows == 1 { "\u{1b}[K" } else { "\u{1b}[J" });
        anstream::println!("{line}");
    }
    print!("\u{1b}[J");
    let _terminal_gone = io::stdout().flush();
}

/// Returns the lines that fit on a terminal, each with the number of rows that it takes.
fn fitting(lines: &[String], size: TerminalSize) -> Vec<(String, usize)> {
    let width = usize::from(size.width).max(1);
    let mut rows_left = usize::from(size.height).saturating_sub(1);
    let mut shown = Vec::new();
    for line in lines.iter().flat_map(|line| wrapped(&printable(line), Some(width))) {
        let rows = visible_width(&line).div_ceil(width).max(1);
        let Some(left) = rows_left.checked_sub(rows) else { break };
        rows_left = left;
        shown.push((line, rows));
    }
    shown
}

/// Returns how many columns a text takes. Colour sequences take none.
pub(crate) fn visible_width(text: &str) -> usize {
    anstream::adapter::strip_str(text).map(UnicodeWidthStr::width).sum()
}

/// Escapes the control characters of a line, except the colours that the verbs themselves use.
pub fn printable(line: &str) -> String {
    escape(line, |rest| {
        OWN_STYLES.iter().find(|style| rest.starts_with(**style)).map_or(0, |style| style.len())
    })
}

/// Escapes a line of a task's log for a terminal; colours and carriage returns stay, as in `less -R`.
pub(crate) fn printable_log_line(line: &str) -> String {
    escape(line, |rest| if rest.starts_with('\r') { 1 } else { colour_length(rest) })
}

/// Escapes the control characters that JSON allows in strings. The JSON value stays the same.
pub(crate) fn escape_json(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            c if is_control(c) && c != '\n' => safe.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => safe.push(c),
        }
    }
    safe
}

/// Writes the log of a daemon to standard error. Each call of `write` is one event and becomes one line, whatever the
/// fields of the event hold. Events are lost when the terminal or the reader of a pipe has gone: an error would make the
/// caller print it there, and panic.
pub struct LogOutput;

impl Write for LogOutput {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = escape(text.strip_suffix('\n').unwrap_or(&text), colour_length);
        let _reader_gone = writeln!(io::stderr().lock(), "{line}");
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Escapes control characters. `kept` returns how many bytes at the beginning of the remaining text stay as
/// they are.
fn escape(text: &str, kept: impl Fn(&str) -> usize) -> String {
    let (mut safe, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(next) = rest.chars().next() {
        let known = kept(rest);
        let length = if known > 0 { known } else { next.len_utf8() };
        let (piece, after) = rest.split_at(length);
        if known == 0 && is_control(next) {
            safe.extend(next.escape_default());
        } else {
            safe.push_str(piece);
        }
        rest = after;
    }
    safe
}

/// Length of the colour sequence (`ESC [ 1 ; 31 m`) that the text begins with; 0 when there is none.
fn colour_length(text: &str) -> usize {
    let Some(parameters) = text.strip_prefix("\u{1b}[") else { return 0 };
    let end = parameters.find(|c: char| !c.is_ascii_digit() && c != ';' && c != ':');
    end.filter(|end| parameters[*end..].starts_with('m')).map_or(0, |end| end + "\u{1b}[m".len())
}

/// Returns whether a character is escaped: C0 without the tab, DEL, C1, characters that change the text
/// direction, and the Unicode line and paragraph separators.
fn is_control(c: char) -> bool {
    let directions =
        matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    (c.is_control() && c != '\t') || directions || matches!(c, '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{GREEN, RED, YELLOW};

    /// An OSC 52 sequence, which makes a terminal write its clipboard.
    const CLIPBOARD: &str = "\u{1b}]52;c;cm0gLXJmIC8=\u{7}";

    #[test]
    fn a_wide_character_takes_two_columns_and_an_accent_none() {
        assert_eq!(["日本", "e\u{301}", "\u{1b}[31ma\u{1b}[0m"].map(visible_width), [4, 1, 1]);
    }

    #[test]
    fn control_characters_are_shown_as_escapes() {
        for (text, shown) in [
            (CLIPBOARD, "\\u{1b}]52;c;cm0gLXJmIC8=\\u{7}"),
            ("a\nb\rc\td", "a\\nb\\rc\td"),
            ("\u{9b}2J\u{7f}", "\\u{9b}2J\\u{7f}"),
            ("\u{202e}gpj.exe\u{2066}", "\\u{202e}gpj.exe\\u{2066}"),
            ("\u{1b}[8mhidden", "\\u{1b}[8mhidden"),
            ("Größe 大小 🙂", "Größe 大小 🙂"),
        ] {
            assert_eq!(printable(text), shown);
        }
    }

    #[test]
    fn colours_of_clusterctl_are_not_escaped() {
        for style in [RED, GREEN, YELLOW] {
            let painted = format!("{}word{}", style.render(), style.render_reset());
            assert_eq!(printable(&painted), painted);
        }
    }

    #[test]
    fn a_long_line_takes_several_rows_of_a_terminal() {
        let (short, long) = ("ab".to_owned(), format!("{}{}", GREEN.render(), "x".repeat(11)));
        let shown = |height| {
            let size = TerminalSize { width: 5, height };
            let lines = fitting(&[short.clone(), long.clone(), String::new(), short.clone()], size);
            lines.into_iter().map(|(_, rows)| rows).collect::<Vec<_>>()
        };
        assert_eq!((shown(10), shown(6), shown(4)), (vec![1, 3, 1, 1], vec![1, 3, 1], vec![1]));
    }

    #[test]
    fn a_line_is_broken_between_words_and_goes_on_indented() {
        let status = "/web: 2 of 2 tasks running";
        assert_eq!(wrapped(status, Some(14)), ["/web: 2 of 2", "  tasks", "  running"]);
        assert_eq!(wrapped(status, None), [status]);
        assert_eq!(wrapped("  new tasks get others", Some(14)), ["  new tasks", "  get others"]);
        assert_eq!(wrapped("", Some(14)), [""]);
    }

    #[test]
    fn a_text_behind_a_progress_bar_is_broken_between_words() {
        let status = "0/1 running; waits: ports not available";
        assert_eq!(broken(status, 10, Some(30)), "0/1 running; waits:\n  ports not available");
        assert_eq!(broken(status, 0, Some(30)), "0/1 running; waits: ports not\n  available");
        assert_eq!(broken(status, 10, None), status);
    }

    #[test]
    fn a_command_is_not_broken() {
        let line = "it fails; `clusterctl status /web` says why, or: clusterctl logs /web";
        let lines = ["it fails;", "  `clusterctl status /web`", "  says why, or:", "  clusterctl logs /web"];
        assert_eq!(wrapped(line, Some(26)), lines);
    }

    #[test]
    fn a_log_keeps_its_colours_on_a_terminal() {
        let coloured = "\u{1b}[1;38:5:9mred\u{1b}[m 10 %\r20 %";
        assert_eq!(printable_log_line(coloured), coloured);
        assert_eq!(printable_log_line("\u{1b}[2J\u{1b}[31"), "\\u{1b}[2J\\u{1b}[31");
        assert_eq!(printable_log_line(CLIPBOARD), printable(CLIPBOARD));
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({"a\u{202e}": "\u{9b}2J\u{7f}\n\u{1b}"});
        let text = escape_json(&serde_json::to_string_pretty(&value).unwrap());
        assert!(text.chars().all(|c| c == '\n' || !is_control(c)), "{text}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
