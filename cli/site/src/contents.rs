//! The list of all pages, in the order of `docs/README.md`: its headings are the sections, and each item of its lists begins with
//! the link to a page.

use super::markdown::{escape, target_of, title_of, url_of};
use super::{pages, source};

const INDEX: &str = "README.md";
/// Pages about Gantry's code. They keep their addresses, but are neither listed nor searched.
const FOR_CONTRIBUTORS: [&str; 3] = ["architecture.md", "design.md", "testing.md"];

/// A link to a page: its text and its address.
type PageLink = (String, String);

/// Returns the sections with their links. Pages without a line in the index come last.
fn sections() -> Vec<(String, Vec<PageLink>)> {
    let mut sections: Vec<(String, Vec<PageLink>)> = Vec::new();
    for line in source(INDEX).unwrap_or_default().lines() {
        if let Some(title) = line.strip_prefix("## ") {
            sections.push((title.to_owned(), Vec::new()));
        } else if let Some((_, links)) = sections.last_mut() {
            links.extend(first_link(line));
        }
    }
    let is_listed = |url: &String| sections.iter().any(|(_, links)| links.iter().any(|(_, to)| to == url));
    let others = pages().filter(|(name, _)| *name != INDEX && !FOR_CONTRIBUTORS.contains(name));
    let others = others.map(|(name, text)| (title_of(text), url_of(name)));
    let others: Vec<_> = others.filter(|(_, url)| !is_listed(url)).collect();
    if !others.is_empty() {
        sections.push(("More".to_owned(), others));
    }
    sections
}

/// Returns the addresses of the manual's pages but the index, in order.
pub(crate) fn page_urls() -> Vec<String> {
    sections().into_iter().flat_map(|(_, links)| links).map(|(_, url)| url).collect()
}

/// Returns the link with which an item of a list begins.
fn first_link(line: &str) -> Option<PageLink> {
    let (text, rest) = line.strip_prefix("- [")?.split_once("](")?;
    Some((text.to_owned(), target_of(INDEX, rest.split_once(')')?.0)?))
}

/// Returns the list as HTML. The page of the file `current` is marked.
pub(crate) fn html(current: &str) -> String {
    let current = url_of(current);
    let mut html = String::new();
    for (title, links) in sections() {
        html.push_str(&format!("<h2>{}</h2>\n<ul>\n", escape(&title)));
        for (text, url) in links {
            let mark = if url == current { " aria-current=\"page\"" } else { "" };
            html.push_str(&format!("<li><a href=\"{url}\"{mark}>{}</a></li>\n", escape(&text)));
        }
        html.push_str("</ul>\n");
    }
    html
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_page_of_the_manual_is_listed_once() {
        let links: Vec<PageLink> = sections().into_iter().flat_map(|(_, links)| links).collect();
        for (name, _) in pages().filter(|(name, _)| *name != INDEX) {
            let count = links.iter().filter(|(_, url)| *url == url_of(name)).count();
            assert_eq!(count, usize::from(!FOR_CONTRIBUTORS.contains(&name)), "{name} in `docs/README.md`");
        }
    }
}
