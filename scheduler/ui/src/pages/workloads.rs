//! The table of what runs, with state, URL and traffic: projects and apps on the overview, and the services of a project.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use api::RouteInfo;
use base::ids::{AppId, GroupId};
use base::time::Timestamp;
use maud::{Markup, html};
use state::State;
use views::json::ingress::routes_of_apps;
use views::json::releases::{last_release, origin_of};

use super::apps::{AppHealth, AppSummary, GroupSummary};
use super::routes::is_link;
use crate::context::PageContext;
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{ROWS_MAX, TableRow, age, count, table};
use crate::route::{app_url, project_url};

pub(super) fn is_project(state: &State, group: &str) -> bool {
    state.project_name(group).is_some()
}

/// Returns the apps in a group, without the one-off commands of `compose run`.
pub(super) fn services<'s>(context: &PageContext<'s>, group: &str) -> Vec<AppSummary<'s>> {
    let apps = context.state.apps_below(group).filter(|entry| !entry.app.start_on_attach);
    apps.map(|entry| AppSummary::of(context, entry)).collect()
}

/// A project with all its apps, or a single app.
pub(super) struct Workload<'s> {
    path: &'s str,
    is_project: bool,
    apps: Vec<AppSummary<'s>>,
}

impl<'s> Workload<'s> {
    pub fn of_app(app: AppSummary<'s>) -> Self {
        Self { path: app.entry.app.id.as_str(), is_project: false, apps: vec![app] }
    }

    /// Returns all projects and the apps outside of them: problems first, then projects, then by their last change.
    pub fn all(context: &PageContext<'s>) -> Vec<Self> {
        let mut groups = BTreeMap::<&str, Vec<_>>::new();
        for app in services(context, "/") {
            groups.entry(app.entry.app.id.groups().next().unwrap_or("/")).or_default().push(app);
        }
        let mut all = Vec::new();
        for (path, apps) in groups {
            if is_project(context.state, path) {
                all.push(Self { path, is_project: true, apps });
            } else {
                all.extend(apps.into_iter().map(Self::of_app));
            }
        }
        all.sort_by_cached_key(|row| {
            (GroupSummary::of(&row.apps).health, !row.is_project, Reverse(row.changed_at()))
        });
        all
    }

    /// Scaling does not count, or an autoscaled app would always look new.
    fn changed_at(&self) -> Timestamp {
        self.apps.iter().map(|app| app.entry.app.config_version()).max().unwrap_or_default()
    }

    fn ids(&self) -> impl Iterator<Item = &'s AppId> {
        self.apps.iter().map(|app| &app.entry.app.id)
    }

    fn row(&self, context: &PageContext<'_>, prefix: &str, routes: &[RouteInfo]) -> TableRow {
        let summary = GroupSummary::of(&self.apps);
        let name = html! {
            @if self.is_project {
                a href=(project_url(self.path)) { (self.path.trim_start_matches('/')) }
                p.quiet.note { (count(self.apps.len(), "service")) }
            } @else {
                a href=(app_url(&self.apps[0].entry.app.id)) { (self.path.strip_prefix(prefix).unwrap_or(self.path)) }
            }
        };
        let app = &self.apps[0].entry.app;
        let state = html! {
            (summary.badge())
            @if let Some(next) = self.apps[0].entry.next_run_of(&self.apps[0].entry.app).filter(|_| !self.is_project) {
                " " span.quiet { "next run " (crate::parts::elements::until(next, context.now)) }
            } @else if summary.health <= AppHealth::Running { " " span.quiet { (summary.readiness()) } }
            @if !self.is_project && app.primary_check.is_some() && let Some(task) = context.state.primary_of(&app.id) {
                p.quiet.note { "primary on " (context.state.host_of(&task.agent)) }
            }
        };
        let cells = vec![name, state, self.url(routes), self.traffic(context), self.release(context)];
        TableRow { key: self.path.to_owned(), cells }
    }

    fn url(&self, routes: &[RouteInfo]) -> Markup {
        let ids: BTreeSet<&str> = self.ids().map(AppId::as_str).collect();
        let own = routes.iter().filter(|route| ids.contains(route.app.as_str()));
        let others = own.clone().count().saturating_sub(1);
        let main = own.min_by_key(|route| {
            (!is_link(route), route.redirect.is_some(), route.url.contains(".localhost"))
        });
        html! {
            @if let Some(route) = main {
                @if is_link(route) { a href=(route.url) rel="noreferrer" { (route.url) } } @else { (route.url) }
            }
            @if others > 0 { p.quiet.note { "and " (others) " more" } }
        }
    }

    fn traffic(&self, context: &PageContext<'_>) -> Markup {
        let rates: Vec<_> = self.ids().filter_map(|id| context.measured.traffic.get(id)).collect();
        let requests: f32 = rates.iter().map(|rate| rate.requests).sum();
        let errors: f32 = rates.iter().map(|rate| rate.errors).sum();
        html! {
            @if !rates.is_empty() { (format!("{requests:.1} req/s")) }
            @if errors > 0.0 { p.bad.note { (format!("{errors:.2} errors/s")) } }
        }
    }

    fn release(&self, context: &PageContext<'_>) -> Markup {
        let release = if self.is_project {
            GroupId::parse(self.path).ok().and_then(|group| last_release(context.state, &group))
        } else {
            let deployed = self.apps[0].entry.definition_at(self.changed_at());
            deployed.and_then(|app| Some((app.version, origin_of(context.state, app)?)))
        };
        html! {
            span.quiet { (age(release.as_ref().map_or(self.changed_at(), |(at, _)| *at), context.now)) " ago" }
            @if let Some((_, origin)) = release {
                @if let Some(commit) = origin.short_commit() { " " code { (commit) } }
                p.quiet.note { "#" (origin.number) " by " (format!("{:.40}", origin.author())) }
            }
        }
    }
}

/// Returns the table. The names of apps are shown without `prefix`.
pub(super) fn workload_table(context: &PageContext<'_>, prefix: &str, rows: &[Workload<'_>]) -> Markup {
    let apps = rows.iter().flat_map(|row| row.ids().take(ROWS_MAX));
    let routes = routes_of_apps(context.state, apps, context.measured, context.now);
    let columns = ["Name", "State", "URL", "Traffic", "Last release"].map(Text);
    table(&columns, rows.iter().map(|row| row.row(context, prefix, &routes)))
}
