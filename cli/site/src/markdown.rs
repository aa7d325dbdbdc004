//! Turns the Markdown of a page into HTML. Headings get the ids that GitHub gives them, links lead to the pages of the site, and
//! HTML within the text is left out.

use std::collections::BTreeMap;
use std::ops::Range;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd, html};

/// A page as HTML.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenderedPage {
    /// The text of the first heading.
    pub title: String,
    /// All headings, in order.
    pub headings: Vec<PageHeading>,
    /// The page without a frame around it.
    pub html: String,
}

/// A heading of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageHeading {
    /// Its level, from 1.
    pub level: usize,
    /// Its text.
    pub text: String,
    /// What a link to it has after `#`.
    pub id: String,
    /// Its place in the Markdown text, in bytes.
    pub place: Range<usize>,
}

/// Parses a Markdown text. Each part comes with its place in the text.
fn parse(text: &str) -> Vec<(Event<'_>, Range<usize>)> {
    Parser::new_ext(text, Options::ENABLE_TABLES).into_offset_iter().collect()
}

/// Renders the Markdown file `name`, a path below `docs/`.
pub fn render(text: &str, name: &str) -> RenderedPage {
    let events = parse(text);
    let headings = headings(&events);
    let (mut ids, mut is_link) = (headings.iter().map(|heading| heading.id.clone()), false);
    let shown = events.into_iter().filter_map(|(event, _)| match event {
        Event::Html(_) | Event::InlineHtml(_) => None,
        Event::Start(Tag::Heading { level, classes, attrs, .. }) => {
            Some(Event::Start(Tag::Heading { level, id: ids.next().map(Into::into), classes, attrs }))
        }
        Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
            let target = target_of(name, &dest_url);
            is_link = target.is_some();
            Some(Event::Start(Tag::Link { link_type, dest_url: target?.into(), title, id }))
        }
        Event::End(TagEnd::Link) => is_link.then_some(event),
        Event::Start(Tag::Image { link_type, dest_url, title, id }) => {
            let dest_url = target_of(name, &dest_url).map_or(dest_url, Into::into);
            Some(Event::Start(Tag::Image { link_type, dest_url, title, id }))
        }
        other => Some(other),
    });
    let mut page = String::new();
    html::push_html(&mut page, shown);
    RenderedPage { title: title_of(text), html: page, headings }
}

/// Returns the text of a page's first heading.
pub(crate) fn title_of(text: &str) -> String {
    text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or_default().to_owned()
}

/// Returns the headings of a Markdown text with their ids.
pub fn headings_of(text: &str) -> Vec<PageHeading> {
    headings(&parse(text))
}

/// Returns the words of a Markdown text without its marks.
pub(crate) fn plain_text(text: &str) -> String {
    let mut plain = String::new();
    for (event, _) in parse(text) {
        match event {
            Event::Text(part) | Event::Code(part) => plain.push_str(&part),
            Event::End(TagEnd::Link | TagEnd::Emphasis | TagEnd::Strong) => {}
            Event::End(TagEnd::TableCell) => plain.push_str(", "),
            Event::End(_) | Event::SoftBreak | Event::HardBreak => plain.push(' '),
            _ => {}
        }
    }
    plain
}

