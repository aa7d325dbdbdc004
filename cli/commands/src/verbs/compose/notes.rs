//! Notes about a project that `up` prints only when they are new.
//!
//! Each release carries a mark for every note that held when it was made. So a note that the last release has is left out, whoever
//! has deployed that. All other commands, `up --plan` among them, print every note. Further marks say which optional inputs the
//! checkout had, and from which commit its images are.

use std::collections::BTreeSet;

use client::MasterClient;
use compose::Options;
use parking_lot::{Mutex, MutexGuard};

use crate::args::YELLOW;
use crate::changing::releases;
use crate::output::table::paint;
use crate::output::terminal;

/// So many marks fit into a release. Further notes are printed each time.
const MARKS_MAX: usize = 49;

struct Marks {
    of_last_release: BTreeSet<String>,
    own: BTreeSet<String>,
}

fn marks() -> MutexGuard<'static, Marks> {
    static MARKS: Mutex<Marks> = Mutex::new(Marks { of_last_release: BTreeSet::new(), own: BTreeSet::new() });
    MARKS.lock()
}

/// Learns which notes the last release of a project had.
pub(crate) async fn recall(master: &MasterClient, options: &Options) {
    let Ok(name) = compose::project_name(options) else { return };
    let known = releases::known(master, &compose::translate::group_id(&name)).await;
    marks().of_last_release = known.notices.split_whitespace().map(str::to_owned).collect();
}

pub fn note(text: &str) {
    if is_new(text) {
        terminal::print_error(&format!("note: {text}"));
    }
}

/// Prints a warning about the project's files.
pub fn warn(text: &str) {
    if is_new(text) {
        terminal::print_error(&format!("{}: {text}", paint(YELLOW, "warning")));
    }
}

fn is_new(text: &str) -> bool {
    let mark = mark_of(text);
    let mut marks = marks();
    marks.own.insert(mark.clone()) && !marks.of_last_release.contains(&mark)
}

/// Records with the release that the checkout has an optional input. Its mark sorts before those of notes, so it is not left out.
pub(crate) fn record_input(input: &str) {
    marks().own.insert(input_mark(input));
}

/// Whether the release with these marks had an optional input.
pub(crate) fn had_input(marks: &str, input: &str) -> bool {
    marks.split_whitespace().any(|mark| mark == input_mark(input))
}

/// Records with the release the commit from which its oldest image was built. Its mark sorts first, too.
pub(crate) fn record_built_commit(commit: &str) {
    marks().own.insert(format!("-{commit:.12}"));
}

/// Returns that commit of the release with these marks.
pub(crate) fn built_commit(marks: &str) -> Option<&str> {
    marks.split_whitespace().find_map(|mark| mark.strip_prefix('-'))
}

fn input_mark(input: &str) -> String {
    format!(".{:07x}", crc32fast::hash(input.as_bytes()) >> 4)
}

/// A note stays the same when its line moves in the file.
fn mark_of(text: &str) -> String {
    let (place, rest) = text.split_once(' ').unwrap_or_default();
    let file = place.rsplit('/').next().unwrap_or_default().replace(|c: char| c.is_ascii_digit(), "");
    format!("{:08x}", crc32fast::hash(format!("{file} {rest}").as_bytes()))
}

/// Returns the parameter with the marks of this release, from a leading `&` on.
pub fn parameter() -> String {
    format!("&notices={}", Vec::from_iter(marks().own.iter().take(MARKS_MAX).cloned()).join("+"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_the_same_in_another_line_or_checkout_but_not_for_another_service() {
        let mark = mark_of("/a/compose.yaml:3:5: services.web: it is ignored");
        assert_eq!(mark, mark_of("/b/compose.yaml:14:5: services.web: it is ignored"));
        assert_ne!(mark, mark_of("/a/compose.yaml:3:5: services.db: it is ignored"));
    }
}
