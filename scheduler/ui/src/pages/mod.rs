//! One module for each page, and which of them an address leads to.

mod accounting;
mod agents;
mod alerts;
mod app;
mod app_heading;
mod apps;
mod array_grid;
pub(crate) mod backup_list;
mod backups;
mod containers;
mod data_names;
mod editor;
mod events;
mod firewall;
mod jobs;
mod load;
pub(crate) mod log_view;
mod machines;
mod map;
mod masters;
mod network;
pub(crate) mod overview;
mod project;
mod protection;
mod queue;
mod recoveries;
mod releases;
mod remedies;
pub(crate) mod requests;
mod routes;
mod run_history;
mod secrets;
mod shares;
pub(crate) mod sign_in;
mod size_plot;
mod task;
mod terminal;
mod timeline;
mod tokens;
mod volumes;
mod workloads;

use std::collections::BTreeSet;

use base::ids::{AgentId, TaskId};
use state::State;
use views::request::query_params::QueryParams;

use crate::context::PageContext;
use crate::parts::layout::{self, Page};
use crate::route::PageRoute;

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
        PageRoute::Project(path) => project::page(context, path),
        PageRoute::Apps => apps::page(context),
        PageRoute::App(id) => app::page(context, id),
        PageRoute::LogSearch => log_view::search_page(context.query),
        PageRoute::Logs(id) => log_view::page(context, id),
        PageRoute::Task(id) => task::page(context, id),
        PageRoute::EditApp(id) => editor::app_page(context, id.as_deref()),
        PageRoute::Jobs => jobs::list_page_of_jobs(context),
        PageRoute::Job(id) => jobs::page(context, id),
        PageRoute::EditJob(id) => editor::job_page(context, id.as_deref()),
        PageRoute::Queue => queue::page(context),
        PageRoute::Routes => routes::page(context),
        PageRoute::Requests => requests::page(context.query),
        PageRoute::Volumes => volumes::page(context),
        PageRoute::Backups => backups::page(context),
        PageRoute::Secrets => secrets::page(context),
        PageRoute::Quotas => shares::page(context),
        PageRoute::Accounting => accounting::page(context),
        PageRoute::Alerts => alerts::page(context),
        PageRoute::Timeline(path) => timeline::page(context, path),
        PageRoute::Tokens => tokens::page(context),
        PageRoute::Machines => machines::page(context),
        PageRoute::Agents => agents::list_page_of_agents(context),
        PageRoute::Agent(id) => agents::page(context, id),
        PageRoute::Network => network::page(context),
        PageRoute::Map => map::page(context),
        PageRoute::Masters => masters::page(context),
        PageRoute::Events => events::page(context),
        PageRoute::Unknown => Page::missing("This page"),
    };
    (layout::frame(context, route, &page), page.is_found)
}
