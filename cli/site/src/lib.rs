//! The documentation as a web site: [`find`] returns the file at a path below `/docs`. Pages are the Markdown files of `docs/`;
//! their order comes from `docs/README.md`, and those that it does not name come last. The page `search` finds their sections by
//! words. The files of `contrib/` are there for operators who have only the program. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod contents;
pub mod markdown;
mod search;

use std::borrow::Cow;

use markdown::{RenderedPage, escape};

/// A file of the site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteFile {
    /// The value of the header `Content-Type`.
    pub content_type: &'static str,
    /// The file.
    pub body: Cow<'static, [u8]>,
}

/// The files by their names below `/docs`, in order.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

const HTML: &str = "text/html; charset=utf-8";
/// The web UI's files. Masters serve them under any version, and let browsers cache only the one with their fingerprint.
const UI_ASSETS: &str = "/ui/assets/current";

/// Returns the file at a path below `/docs`. `apps` is the page of `docs/apps.md`, and `apps.md` its source. `query` is the text
/// that the page `search` searches for.
pub fn find(path: &str, query: &str) -> Option<SiteFile> {
    let name = match path {
        "search" => {
            let query: String = query.chars().take(search::QUERY_CHARS_MAX).collect();
            let page = frame("", &query, &search::results(&query));
            return Some(SiteFile { content_type: HTML, body: page.into_bytes().into() });
        }
        "" => "README.md".to_owned(),
        page => format!("{page}.md"),
    };
    if let Some(text) = source(&name) {
        let page = markdown::render(text, &name);
        return Some(SiteFile { content_type: HTML, body: frame(&name, "", &page).into_bytes().into() });
    }
    let (content_type, body) = match path {
        "site.css" => ("text/css; charset=utf-8", include_bytes!("site.css").as_slice()),
        "site.js" => ("text/javascript; charset=utf-8", include_bytes!("site.js").as_slice()),
        "api.js" => ("text/javascript; charset=utf-8", include_bytes!("api.js").as_slice()),
        _ => (content_type(path)?, file(path)?),
    };
    Some(SiteFile { content_type, body: body.into() })
}

/// Returns the names and texts of all pages.
pub fn pages() -> impl Iterator<Item = (&'static str, &'static str)> {
    FILES.iter().filter_map(|(name, _)| Some((*name, source(name)?)))
}

fn file(name: &str) -> Option<&'static [u8]> {
    let position = FILES.binary_search_by(|(known, _)| (*known).cmp(name)).ok()?;
    FILES.get(position).map(|(_, body)| *body)
}

/// Returns the text of a Markdown file.
fn source(name: &str) -> Option<&'static str> {
    file(name).filter(|_| name.ends_with(".md")).and_then(|text| std::str::from_utf8(text).ok())
}

fn content_type(name: &str) -> Option<&'static str> {
    Some(match name.rsplit_once('.')?.1 {
        // Browsers save files of the types `text/markdown` and `application/yaml` instead of showing them.
        "md" | "yml" => "text/plain; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        _ => return None,
    })
}

