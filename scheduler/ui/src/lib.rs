//! The pages of the web UI at `/ui`: pure functions of the state, what the leader has measured, and the query. Each is
//! whole HTML, so it can be read without a script and its address can be sent to others. `api::ui` serves them.
//!
//! Filters, orders and pages of lists are parts of the query, so a browser never holds the whole cluster. The script of all
//! pages (`ui.js`) asks for the page again when something on it has changed, and puts the differences into place; a worker
//! (`changes.js`) hears of changes for all tabs. Some pages load another script after it: `output.js` shows logs and the output
//! of commands, and `editor.js` checks and sends documents. Changes are sent to the REST API ([`action`]): the UI can do nothing
//! that another client could not do.
//!
//! `layout` is the frame of each page, `route` its address, `elements` has what pages share, and [`Principal`] says
//! what the client may see and do.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod action;
mod agents;
mod app;
mod apps;
mod charts;
mod editor;
mod elements;
mod events;
mod jobs;
mod layout;
mod log_view;
mod map;
mod masters;
mod overview;
mod queue;
mod route;
mod short_document;
mod task;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::BTreeSet;
use std::sync::Arc;

use maud::{Markup, html};
use planner::control::ControlSettings;
use spec::features::Features;
use spec::ids::{AgentId, TaskId};
use spec::primitives::cluster_label::ClusterLabel;
use spec::time::Timestamp;
use views::json::cluster_status::Exposure;

pub use charts::{TaskLimits, usage_charts};
pub use layout::{asset, asset_url};
pub use log_view::LOG_TASKS_MAX;
pub use route::{PageRoute, UiRoute};
pub use topics::Topics;

use diagnosis::measured::master_status::MasterStatus;
use diagnosis::problems::SilentTasks;
use state::{AppliedEntry, State};
use views::json::measured_agents::MeasuredAgents;
use views::request::principal::Principal;
use views::request::query_params::QueryParams;

/// What pages are made from.
#[derive(Clone, Copy, Debug)]
pub struct PageContext<'a> {
    /// What the client may see of the state.
    pub state: &'a Arc<State>,
    /// The state with what the client may not see: only for names in DNS, which are the same for all clients.
    pub whole: &'a State,
    /// What the leader has measured of agents; empty if it did not answer.
    pub measured: &'a MeasuredAgents,
    /// The tasks on agents that do not answer.
    pub silent: &'a SilentTasks,
    /// The masters; `None` while they cannot be asked.
    pub masters: Option<&'a [MasterStatus]>,
    /// The latest entries of the log with events, the newest first; empty for pages that do not need them.
    pub latest: &'a [Arc<AppliedEntry>],
    /// The options of the master that makes the page.
    pub options: ShownOptions<'a>,
    /// The optional features that documents may use.
    pub features: &'a Features,
    /// How the state compares with that of the leader.
    pub freshness: StateFreshness,
    /// Who has asked for the page.
    pub principal: Viewer<'a>,
    /// The query of the address.
    pub query: &'a QueryParams,
    /// The time of the request.
    pub now: Timestamp,
}

/// The client that a page is made for.
#[derive(Clone, Copy, Debug)]
pub struct Viewer<'a> {
    /// Who it is.
    pub principal: &'a Principal,
    /// Returns why the REST API would refuse a client this method at this address.
    pub refusal: fn(&Principal, &str, &str) -> Option<String>,
}

impl Viewer<'_> {
    fn refusal(&self, method: &str, url: &str) -> Option<String> {
        (self.refusal)(self.principal, method, url)
    }
}

impl std::ops::Deref for Viewer<'_> {
    type Target = Principal;

    fn deref(&self) -> &Principal {
        self.principal
    }
}

/// What pages show of the options of a master.
#[derive(Clone, Copy, Debug)]
pub struct ShownOptions<'a> {
    /// The name of the master.
    pub name: &'a str,
    /// The name of the cluster.
    pub label: Option<&'a ClusterLabel>,
    /// The DNS domain and its settings.
    pub zone: &'a spec::dns::ZoneSettings,
    /// The settings of the control loop.
    pub control: &'a ControlSettings,
    /// Who can reach the master.
    pub exposure: Exposure,
}

impl PageContext<'_> {
    /// Whether the leader has sent what it has measured. Otherwise nothing is known of the use and the conditions of agents.
    fn has_measurements(&self) -> bool {
        matches!(self.freshness, StateFreshness::Current | StateFreshness::Behind(_))
    }
}

/// How the state of a page compares with that of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateFreshness {
    /// It has everything that the leader had applied when the page was asked for.
    Current,
    /// It lacks this many entries of the log.
    Behind(u64),
    /// The leader was not asked, or did not answer.
    Unknown,
    /// The leader runs an older version, which sends no data for pages.
    OlderLeader,
    /// There is no leader.
    Leaderless,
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
    fn new(title: impl Into<String>, topics: impl Into<String>, content: Markup) -> Self {
        Self { title: title.into(), topics: topics.into(), content, is_found: true }
    }

    /// Creates the page for an address that names nothing.
    fn missing(what: &str) -> Self {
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

/// Returns the agents whose tasks a page shows with what each of them uses.
pub fn agents_with_shown_tasks(state: &State, route: &PageRoute, query: &QueryParams) -> BTreeSet<AgentId> {
    match route {
        PageRoute::App(path) => app::agents_of_shown_tasks(state, path, query),
        PageRoute::Task(id) => {
            let task = id.parse::<TaskId>().ok().and_then(|id| state.tasks.get(&id));
            task.into_iter().map(|task| task.agent.clone()).collect()
        }
        PageRoute::Agent(id) => [AgentId::new(id.as_str())].into(),
        _ => BTreeSet::new(),
    }
}

/// Returns a page as HTML, and whether what its address names exists.
pub fn render(context: &PageContext<'_>, route: &PageRoute) -> (String, bool) {
    let page = match route {
        PageRoute::Overview => overview::page(context),
        PageRoute::Apps => apps::page(context),
        PageRoute::App(id) => app::page(context, id),
        PageRoute::Logs(id) => log_view::page(context, id),
        PageRoute::Task(id) => task::page(context, id),
        PageRoute::EditApp(id) => editor::app_page(context, id.as_deref()),
        PageRoute::Jobs => jobs::list_page_of_jobs(context),
        PageRoute::Job(id) => jobs::page(context, id),
        PageRoute::EditJob(id) => editor::job_page(context, id.as_deref()),
        PageRoute::Queue => queue::page(context),
        PageRoute::Agents => agents::list_page_of_agents(context),
        PageRoute::Agent(id) => agents::page(context, id),
        PageRoute::Map => map::page(context),
        PageRoute::Masters => masters::page(context),
        PageRoute::Events => events::page(context),
        PageRoute::Unknown => Page::missing("This page"),
    };
    (layout::frame(context, route, &page), page.is_found)
}
