//! Tests that the links in all documents of the repository lead to files and headings that exist.

use std::fs;
use std::path::{Path, PathBuf};

use gantry_site::markdown::{headings_of, repository_path};
use pulldown_cmark::{Event, Options, Parser, Tag};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Adds the paths of all Markdown files in a folder, from the root of the repository.
fn add_documents(folder: &str, found: &mut Vec<String>) {
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
        if name.starts_with('.') || path == "target" {
            continue;
        }
        if entry.path().is_dir() {
            add_documents(&path, found);
        } else if name.ends_with(".md") {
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
    add_documents("", &mut documents);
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