fn headings(events: &[(Event<'_>, Range<usize>)]) -> Vec<PageHeading> {
    let (mut found, mut used, mut current) = (Vec::new(), BTreeMap::<String, usize>::new(), None::<String>);
    for (event, place) in events {
        match (event, &mut current) {
            (Event::Start(Tag::Heading { .. }), _) => current = Some(String::new()),
            (Event::Text(part) | Event::Code(part), Some(text)) => text.push_str(part),
            (Event::End(TagEnd::Heading(level)), Some(text)) => {
                let text = std::mem::take(text);
                let id = id_of(&text);
                let count = used.entry(id.clone()).or_default();
                let id = if *count == 0 { id } else { format!("{id}-{count}") };
                *count += 1;
                found.push(PageHeading { level: *level as usize, text, id, place: place.clone() });
                current = None;
            }
            _ => {}
        }
    }
    found
}

/// Returns the id that GitHub gives a heading: lower case, hyphens for spaces, and no other marks.
fn id_of(text: &str) -> String {
    let kept = text.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).flat_map(char::to_lowercase).collect()
}

/// Returns the address of a file of the site.
pub(crate) fn url_of(name: &str) -> String {
    match name.strip_suffix(".md") {
        Some("README") => "/docs".to_owned(),
        Some(page) => format!("/docs/{page}"),
        None => format!("/docs/{name}"),
    }
}

/// Returns the address that a link in the file `name` leads to. `None` for files of the repository that are no part of the site.
pub fn target_of(name: &str, link: &str) -> Option<String> {
    if link.starts_with('#') || link.contains("://") {
        return Some(link.to_owned());
    }
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let url = match repository_path(&path_in_repository(name), file).as_str() {
        "CHANGELOG.md" => url_of("changelog.md"),
        path if path.starts_with("contrib/") && super::file(path).is_some() => url_of(path),
        path => url_of(path.strip_prefix("docs/")?),
    };
    Some(match anchor {
        Some(anchor) => format!("{url}#{anchor}"),
        None => url,
    })
}

/// Returns where the repository has a page of the site.
pub fn path_in_repository(name: &str) -> String {
    if name == "changelog.md" { "CHANGELOG.md".to_owned() } else { format!("docs/{name}") }
}

/// Returns the path of the file to which a relative link in the file `from` leads. Both paths begin at the root of the
/// repository.
pub fn repository_path(from: &str, link: &str) -> String {
    let mut folders: Vec<&str> = from.split('/').collect();
    folders.pop();
    for step in link.split('/') {
        match step {
            "" | "." => {}
            ".." => drop(folders.pop()),
            step => folders.push(step),
        }
    }
    folders.join("/")
}

/// Escapes a text for HTML, also within quotes.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_have_the_ids_of_github() {
        let text = "# A `b`, c\n\n## What is *new*?\n\n## What is new\n\n## snake_case and-dash: 1.0";
        let ids: Vec<_> = headings_of(text).into_iter().map(|heading| (heading.level, heading.id)).collect();
        let expected =
            [(1, "a-b-c"), (2, "what-is-new"), (2, "what-is-new-1"), (2, "snake_case-and-dash-10")];
        assert_eq!(ids, expected.map(|(level, id)| (level, id.to_owned())));
    }

    #[test]
    fn links_lead_to_pages_of_the_site() {
        for (name, link, target) in [
            ("apps.md", "jobs.md#jobs", Some("/docs/jobs#jobs")),
            ("apps.md", "#jobs", Some("#jobs")),
            ("apps.md", "README.md", Some("/docs")),
            ("apps.md", "images/a.svg", Some("/docs/images/a.svg")),
            ("apps.md", "../CHANGELOG.md", Some("/docs/changelog")),
            ("changelog.md", "docs/apps.md", Some("/docs/apps")),
            ("folder/page.md", "../apps.md", Some("/docs/apps")),
            ("apps.md", "https://example.com/a", Some("https://example.com/a")),
            ("monitoring.md", "../contrib/grafana/gantry.json", Some("/docs/contrib/grafana/gantry.json")),
            ("apps.md", "../contrib/grafana", None),
        ] {
            assert_eq!(target_of(name, link).as_deref(), target, "{link} in {name}");
        }
    }

    #[test]
    fn a_page_has_no_html_of_its_own_and_no_links_into_the_repository() {
        let text = "# Title\n\n<!-- a reason -->\n```sh\necho <a>\n```\n\n[here](apps.md) <b>and</b> [there](../src)";
        let page = render(text, "README.md");
        assert_eq!(page.title, "Title");
        for part in [
            "<h1 id=\"title\">Title</h1>",
            "<code class=\"language-sh\">echo &lt;a&gt;\n</code>",
            "<p><a href=\"/docs/apps\">here</a> and there</p>",
        ] {
            assert!(page.html.contains(part), "{part} in {}", page.html);
        }
        assert!(!page.html.contains("reason"), "{}", page.html);
    }
}
