//! The frame of every page: title, navigation, search, the name of the client's access token, and how old the state is.

use std::sync::LazyLock;

use maud::{DOCTYPE, Markup, html};
use spec::ids::TaskId;

use super::elements::age;
use crate::context::{PageContext, StateFreshness};
use crate::route::PageRoute;

/// The files that pages load, with their content types. They are a part of the program.
const ASSETS: [(&str, &str, &str); 6] = [
    ("ui.css", "text/css; charset=utf-8", include_str!("../assets/ui.css")),
    ("ui.js", "text/javascript; charset=utf-8", include_str!("../assets/ui.js")),
    ("changes.js", "text/javascript; charset=utf-8", include_str!("../assets/changes.js")),
    ("editor.js", "text/javascript; charset=utf-8", include_str!("../assets/editor.js")),
    ("output.js", "text/javascript; charset=utf-8", include_str!("../assets/output.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// A checksum of the files, which is a part of their addresses: browsers keep them, and load them again after an upgrade.
static FINGERPRINT: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = crc32fast::Hasher::new();
    ASSETS.iter().for_each(|(_, _, text)| hasher.update(text.as_bytes()));
    format!("{:08x}", hasher.finalize())
});

/// The pages of the navigation.
const PAGES: [(&str, &str, PageRoute); 10] = [
    ("/ui", "Overview", PageRoute::Overview),
    ("/ui/apps", "Apps", PageRoute::Apps),
    ("/ui/routes", "Routes", PageRoute::Routes),
    ("/ui/jobs", "Jobs", PageRoute::Jobs),
    ("/ui/queue", "Queue", PageRoute::Queue),
    ("/ui/volumes", "Volumes", PageRoute::Volumes),
    ("/ui/agents", "Agents", PageRoute::Agents),
    ("/ui/map", "Map", PageRoute::Map),
    ("/ui/masters", "Masters", PageRoute::Masters),
    ("/ui/events", "Events", PageRoute::Events),
];

/// Returns the content type and the text of a file that pages load.
pub fn asset(name: &str) -> Option<(&'static str, &'static str)> {
    ASSETS.iter().find(|(known, ..)| *known == name).map(|(_, kind, text)| (*kind, *text))
}

/// Returns the address of a file that pages load.
pub fn asset_url(name: &str) -> String {
    format!("/ui/assets/{}/{name}", *FINGERPRINT)
}

/// Returns the page of the navigation that a page belongs to.
fn section(route: &PageRoute) -> PageRoute {
    match route {
        PageRoute::Task(id) if id.parse::<TaskId>().is_ok_and(|id| id.run().is_some()) => PageRoute::Jobs,
        PageRoute::App(_) | PageRoute::Logs(_) | PageRoute::Task(_) | PageRoute::EditApp(_) => {
            PageRoute::Apps
        }
        PageRoute::Job(_) | PageRoute::EditJob(_) => PageRoute::Jobs,
        PageRoute::Agent(_) => PageRoute::Agents,
        other => other.clone(),
    }
}

/// Returns the script that a page loads after that of all pages, if it has one.
fn further_script(route: &PageRoute) -> Option<&'static str> {
    match route {
        PageRoute::EditApp(_) | PageRoute::EditJob(_) => Some("editor.js"),
        PageRoute::App(_) | PageRoute::Logs(_) | PageRoute::Task(_) | PageRoute::Job(_) => Some("output.js"),
        _ => None,
    }
}

