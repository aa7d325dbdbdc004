//! Tests that the links in all documents of the repository lead to files and headings that exist.

use std::fs;
use std::path::{Path, PathBuf};

use gantry_site::markdown::{headings_of, repository_path};
use pulldown_cmark::{Event, Options, Parser, Tag};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Adds the paths of all files with one of the endings in a folder, from the root of the repository.
fn add_files(folder: &str, endings: &[&str], found: &mut Vec<String>) {
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
        if name.starts_with('.') || path == "target" {
            continue;
        }
        if entry.path().is_dir() {
            add_files(&path, endings, found);
        } else if endings.iter().any(|ending| name.ends_with(ending)) {
            found.push(path);
        }
    }
}

/// Returns what is wrong with a link in the document `from`.
fn fault(from: &str, link: &str) -> Option<String> {
    if link.contains("://") {
        return None;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let file = if file.is_empty() { from.to_owned() } else { repository_path(from, file) };
    if !root().join(&file).exists() {
        return Some(format!("{from}: {link}: there is no {file}"));
    }
    let has_anchor = || {
        let text = fs::read_to_string(root().join(&file)).unwrap_or_default();
        headings_of(&text).iter().any(|heading| heading.id == anchor)
    };
    (!anchor.is_empty() && !has_anchor()).then(|| format!("{from}: {link}: {file} has no such heading"))
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let (mut documents, mut faults, mut count) = (Vec::new(), Vec::new(), 0);
    add_files("", &[".md"], &mut documents);
    for document in &documents {
        let text = fs::read_to_string(root().join(document)).unwrap();
        for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
            if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event {
                faults.extend(fault(document, &dest_url));
                count += 1;
            }
        }
    }
    assert!(count > 100, "only {count} links were found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// A redirect needs a browser, and a message may be read in a terminal, so these links must not depend on one.
#[test]
fn addresses_in_messages_and_the_web_ui_lead_to_pages_and_headings_that_exist() {
    let (mut sources, mut faults, mut count) = (Vec::new(), Vec::new(), 0);
    for folder in
        ["agent/src", "cli/commands", "cli/compose", "cli/src", "libs", "scheduler/diagnosis", "scheduler/ui"]
    {
        add_files(folder, &[".rs", ".js"], &mut sources);
    }
    for source in &sources {
        let text = fs::read_to_string(root().join(source)).unwrap();
        for (start, prefix) in text.match_indices("/docs/") {
            let is_of_address = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '#');
            let address: String =
                text[start + prefix.len()..].chars().take_while(|c| is_of_address(*c)).collect();
            let (page, anchor) = address.split_once('#').unwrap_or((&address, ""));
            if text[..start].ends_with([' ', '"', '`']) && !["", "search"].contains(&page) {
                faults.extend(
                    fault("", &format!("docs/{page}.md#{anchor}")).map(|fault| format!("{source}{fault}")),
                );
                count += 1;
            }
        }
    }
    assert!(count > 20, "only {count} addresses were found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