/// Returns a page with what all pages have around their text. `name` is its file, and empty if it has none, like the results of
/// a search for `query`.
fn frame(name: &str, query: &str, page: &RenderedPage) -> String {
    let sections: String = page
        .headings
        .iter()
        .filter(|heading| heading.level == 2)
        .map(|heading| format!("<li><a href=\"#{}\">{}</a></li>\n", heading.id, escape(&heading.text)))
        .collect();
    let about_page = if name.is_empty() {
        String::new()
    } else {
        format!(
            "<nav id=\"sections\" aria-label=\"On this page\">\n<h2>On this page</h2>\n<ul>\n{sections}</ul>\n\
             <p><a href=\"/docs/{name}\">This page as Markdown</a></p>\n</nav>\n"
        )
    };
    let script = if name == "api.md" { "<script src=\"/docs/api.js\" defer></script>\n" } else { "" };
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n<title>{title} - Gantry</title>\n\
         <link rel=\"icon\" href=\"{UI_ASSETS}/icon.svg\">\n<link rel=\"stylesheet\" href=\"{UI_ASSETS}/ui.css\">\n\
         <link rel=\"stylesheet\" href=\"/docs/site.css\">\n\
         <script src=\"/docs/site.js\" defer></script>\n{script}</head>\n<body>\n\
         <a class=\"skip\" href=\"#text\">Skip to the content</a>\n\
         <header><div class=\"identity\"><a class=\"brand\" href=\"/ui\">\
         <img src=\"{UI_ASSETS}/icon.svg\" alt=\"\" width=\"20\" height=\"20\">Gantry</a>\
         <span class=\"cluster label-grey\">{version}</span></div>\n\
         <form role=\"search\" action=\"/docs/search\"><input type=\"search\" name=\"q\" value=\"{query}\" \
         maxlength=\"{length}\" required placeholder=\"Search the docs\" aria-label=\"Search the documentation\"></form>\n\
         <nav id=\"contents\" aria-label=\"Contents\">\n<a href=\"/ui\">Back to the cluster</a>\n\
         <a href=\"/docs\">Contents</a>\n{contents}</nav></header>\n\
         <main id=\"text\">\n{html}</main>\n{about_page}</body>\n</html>\n",
        title = escape(&page.title),
        version = env!("CARGO_PKG_VERSION"),
        query = escape(query),
        length = search::QUERY_CHARS_MAX,
        html = page.html,
        contents = contents::html(name),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn html(path: &str) -> String {
        let file = find(path, "").unwrap_or_else(|| panic!("there is no {path}"));
        assert_eq!(file.content_type, HTML, "{path}");
        String::from_utf8(file.body.into_owned()).unwrap()
    }

    #[test]
    fn pages_have_a_title_the_contents_and_links_within_the_site() {
        let page = html("backup");
        assert!(page.contains("<title>Backups"), "{page}");
        assert!(page.contains("<a href=\"/docs/backup\" aria-current=\"page\">"), "{page}");
        assert!(page.contains("<h2 id=\"get-data-back\">"), "{page}");
        assert!(page.contains("href=\"/docs/changelog\""), "{page}");
        assert!(!page.contains("<script src=\"/docs/api.js\""), "{page}");
        assert!(html("").contains("<h1"));
        assert!(html("api").contains("<script src=\"/docs/api.js\" defer>"));
    }

    #[test]
    fn each_page_has_a_search_field_that_keeps_what_was_searched_for() {
        assert!(html("apps").contains("<form role=\"search\" action=\"/docs/search\">"));
        let found =
            |query: &str| String::from_utf8(find("search", query).unwrap().body.into_owned()).unwrap();
        let page = found("\"><b>backup");
        assert!(page.contains("value=\"&quot;>&lt;b>backup\""), "{page}");
        assert!(page.contains("<a href=\"/docs/backup#create-a-backup\">"), "{page}");
        assert!(!page.contains("<b>") && !page.contains("This page as Markdown"), "{page}");
        assert!(found(&"word ".repeat(10_000)).len() < 50_000);
    }

    #[test]
    fn files_have_the_type_that_their_name_says() {
        for (path, content_type) in [
            ("apps.md", "text/plain; charset=utf-8"),
            ("site.css", "text/css; charset=utf-8"),
            ("site.js", "text/javascript; charset=utf-8"),
            ("images/architecture.svg", "image/svg+xml"),
            ("contrib/prometheus/gantry.rules.yml", "text/plain; charset=utf-8"),
            ("contrib/grafana/gantry.json", "application/json"),
        ] {
            assert_eq!(find(path, "").map(|file| file.content_type), Some(content_type), "{path}");
        }
        for path in ["nowhere", "apps.md.md", "../Cargo.toml", "images", "images/architecture"] {
            assert_eq!(find(path, ""), None, "{path}");
        }
    }
}
