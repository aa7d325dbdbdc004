//! Formats tables for people. Column widths follow the content; colours are left out when the output is not a
//! terminal. Texts of any length, such as reasons, are notes below their row, so that rows fit 80 columns. Ids stay whole,
//! because people copy them to the next command, and other columns give way to long ones.

use anstyle::Style;
use base::time::Timestamp;
use serde_json::Value;
use unicode_width::UnicodeWidthChar;

use super::terminal::{self, INDENT, visible_width};
use crate::args::Output;

/// Number of spaces between columns.
const GAP: usize = 2;
/// Width below which no column is cut.
const COLUMN_MIN: usize = 8;
/// Width of the longest ids that make their column wider. Longer ones only make their own rows longer.
const ID_WIDTH_MAX: usize = 64;
/// Number of columns at the left that are always shown.
const COLUMNS_KEPT: usize = 3;
/// Heads of columns with ids. The first column of each table has ids as well.
const ID_HEADS: [&str; 3] = ["APP", "WHERE", "VERSION"];

/// A table: the first row holds the column heads.
pub struct Table {
    rows: Vec<Vec<String>>,
    /// Notes, each with the index of the row that it belongs to.
    notes: Vec<(usize, String)>,
}

/// A column as it is shown.
struct ShownColumn {
    /// Its place in the rows.
    index: usize,
    width: usize,
    /// Whether the column has numbers, which are aligned to the right and never cut.
    is_number: bool,
    is_id: bool,
}

/// Returns a table with these column heads and no rows.
pub fn table(heads: &[&str]) -> Table {
    Table { rows: vec![heads.iter().map(|head| (*head).to_owned()).collect()], notes: Vec::new() }
}

impl Table {
    /// Adds a row with one cell for each column.
    pub fn add_row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.iter().map(|cell| terminal::printable(cell)).collect());
    }

    /// Adds a line below the last row, unless it is empty.
    pub(crate) fn add_note(&mut self, note: &str) {
        if !note.is_empty() {
            self.notes.push((self.rows.len() - 1, terminal::printable(note)));
        }
    }

    /// Formats the rows, or returns the text `empty` if there are none. The columns whose numbers are in `right` are
    /// aligned to the right. On a terminal, rows are made to fit its width.
    pub fn lines(&self, right: &[usize], empty: &str) -> Vec<String> {
        match self.rows.len() {
            0 | 1 => vec![empty.to_owned()],
            _ => self.fitted(right, terminal::size().map(|size| usize::from(size.width))),
        }
    }

    fn fitted(&self, right: &[usize], width_max: Option<usize>) -> Vec<String> {
        let columns = self.columns(right, width_max.unwrap_or(usize::MAX));
        let mut notes = self.notes.iter().peekable();
        let mut lines = Vec::new();
        for (index, row) in self.rows.iter().enumerate() {
            let cells = columns.iter().map(|column| column.cell(row));
            lines.push(cells.collect::<Vec<_>>().join(&" ".repeat(GAP)).trim_end().to_owned());
            while let Some((_, note)) = notes.next_if(|(row, _)| *row == index) {
                lines.push(format!("{INDENT}{note}"));
            }
        }
        lines
    }

    /// Returns the columns that are shown. If the rows do not fit, columns without ids are left out from the right as far as
    /// necessary, and then the widest texts are made narrower. An id that is still too long makes its own row longer.
    fn columns(&self, right: &[usize], width_max: usize) -> Vec<ShownColumn> {
        let heads = self.rows.first().into_iter().flatten().enumerate();
        let column = |(index, head): (usize, &String)| {
            let is_number = right.contains(&index);
            let is_id = !is_number && (index == 0 || ID_HEADS.contains(&head.as_str()));
            let widths = self.rows.iter().map(|row| visible_width(&row[index]));
            let width = widths.filter(|width| !is_id || *width <= ID_WIDTH_MAX).max().unwrap_or(0);
            ShownColumn { index, width, is_number, is_id }
        };
        let mut columns: Vec<ShownColumn> = heads.map(column).collect();
        let fits = |widths: usize, count: usize| widths + GAP * count.saturating_sub(1) <= width_max;
        while !fits(columns.iter().map(ShownColumn::width_min).sum(), columns.len())
            && let Some(last) =
                columns.iter().rposition(|column| !column.is_id && column.index >= COLUMNS_KEPT)
        {
            columns.remove(last);
        }
        while !fits(columns.iter().map(|column| column.width).sum(), columns.len())
            && let Some(widest) = columns
                .iter_mut()
                .filter(|column| !column.is_number && column.width > COLUMN_MIN)
                .max_by_key(|column| (!column.is_id, column.width))
        {
            widest.width -= 1;
        }
        columns
    }
}

