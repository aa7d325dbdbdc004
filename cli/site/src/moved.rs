//! Addresses that earlier releases served, and where their content is now. Browsers don't send the part after `#`, so a master
//! cannot redirect a section: it serves a list of links, and `site.js` follows the right one.

use super::markdown::{RenderedPage, escape, target_of};

/// Each line has an old address below `/docs`, and a link from the index to the new place. A page that is gone comes before its
/// sections. A section needs no line if its page leads to one that has a section of the same name, or to the section that has it now.
const MOVED: &str = include_str!("moved.txt");

fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    MOVED.lines().filter_map(|line| line.split_once(' '))
}

/// Returns the links for a page and for its sections, as items of a list.
fn items(path: &str) -> String {
    let item = |(old, new): (&str, &str)| {
        let (_, section) = old.split_once('#').or(Some((old, ""))).filter(|(page, _)| *page == path)?;
        let url = escape(&target_of("README.md", new)?);
        Some(format!("<li><a data-section=\"{section}\" href=\"{url}\">{url}</a></li>\n"))
    };
    lines().filter_map(item).collect()
}

/// Returns the page that stands at the address of one that is gone, or at that of its Markdown source.
pub(crate) fn page(path: &str) -> Option<RenderedPage> {
    let path = path.strip_suffix(".md").unwrap_or(path);
    let title = "This page has moved";
    lines().any(|(old, _)| old == path).then(|| RenderedPage {
        title: title.to_owned(),
        headings: Vec::new(),
        html: format!("<h1>{title}</h1>\n<ul id=\"moved\">\n{}</ul>\n", items(path)),
    })
}

/// Returns a hidden list of the sections that a page has lost, or nothing if it has lost none.
pub(crate) fn sections(path: &str) -> String {
    let items = items(path);
    if items.is_empty() { items } else { format!("<ul id=\"moved\" hidden>\n{items}</ul>\n") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::markdown::headings_of;
    use crate::{find, source};

    fn has_place(link: &str) -> bool {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let text = source(if file == "../CHANGELOG.md" { "changelog.md" } else { file });
        text.is_some_and(|text| {
            anchor.is_empty() || headings_of(text).iter().any(|heading| heading.id == anchor)
        })
    }

    #[test]
    fn each_old_address_links_to_a_section_that_exists() {
        assert_eq!(lines().count(), MOVED.lines().count());
        for (old, new) in lines() {
            assert!(has_place(new), "{old}: there is no {new}");
            let (path, section) = old.split_once('#').unwrap_or((old, ""));
            assert!(!has_place(&format!("{path}.md#{section}")), "{old} still exists");
            let html = String::from_utf8(find(path, "").unwrap().body.into_owned()).unwrap();
            let link =
                format!("data-section=\"{section}\" href=\"{}\"", target_of("README.md", new).unwrap());
            assert!(html.contains(&link), "{old}: {html}");
        }
    }

    /// Each line of the file has a page and its sections. The steps are those of `site.js`.
    #[test]
    fn each_address_of_0_6_leads_to_a_section_that_exists() {
        let moved = |address: &str| lines().find(|(old, _)| *old == address).map(|(_, new)| new.to_owned());
        for line in include_str!("../tests/addresses-0.6.0.txt").lines() {
            let (page, sections) = line.split_once(' ').unwrap_or((line, ""));
            let new_page = moved(page).unwrap_or(format!("{page}.md"));
            assert!(has_place(&new_page), "{page}");
            for section in sections.split_whitespace() {
                let link =
                    moved(&format!("{page}#{section}")).unwrap_or_else(|| match new_page.contains('#') {
                        true => new_page.clone(),
                        false => format!("{new_page}#{section}"),
                    });
                assert!(has_place(&link), "{page}#{section} leads to {link}");
            }
        }
    }

    #[test]
    fn a_page_that_has_lost_sections_stays_and_lists_them_hidden() {
        let html = String::from_utf8(find("backup", "").unwrap().body.into_owned()).unwrap();
        assert!(html.contains("<h1 id=\"backups\">") && html.contains("<ul id=\"moved\" hidden>"), "{html}");
        assert!(!html.contains("data-section=\"\""), "{html}");
        assert_eq!(sections("jobs"), "");
    }
}