/// Returns a whole page.
pub(crate) fn frame(context: &PageContext<'_>, route: &PageRoute, page: &Page) -> String {
    let section = section(route);
    let label = context.options.label;
    let mut masters: Vec<_> = context.state.masters.values().collect();
    masters.sort_by(|one, other| one.info.name.cmp(&other.info.name));
    let search = context.query.get("q").filter(|_| *route == PageRoute::Apps).unwrap_or_default();
    let whole = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title {
                    (page.title) " - " (label.map_or("Gantry", |label| label.text.as_str()))
                }
                link rel="icon" href=(asset_url("icon.svg"));
                link rel="stylesheet" href=(asset_url("ui.css"));
                script src=(asset_url("ui.js")) defer {}
                @if let Some(script) = further_script(route) { script src=(asset_url(script)) defer {} }
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                header {
                    a.brand href="/ui" { "Gantry" }
                    @if let Some(label) = label {
                        span.cluster.{ "label-" (label.colour) } { (label.text) }
                    }
                    nav aria-label="Main" {
                        @for (url, name, target) in &PAGES {
                            a href=(url) aria-current=[(*target == section).then_some("page")] { (name) }
                        }
                        a href="/docs" { "Docs" }
                    }
                    form role="search" action="/ui/apps" {
                        input type="search" name="q" value=(search) placeholder="Find an app or a task"
                            aria-label="Find an app or a task";
                    }
                    @if let Some(name) = context.principal.token() { span.caller { (name) } }
                }
                noscript { p.notice { "Pages can be read without JavaScript. Changes, logs and charts need it." } }
                div #messages {
                    p #outdated role="status" {}
                    p #notice role="status" tabindex="-1" {}
                }
                main #main tabindex="-1" data-topics=(page.topics) data-now=(context.now.millis()) {
                    (warning(context))
                    (page.content)
                    (copy_freshness(context))
                }
                footer {
                    "Log index " span #index { (context.state.index) } ". Masters: "
                    // The scheme is that of this page.
                    @for master in masters {
                        a href={ "//" (master.info.http) "/ui" } { (master.info.name) } " "
                    }
                }
            }
        }
    };
    whole.into_string()
}

/// Says what is missing on the page, if its state is not surely the latest one.
fn warning(context: &PageContext<'_>) -> Markup {
    let reason = match context.freshness {
        StateFreshness::Current => return html! {},
        StateFreshness::Behind(1) => "It lacks 1 entry of the log.".to_owned(),
        StateFreshness::Behind(entries) => format!("It lacks {entries} entries of the log."),
        StateFreshness::Unknown => {
            "The leader was not asked or did not answer, so it is not known what tasks use and why they wait."
                .to_owned()
        }
        StateFreshness::OlderLeader => {
            "The leader runs an older release, so it is not known here what tasks use and why they wait. Pages show \
             that once the leader is upgraded."
                .to_owned()
        }
        StateFreshness::Leaderless => "No leader is known, so nothing can be changed now.".to_owned(),
    };
    html! {
        p.notice.warning data-key="source" {
            "The latest change that master " (context.options.name) " knows was "
            (age(context.state.now, context.now)) " ago. " (reason)
        }
    }
}

/// Says how old the state is. The script of the pages keeps the time current.
fn copy_freshness(context: &PageContext<'_>) -> Markup {
    let at = if context.freshness == StateFreshness::Current { context.now } else { context.state.now };
    html! {
        p.quiet data-key="age" {
            "This page shows what master " (context.options.name) " knew " (age(at, context.now)) " ago."
        }
    }
}

/// The content of a page.
#[derive(Clone, Debug)]
pub struct Page {
    title: String,
    /// What the page shows, as prefixes of [`Topics`]. The page is asked for again when one of them changes.
    topics: String,
    content: Markup,
    /// Whether what the address names exists.
    pub is_found: bool,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, topics: impl Into<String>, content: Markup) -> Self {
        Self { title: title.into(), topics: topics.into(), content, is_found: true }
    }

    /// Creates the page for an address that names nothing.
    pub(crate) fn missing(what: &str) -> Self {
        let content = html! {
            section data-key="missing" {
                h1 { "Not found" }
                p { (what) " does not exist. It may have been removed, or the address is wrong." }
                p { a href="/ui/apps" { "All apps" } " " a href="/ui/jobs" { "All jobs" } " " a href="/ui" { "Overview" } }
            }
        };
        Self { is_found: false, ..Self::new("Not found", "app: job: agent:", content) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_found_by_name_and_are_small() {
        // Some other pages load these.
        let of_first_page = ASSETS.iter().filter(|(name, ..)| !["editor.js", "output.js"].contains(name));
        let bytes: usize = of_first_page.map(|(_, _, text)| text.len()).sum();
        assert!(bytes < 60_000, "{bytes} bytes: the first page has to stay below 100 kB");
        assert_eq!(asset("ui.css").map(|(kind, _)| kind), Some("text/css; charset=utf-8"));
        assert_eq!(asset("none"), None);
        assert!(asset_url("ui.js").ends_with("/ui.js"));
    }
}