impl ShownColumn {
    /// Returns the width that the column needs at least.
    fn width_min(&self) -> usize {
        if self.is_number || self.is_id { self.width } else { self.width.min(COLUMN_MIN) }
    }

    /// Formats the cell of a row.
    fn cell(&self, row: &[String]) -> String {
        let cell = &row[self.index];
        if self.is_id {
            pad(cell, self.width, false)
        } else {
            pad(&cut(cell, self.width), self.width, self.is_number)
        }
    }
}

fn pad(cell: &str, width: usize, right: bool) -> String {
    let blanks = " ".repeat(width.saturating_sub(visible_width(cell)));
    if right { format!("{blanks}{cell}") } else { format!("{cell}{blanks}") }
}

/// Cuts a cell to this number of visible characters. Colour sequences stay.
fn cut(cell: &str, width: usize) -> String {
    if visible_width(cell) <= width {
        return cell.to_owned();
    }
    let (mut text, mut visible, mut is_colour) = (String::new(), 0, false);
    for c in cell.chars() {
        is_colour |= c == '\u{1b}';
        if is_colour {
            text.push(c);
            is_colour = c != 'm';
            continue;
        }
        let before = visible;
        visible += c.width().unwrap_or(0);
        if before < width {
            text.push(if visible < width { c } else { '…' });
        }
    }
    text
}

/// Prints JSON for programs.
pub(crate) fn print_json(value: &Value) -> anyhow::Result<()> {
    terminal::print_json(&serde_json::to_string_pretty(value)?);
    Ok(())
}

/// Prints that something is done: a line for people, an object for programs.
pub(crate) fn print_done(output: Output, message: &str) -> anyhow::Result<()> {
    if output == Output::Json {
        return print_json(&serde_json::json!({"message": message}));
    }
    terminal::print(message);
    Ok(())
}

/// Puts a text into a style.
pub(crate) fn paint(style: Style, text: &str) -> String {
    format!("{}{text}{}", style.render(), style.render_reset())
}

/// Formats a number as JSON does; `-` when it is missing.
pub fn number(value: impl serde::Serialize) -> String {
    text(serde_json::to_value(value).ok().filter(Value::is_number))
}

