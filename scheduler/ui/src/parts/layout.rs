//! The frame of every page: title, navigation, search, the name of the client's access token, and how old the state is.

use base::ids::TaskId;
use maud::{DOCTYPE, Markup, html};
use spec::primitives::cluster_label::ClusterLabel;

use super::assets::asset_url;
use super::elements::{age, empty};
use super::heading::Masthead;
use crate::context::{PageContext, StateFreshness};
use crate::route::PageRoute;

/// A page of the navigation: its address, its name, and the path of its icon in a square of 16.
type NavigationLink = (&'static str, &'static str, &'static str);

/// The navigation, with the headings of its parts.
#[rustfmt::skip]
const NAVIGATION: [(&str, &[NavigationLink]); 4] = [
    ("", &[
        ("/ui", "Overview", "M1 8h3l2.5-5 3 10L12 8h3"),
        ("/ui/apps", "Apps", "M2 5l6-3 6 3v6l-6 3-6-3zl6 3 6-3M8 8v6"),
        ("/ui/jobs", "Jobs", "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M8 5v3l2 2"),
        ("/ui/queue", "Queue", "M2 4h12M2 8h9M2 12h5"),
        ("/ui/events", "Events", "M9 2L3 9h5l-1 5 6-7H8z"),
    ]),
    ("Resources", &[
        ("/ui/routes", "Routes", "M2 8h4l3-4h5M6 8l3 4h5M12 2l2 2-2 2M12 10l2 2-2 2"),
        ("/ui/volumes", "Volumes", "M3 4a5 2 0 1 0 10 0A5 2 0 1 0 3 4v8a5 2 0 0 0 10 0V4M3 8a5 2 0 0 0 10 0"),
        ("/ui/backups", "Backups", "M2 3h12v3H2zM3 6v7h10V6M6 9h4"),
        ("/ui/secrets", "Secrets", "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2"),
        ("/ui/quotas", "Quotas", "M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M8 2v6h6"),
        ("/ui/accounting", "Usage", "M2 14h12M4 11V7M8 11V2M12 11V5"),
    ]),
    ("Cluster", &[
        ("/ui/agents", "Machines", "M2 2h12v5H2zM2 9h12v5H2z"),
        ("/ui/alerts", "Alerts", "M2 12h12l-2-3V6a4 4 0 0 0-8 0v3zM7 14h2"),
        ("/ui/tokens", "Tokens", "M2 11a3 3 0 1 0 6 0 3 3 0 1 0-6 0M7 9l6-7M11 5l2 2"),
    ]),
    ("Help", &[("/docs", "Docs", "M8 4L2 3v9l6 1 6-1V3zv9")]),
];

/// Returns the page of the navigation that a page belongs to.
fn section(route: &PageRoute) -> PageRoute {
    match route {
        PageRoute::Task(id) if id.parse::<TaskId>().is_ok_and(|id| id.run().is_some()) => PageRoute::Jobs,
        PageRoute::App(_)
        | PageRoute::Project(_)
        | PageRoute::Timeline(_)
        | PageRoute::Logs(_)
        | PageRoute::LogSearch
        | PageRoute::Task(_)
        | PageRoute::EditApp(_) => PageRoute::Apps,
        PageRoute::Job(_) | PageRoute::EditJob(_) => PageRoute::Jobs,
        PageRoute::Requests => PageRoute::Routes,
        PageRoute::Agent(_)
        | PageRoute::Machines
        | PageRoute::Masters
        | PageRoute::Map
        | PageRoute::Network => PageRoute::Agents,
        other => other.clone(),
    }
}

/// Returns what all pages have in their `head`.
pub(crate) fn head(title: &str, label: Option<&ClusterLabel>) -> Markup {
    html! {
        meta charset="utf-8";
        meta name="viewport" content="width=device-width, initial-scale=1";
        meta name="color-scheme" content="light dark";
        title { (title) " - " (label.map_or("Gantry", |label| label.text.as_str())) }
        link rel="icon" href=(asset_url("icon.svg"));
        link rel="stylesheet" href=(asset_url("ui.css"));
    }
}

/// Returns the names of the product and of the cluster.
pub(crate) fn identity(label: Option<&ClusterLabel>) -> Markup {
    html! {
        div.identity {
            a.brand href="/ui" { img src=(asset_url("icon.svg")) alt="" width="20" height="20"; "Gantry" }
            @if let Some(label) = label { span.cluster.{ "label-" (label.colour) } { (label.text) } }
        }
    }
}

fn navigation(route: &PageRoute) -> Markup {
    let section = section(route);
    let is_shown = |url: &str| url.strip_prefix("/ui").is_some_and(|path| PageRoute::parse(path) == section);
    html! {
        nav aria-label="Main" {
            @for (heading, links) in NAVIGATION {
                @if !heading.is_empty() { span { (heading) } }
                @for (url, name, icon) in links {
                    a href=(url) aria-current=[is_shown(url).then_some("page")] {
                        svg viewBox="0 0 16 16" aria-hidden="true" { path d=(icon) {} } (name)
                    }
                }
            }
        }
    }
}

/// Returns a whole page.
pub(crate) fn frame(context: &PageContext<'_>, route: &PageRoute, page: &Page) -> String {
    let mut masters: Vec<_> = context.state.masters.values().collect();
    masters.sort_by(|one, other| one.info.name.cmp(&other.info.name));
    let search = context.query.get("q").filter(|_| *route == PageRoute::Apps).unwrap_or_default();
    let whole = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                (head(&page.title, context.options.label))
                script src=(asset_url("ui.js")) defer {}
                @for file in &page.files {
                    @if file.ends_with(".css") { link rel="stylesheet" href=(asset_url(file)); }
                    @else { script src=(asset_url(file)) defer {} }
                }
            }
            body {
                a.skip href="#main" { "Skip to content" }
                header {
                    (identity(context.options.label))
                    form role="search" action="/ui/apps" {
                        input type="search" name="q" value=(search) placeholder="Search"
                            aria-label="Find an app or a task";
                    }
                    (navigation(route))
                    @if let Some(name) = context.principal.token() {
                        form.session method="post" action="/ui/sign-out" {
                            span.caller { (name) } button { "Sign out" }
                        }
                    }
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
                    // The script asks for the changes after this index.
                    span #index hidden { (context.state.index) }
                    "Masters: "
                    // The scheme is that of this page.
                    @for master in masters {
                        a href={ "//" (master.info.http) "/ui" } { (context.master_host(&master.info.name)) } " "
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
        StateFreshness::Behind(1) => "It is 1 log entry behind.".to_owned(),
        StateFreshness::Behind(entries) => format!("It is {entries} log entries behind."),
        StateFreshness::Unknown => {
            "The leader was not queried or did not respond, so usage and pending reasons are unavailable."
                .to_owned()
        }

        StateFreshness::Leaderless => "No leader is known, so the cluster is read-only.".to_owned(),
    };
    html! {
        p.notice.warning data-key="source" {
            "Master " (context.master_host(context.options.name)) " last saw a change "
            (age(context.state.now, context.now)) " ago. " (reason)
        }
    }
}

/// Says how old the state is. The script of the pages keeps the time current.
fn copy_freshness(context: &PageContext<'_>) -> Markup {
    let at = if context.freshness == StateFreshness::Current { context.now } else { context.state.now };
    html! {
        p.quiet data-key="age" {
            "Updated " (age(at, context.now)) " ago by master " (context.master_host(context.options.name)) "."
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
    /// The files that it loads after those of all pages.
    files: Vec<&'static str>,
    /// Whether what the address names exists.
    pub is_found: bool,
}

impl Page {
    pub(crate) fn new(title: impl Into<String>, topics: impl Into<String>, content: Markup) -> Self {
        Self { title: title.into(), topics: topics.into(), content, files: Vec::new(), is_found: true }
    }

    /// Adds files that the page loads.
    pub(crate) fn loading(mut self, files: &[&'static str]) -> Self {
        self.files.extend(files);
        self
    }

    /// Creates the page for what the client may not see.
    pub(crate) fn refused(title: &str, reason: &str) -> Self {
        let content = html! {
            (Masthead::named(title))
            section data-key="refused" { (empty("Permission denied", html! { "Reason: " (reason) "." })) }
        };
        Self::new(title, "", content)
    }

    /// Creates the page for an address that names nothing.
    pub(crate) fn missing(what: &str) -> Self {
        let content = html! {
            (Masthead::named("Not found"))
            section data-key="missing" {
                p { (what) " does not exist. It may have been removed, or the address is wrong." }
                p { a href="/ui/apps" { "All apps" } " " a href="/ui/jobs" { "All jobs" } " " a href="/ui" { "Overview" } }
            }
        };
        Self { is_found: false, ..Self::new("Not found", "app: job: agent:", content) }
    }
}
