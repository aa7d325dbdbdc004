//! Small parts that several pages share: times, amounts, bars, lists in pages. `maud` escapes every value.

use base::time::Timestamp;
use maud::{Markup, html};
use views::request::query_params::QueryParams;

/// Number of rows of a list on one page.
pub(crate) const ROWS_MAX: usize = 50;

/// Returns how long ago a time was; the whole time is its title. The script of the pages keeps the text current, so it
/// has the same rule (`ageText`).
pub(crate) fn age(at: Timestamp, now: Timestamp) -> Markup {
    html! { time datetime=(at) title=(at) { (age_text(now.millis_since(at) / 1000)) } }
}

/// Returns how long it is until a time. The script keeps it current, too.
pub(crate) fn until(at: Timestamp, now: Timestamp) -> Markup {
    html! { time datetime=(at) title=(at) data-until { "in " (age_text(at.millis_since(now) / 1000)) } }
}

pub(crate) fn age_text(seconds: u64) -> String {
    match seconds {
        0..=59 => format!("{seconds} s"),
        60..=3_599 => format!("{} min", seconds / 60),
        3_600..=172_799 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats an amount of CPU with at most two digits after the point: `12`, `0.5`, `0.25`.
pub(crate) fn cores(cpus: f64) -> String {
    let text = format!("{cpus:.2}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats an amount of memory in MiB, or from 1 GiB on in GiB.
pub(crate) fn memory(mebibytes: u64) -> String {
    match mebibytes {
        0..=1_023 => format!("{mebibytes} MiB"),
        _ => format!("{} GiB", cores(mebibytes as f64 / 1024.0)),
    }
}

/// Formats bytes like [`memory`]. Rounds up, so that a small amount does not look like none.
pub(crate) fn memory_of_bytes(bytes: u64) -> String {
    memory(bytes.div_ceil(1 << 20))
}

/// Formats a count with its noun, which gets an `s` unless the count is 1.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns a sentence in which commands between backticks are shown as code, and pages of the documentation as links.
pub(crate) fn sentence(text: &(impl ToString + ?Sized)) -> Markup {
    sentence_with(&text.to_string(), |_| html! {})
}

/// Like [`sentence`], with something after each piece of code.
pub(crate) fn sentence_with(text: &str, after_code: impl Fn(&str) -> Markup) -> Markup {
    html! {
        @for (number, part) in text.split('`').enumerate() {
            @if number % 2 == 0 { (part) }
            @else if part.starts_with("/docs/") { a href=(part) { (part) } }
            @else { code { (part) } (after_code(part)) }
        }
    }
}

/// Returns a word in a coloured frame. The class names the colour and never carries the meaning alone.
pub(crate) fn badge(class: &str, text: &str) -> Markup {
    html! { span.badge.(class) { (text) } }
}

/// Says that there is nothing to show, and how to get something.
pub(crate) fn empty(title: &str, help: Markup) -> Markup {
    html! { p.empty { strong { (title) } " " (help) } }
}

/// Returns what the colours of a picture stand for: each a class and its meaning.
pub(crate) fn legend<'a>(entries: impl IntoIterator<Item = (&'a str, Markup)>) -> Markup {
    html! {
        p.legend data-key="legend" {
            @for (class, meaning) in entries {
                span { svg viewBox="0 0 1 1" aria-hidden="true" { rect.(class) width="1" height="1" {} } (meaning) }
            }
        }
    }
}

/// Returns a horizontal bar of coloured parts, each a class and an amount. What they lack up to `total` stays empty. Without a
/// `label` screen readers pass over it: then the text beside it says the same.
pub(crate) fn bar(label: Option<&str>, total: f64, parts: &[(&str, f64)]) -> Markup {
    let sum: f64 = parts.iter().map(|(_, amount)| amount).sum();
    let scale = 100.0 / total.max(sum).max(1e-9);
    let mut start = 0.0;
    let mut place = |amount: f64| {
        let from = start;
        start += amount * scale;
        (format!("{from:.1}"), format!("{:.1}", amount * scale))
    };
    let placed: Vec<_> = parts.iter().map(|(class, amount)| (*class, place(*amount))).collect();
    html! {
        svg.bar viewBox="0 0 100 8" preserveAspectRatio="none" role=[label.map(|_| "img")] aria-label=[label]
            aria-hidden=[label.is_none().then_some("true")] {
            @for (class, (from, width)) in &placed {
                rect.(class) x=(from) width=(width) height="8" {}
            }
        }
    }
}

/// A column of a table with its heading.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TableColumn {
    Text(&'static str),
    Number(&'static str),
}

impl TableColumn {
    fn heading(self) -> &'static str {
        match self {
            Self::Text(heading) | Self::Number(heading) => heading,
        }
    }

    fn class(self) -> Option<&'static str> {
        matches!(self, Self::Number(_)).then_some("number")
    }
}

/// A row of a table.
pub(crate) struct TableRow {
    /// Distinguishes the row from the others. The script of the pages finds it again by this.
    pub key: String,
    /// The cells from the first column on; the others are empty. The first cell names what the row is about.
    pub cells: Vec<Markup>,
}

/// Returns a table. Narrow screens show each row as a list, so each cell has the heading of its column.
pub(crate) fn table(columns: &[TableColumn], rows: impl Iterator<Item = TableRow>) -> Markup {
    html! {
        div.scroll {
            table {
                thead {
                    tr { @for column in columns { th class=[column.class()] { (column.heading()) } } }
                }
                tbody {
                    @for row in rows {
                        tr data-key=(row.key) {
                            @for (number, column) in columns.iter().enumerate() {
                                @let cell = row.cells.get(number);
                                @if number == 0 {
                                    th scope="row" { @if let Some(cell) = cell { (cell) } }
                                } @else {
                                    td class=[column.class()] data-heading=(column.heading()) {
                                        @if let Some(cell) = cell { (cell) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Says that a list has no items, or how many a filter has found. Screen readers read it aloud whenever it changes, since their
/// users do not see how the list changes while they type.
pub(crate) fn list_status(items: usize, noun: &str, is_filtered: bool) -> Markup {
    html! {
        p data-key="status" role="status" {
            @match (items, is_filtered) {
                (0, true) => { "No " (noun) " matches." }
                (0, false) => { "There are no " (noun) "s yet." }
                (_, true) => { (count(items, noun)) " found." }
                (_, false) => {}
            }
        }
    }
}

/// The part of a list that a page shows.
pub(crate) struct ListPage<'i, T> {
    pub items: &'i [T],
    /// Links to the other pages; empty if there are none.
    pub links: Markup,
}

/// Returns the part of a list that the query asks for with `page`.
pub(crate) fn list_page<'i, T>(items: &'i [T], path: &str, query: &QueryParams) -> ListPage<'i, T> {
    let last = items.len().div_ceil(ROWS_MAX).max(1);
    let asked = query.get("page").and_then(|page| page.parse().ok()).unwrap_or(1);
    let number: usize = usize::clamp(asked, 1, last);
    let from = (number - 1) * ROWS_MAX;
    let to = items.len().min(from + ROWS_MAX);
    let url = |page: usize| format!("{path}?{}", query.with("page", Some(&page.to_string())));
    let links = html! {
        @if last > 1 {
            nav.pager data-key="pager" aria-label="Pages of this list" {
                @if number > 1 { a rel="prev" href=(url(number - 1)) { "Previous" } }
                span { (from + 1) " to " (to) " of " (items.len()) }
                @if number < last { a rel="next" href=(url(number + 1)) { "Next" } }
            }
        }
    };
    ListPage { items: &items[from..to], links }
}

/// Returns a choice among values, of which the query names one.
pub(crate) fn select(query: &QueryParams, name: &str, label: &str, options: &[(&str, &str)]) -> Markup {
    let chosen = query.get(name).unwrap_or_default();
    html! {
        label {
            (label) " "
            select name=(name) {
                @for (value, text) in options {
                    option value=(value) selected[*value == chosen] { (text) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_and_ages_are_short() {
        let ages = [0, 59, 60, 3_599, 3_600, 172_799, 172_800].map(age_text);
        assert_eq!(ages, ["0 s", "59 s", "1 min", "59 min", "1 h", "47 h", "2 days"]);
        assert_eq!([12.0, 0.5, 0.254, 100.0].map(cores), ["12", "0.5", "0.25", "100"]);
        assert_eq!([64, 1_023, 1_536].map(memory), ["64 MiB", "1023 MiB", "1.5 GiB"]);
        assert_eq!([0, 1, 1 << 20].map(memory_of_bytes), ["0 MiB", "1 MiB", "1 MiB"]);
    }

    #[test]
    fn a_list_has_pages_that_keep_its_filter() {
        let items: Vec<usize> = (0..120).collect();
        let of = |query: &str| {
            let page = list_page(&items, "/ui/apps", &QueryParams::parse(query));
            (page.items.first().copied(), page.items.len(), page.links.into_string())
        };
        let (first, length, links) = of("q=web&page=2");
        assert_eq!((first, length), (Some(50), 50));
        assert!(links.contains(r#"href="/ui/apps?q=web&amp;page=3""#) && links.contains("51 to 100 of 120"));
        assert_eq!((of("page=99").0, of("page=x").0, of("page=0").0), (Some(100), Some(0), Some(0)));
        assert_eq!(list_page::<u8>(&[], "/", &QueryParams::default()).links.into_string(), "");
    }

    #[test]
    fn each_cell_of_a_table_has_the_heading_of_its_column() {
        let columns = [TableColumn::Text("Host"), TableColumn::Number("Tasks"), TableColumn::Text("Version")];
        let row = TableRow { key: "a".to_owned(), cells: vec![html! { "node-1" }, html! { (3) }] };
        let html = table(&columns, [row].into_iter()).into_string();
        let head = "<th>Host</th><th class=\"number\">Tasks</th><th>Version</th>";
        let cells = "<th scope=\"row\">node-1</th><td class=\"number\" data-heading=\"Tasks\">3</td>";
        let empty = "<td data-heading=\"Version\"></td></tr>";
        assert!([head, cells, empty].iter().all(|part| html.contains(part)), "{html}");
    }

    #[test]
    fn a_bar_is_read_aloud_only_if_no_text_beside_it_says_the_same() {
        let shown = |label| bar(label, 2.0, &[("used", 1.0)]).into_string();
        assert!(shown(None).contains("aria-hidden=\"true\"") && !shown(None).contains("role="));
        assert!(shown(Some("half")).contains("role=\"img\" aria-label=\"half\">"));
    }

    #[test]
    fn commands_in_sentences_are_code() {
        let text = sentence("it is gone; `clusterctl agents remove <x>` forgets it").into_string();
        assert_eq!(text, "it is gone; <code>clusterctl agents remove &lt;x&gt;</code> forgets it");
        assert_eq!(sentence("see `/docs/logs`").into_string(), "see <a href=\"/docs/logs\">/docs/logs</a>");
    }
}