/// Formats a value; `-` when it is missing.
pub fn text(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats the time since a timestamp: `42s`, `7m`, `3h`, `12d`.
pub fn age(then: impl Into<Option<Timestamp>>, now: Timestamp) -> String {
    // A time that the master has left out reads as the default.
    text(
        then.into()
            .filter(|then| *then != Timestamp::default())
            .map(|then| in_one_unit(now.millis_since(then))),
    )
}

/// Formats the time until a timestamp: `in 3h`.
pub fn time_until(then: Option<Timestamp>, now: Timestamp) -> String {
    text(then.map(|then| format!("in {}", in_one_unit(then.millis_since(now)))))
}

/// Formats a duration in one unit, as [`age`] does.
pub(crate) fn in_one_unit(millis: u64) -> String {
    match millis / 1_000 {
        seconds @ 0..120 => format!("{seconds}s"),
        seconds @ 120..7_200 => format!("{}m", seconds / 60),
        seconds @ 7_200..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn colours_do_not_change_the_width_of_columns() {
        let mut rows = table(&["APP", "N", "STATE"]);
        rows.add_row(["/a".to_owned(), "10".to_owned(), paint(crate::args::GREEN, "up")]);
        rows.add_row(["/long".to_owned(), paint(crate::args::RED, "9"), "down".to_owned()]);
        assert_eq!(plain(&rows.fitted(&[1], None)), ["APP     N  STATE", "/a     10  up", "/long   9  down"]);
    }

    fn plain(lines: &[String]) -> Vec<String> {
        lines.iter().map(|line| anstream::adapter::strip_str(line).to_string()).collect()
    }

    #[test]
    fn columns_are_made_narrower_to_fit_a_terminal() {
        let mut rows = table(&["APP", "N", "STATE"]);
        rows.add_row(["/a-very-long-name".to_owned(), "10".to_owned(), paint(crate::args::GREEN, "running")]);
        rows.add_note("it waits for an agent");
        rows.add_row(["/b".to_owned(), "1".to_owned(), "running".to_owned()]);
        let wide = [
            "APP                 N  STATE",
            "/a-very-long-name  10  running",
            "  it waits for an agent",
            "/b                  1  running",
        ];
        assert_eq!(plain(&rows.fitted(&[1], None)), wide);
        let narrow = [
            "APP        N  STATE",
            "/a-very-long-name  10  running",
            "  it waits for an agent",
            "/b         1  running",
        ];
        assert_eq!(plain(&rows.fitted(&[1], Some(21))), narrow);
    }

    #[test]
    fn columns_without_ids_give_way_to_long_ids() {
        let mut rows = table(&["APP", "TASKS", "HEALTHY", "MEM", "RUNS"]);
        let row = |id: &str| [id, "1/1", "-", "128", "python3 -m http"].map(str::to_owned);
        rows.add_row(row("/production/payments/api"));
        rows.add_row(row("/production/payments/worker"));
        let shown = |width| plain(&rows.fitted(&[1, 3], Some(width)))[2].clone();
        let id = "/production/payments/worker";
        assert_eq!(shown(66), format!("{id}    1/1  -        128  python3 -m http"));
        assert_eq!(shown(59), format!("{id}    1/1  -        128  python3 …"));
        assert_eq!(shown(50), format!("{id}    1/1  -        128"));
        assert_eq!(shown(45), format!("{id}    1/1  -"));
        assert_eq!(shown(20), format!("{id}    1/1  -"), "the id stays whole");
    }

    #[test]
    fn an_overlong_id_makes_only_its_own_row_longer() {
        let mut rows = table(&["APP", "TASKS", "HEALTHY", "MEM"]);
        let long = "/long".repeat(40);
        for id in ["/web", &long] {
            rows.add_row([id, "1/1", "-", "128"].map(str::to_owned));
        }
        let row = format!("{long}  1/1    -        128");
        for width in [None, Some(80)] {
            let lines = plain(&rows.fitted(&[3], width));
            assert_eq!(lines, ["APP   TASKS  HEALTHY  MEM", "/web  1/1    -        128", &row]);
        }
    }

    #[test]
    fn ages_are_shown_in_one_unit() {
        let now = "2020-01-02T00:00:00Z".parse().unwrap();
        assert_eq!(age("2020-01-01T23:59:18.000Z".parse::<Timestamp>().ok(), now), "42s");
        assert_eq!(age("2020-01-01T00:00:00.000Z".parse::<Timestamp>().ok(), now), "24h");
        assert_eq!(age("2019-12-01T00:00:00.000Z".parse::<Timestamp>().ok(), now), "32d");
        assert_eq!(age(None, now), "-");
        assert_eq!(time_until("2020-01-02T03:00:00.000+0000".parse::<Timestamp>().ok(), now), "in 3h");
        assert_eq!(time_until(None, now), "-");
    }
}
