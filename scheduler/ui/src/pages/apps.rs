//! The list of apps: a tree of groups, or all apps that match a filter. Those that are not well come first.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::{TaskId, canonical_path};
use diagnosis::problems::{has_problem_wait, repeated_failure, serving_count};
use diagnosis::waits::drain_wait;
use maud::{Markup, html};
use spec::app::App;
use state::{AppEntry, Event, State, short_task};
use views::documents::definitions::runs;
use views::lookup::tasks_by_short_id;
use views::request::query_params::QueryParams;

use super::app::{dependents, has_data, present_waits};
use super::containers::kind_badges;
use super::task::owner_link;
use super::workloads::is_project;
use crate::context::PageContext;
use crate::parts::action::Action;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{
    TableColumn, TableRow, age, badge, bar, cores, count, list_page, list_status, memory, select, sentence,
    table,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{app_url, group_url, project_url, segment, task_url};

/// How an app is doing, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(super) enum AppHealth {
    /// It should serve, and none of its tasks does.
    Down,
    /// It may serve: hardly any agent answers, and those with its tasks do not.
    Unknown,
    /// It serves with fewer tasks than it should have.
    Degraded,
    /// All its tasks serve, but a drain will end some, and others cannot take their places.
    Draining,
    /// All its tasks serve, but they fail again and again.
    Failing,
    /// A failure has stopped the deployment that changes it, or older tasks serve and no deployment replaces them.
    #[strum(serialize = "change failed")]
    ChangeFailed,
    /// A deployment changes it.
    Changing,
    Running,
    /// It waits for the next time of its schedule, or runs for the last one.
    Scheduled,
    /// All its instances have exited with 0, and are not to start again.
    Completed,
    /// It should have no tasks.
    Suspended,
}

impl AppHealth {
    const ALL: [Self; 11] = [
        Self::Down,
        Self::Unknown,
        Self::Degraded,
        Self::Draining,
        Self::Failing,
        Self::ChangeFailed,
        Self::Changing,
        Self::Running,
        Self::Scheduled,
        Self::Completed,
        Self::Suspended,
    ];

    /// Returns its value in the filter of an address, which stays as it is for bookmarks.
    pub(super) fn name(self) -> &'static str {
        self.into()
    }

    fn label(self) -> &'static str {
        match self {
            Self::ChangeFailed => "deploy failed",
            Self::Changing => "deploying",
            _ => self.name(),
        }
    }

    pub(super) fn badge(self) -> Markup {
        let colour = match self {
            Self::Down => "red",
            Self::Unknown | Self::Degraded | Self::Draining | Self::Failing | Self::ChangeFailed => "orange",
            Self::Changing => "blue",
            Self::Running => "green",
            Self::Scheduled | Self::Completed | Self::Suspended => "grey",
        };
        badge(colour, self.label())
    }
}

/// An app as lists show it.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppSummary<'s> {
    pub entry: &'s Arc<AppEntry>,
    /// Number of tasks that serve.
    pub serving: usize,
    pub health: AppHealth,
}

/// Returns how many tasks of an app should serve. Instances that have succeeded for good need none.
fn wanted(entry: &AppEntry) -> usize {
    let instances = if entry.app.schedule.is_some() { 0 } else { entry.app.instances };
    instances.saturating_sub(entry.finished().succeeded) as usize
}

impl<'s> AppSummary<'s> {
    pub(super) fn of(context: &PageContext<'s>, entry: &'s Arc<AppEntry>) -> Self {
        let (state, id, wanted) = (context.state, &entry.app.id, wanted(entry));
        let serving = serving_count(state, entry, &context.silent.of_app(id), context.now);
        let (deployment, reports) = (state.deployment_of(id), &context.measured.queue_reports);
        // A new task that has not started yet is no trouble; one that failed, or that finds no agent, is.
        let is_troubled = entry.delay.is_some_and(|delay| delay.until() > context.now)
            || state.down_since(entry, context.now).is_some()
            || deployment.is_some_and(|deployment| deployment.is_stopped())
            || reports.get(id).is_some_and(|report| !report.sample.is_empty())
            || deployment.is_some()
                && serving < wanted
                && has_problem_wait(state, entry, reports, context.now);
        let may_serve = !is_troubled && context.silent.may_serve(state, entry, context.now);
        let health = match deployment {
            None if serving < wanted && may_serve => AppHealth::Unknown,
            _ if serving < wanted && (deployment.is_none() || is_troubled) => {
                if serving == 0 {
                    AppHealth::Down
                } else {
                    AppHealth::Degraded
                }
            }
            Some(deployment) if deployment.is_stopped() => AppHealth::ChangeFailed,
            Some(_) => AppHealth::Changing,
            None if entry.runs().has_failed || entry.runs().has_skipped => AppHealth::Failing,
            None if entry.next_run_of(&entry.app).is_some() => AppHealth::Scheduled,
            None if entry.has_succeeded() => AppHealth::Completed,
            None if wanted == 0 => AppHealth::Suspended,
            None if drain_wait(state, id, reports).is_some() => AppHealth::Draining,
            None if state.keeps_old_definition(entry) => AppHealth::ChangeFailed,
            None if repeated_failure(entry, context.now).is_some() => AppHealth::Failing,
            None => AppHealth::Running,
        };
        Self { entry, serving, health }
    }

    /// Returns how many tasks serve, are there and do not serve, and are missing.
    pub(super) fn bar(&self) -> Markup {
        let (wanted, total) = (wanted(self.entry), self.entry.task_summary.total as usize);
        let starting = total.saturating_sub(self.serving);
        // Old tasks end only after the new ones serve.
        let more = self.serving.saturating_sub(wanted);
        let more = if more > 0 { format!(", {more} extra") } else { String::new() };
        let text = match self.health {
            _ if let Some(schedule) = &self.entry.app.schedule => {
                format!("{} ({})", schedule.cron, schedule.timezone)
            }
            AppHealth::Completed => format!("{} done", count(self.entry.app.instances as usize, "instance")),
            _ => format!("{}/{wanted} ready{more}", self.serving.min(wanted)),
        };
        let parts = [("serving", self.serving as f64), ("starting", starting as f64)];
        html! { (bar(None, wanted as f64, &parts)) span { (text) } }
    }
}

/// A group as the tree shows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupSummary {
    apps: usize,
    serving: usize,
    wanted: usize,
    /// The health of its worst app.
    pub health: AppHealth,
}

impl GroupSummary {
    const EMPTY: Self = Self { apps: 0, serving: 0, wanted: 0, health: AppHealth::Suspended };

    pub fn of(apps: &[AppSummary<'_>]) -> Self {
        let mut summary = Self::EMPTY;
        for app in apps {
            summary.add(app);
        }
        summary
    }

    pub fn badge(&self) -> Markup {
        match self.health {
            AppHealth::Down if self.serving > 0 => badge("red", "partly down"),
            health => health.badge(),
        }
    }

    pub fn readiness(&self) -> String {
        format!("{}/{} ready", self.serving, self.wanted)
    }

    fn add(&mut self, app: &AppSummary<'_>) {
        self.apps += 1;
        let wanted = wanted(app.entry);
        self.serving += app.serving.min(wanted);
        self.wanted += wanted;
        self.health = self.health.min(app.health);
    }
}

/// A row of the list.
enum Row<'s> {
    Group(String, GroupSummary),
    App(AppSummary<'s>),
}

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let query = context.query;
    let group = query.get("group").and_then(|group| canonical_path(group).ok());
    let group = group.map_or_else(|| "/".to_owned(), Cow::into_owned);
    let rows = rows(context, &group);
    let shown = list_page(&rows, "/ui/apps", query);
    let content = html! {
        (Masthead { name: breadcrumb(&group), ..Masthead::default() }.with_tools(html! {
            @if group != "/" && context.state.has_group(&group) {
                (removal(context.state, &group).render(context.principal))
            }
            @if is_project(context.state, &group) { a.button href=(project_url(&group)) { "Project" } }
            a.button.primary href={ "/ui/new-app" @if group != "/" { "?group=" (group) } } { "New app" }
        }))
        form.filter data-key="filter" action="/ui/apps" data-live {
            input type="hidden" name="group" value=(group);
            label {
                "Filter "
                input type="search" name="q" value=(query.get("q").unwrap_or_default())
                    placeholder="id, image, command or label";
            }
            (select(query, "health", "State", &health_options()))
            (select(query, "sort", "Sort", &ORDERS))
            button type="submit" { "Show" }
        }
        section data-key="apps" {
            (list_status(rows.len(), "app", is_filtered(query)))
            @let text = query.get("q").unwrap_or_default().trim();
            @let tasks = named_tasks(context, text);
            @for task in &tasks {
                p { a href=(task_url(task, None)) { "Task " (short_task(task)) } " of " (owner_link(task)) }
            }
            @if rows.is_empty() && tasks.is_empty() && !text.is_empty() {
                @if group != "/" {
                    p { a href={ "/ui/apps?q=" (segment(&text)) } { "Search all groups" } }
                }
                p { a href={ "/ui/jobs?q=" (segment(&text)) } { "Search jobs" } }
                p { a href={ "/ui/agents?q=" (segment(&text)) } { "Search machines" } }
                p { a href={ "/docs/search?q=" (segment(&text)) } { "Search the documentation" } }
            }
            @if !rows.is_empty() { (table(&COLUMNS, shown.items.iter().map(|row| table_row(context, row)))) }
        }
        (shown.links)
        @if !rows.is_empty() { p data-key="timeline" { a href={ "/ui/timeline" (group) } { "Timeline" } } }
        (super::releases::of_group(context, &group))
    };
    Page::new(if group == "/" { "Apps" } else { group.as_str() }, "app:", content)
}

/// The columns of the list. CPUs and memory are what all tasks of the app reserve.
const COLUMNS: [TableColumn; 7] = [
    Text("App"),
    Text("Tasks"),
    Text("State"),
    Number("Restarts"),
    Number("CPUs"),
    Number("Memory"),
    Text("Changed"),
];

/// The orders of the list, with their names in the query.
const ORDERS: [(&str, &str); 6] = [
    ("", "Problems first"),
    ("id", "Name"),
    ("changed", "Recently changed"),
    ("restarts", "Most restarts"),
    ("cpus", "Most CPUs"),
    ("mem", "Most memory"),
];

/// Number of characters of the short id of a task.
const SHORT_ID_CHARS: usize = 8;

fn health_options() -> Vec<(&'static str, &'static str)> {
    let all = AppHealth::ALL.map(|health| (health.name(), health.label()));
    [("", "any")].into_iter().chain(all).collect()
}

/// Whether the list has only some apps, from all groups.
fn is_filtered(query: &QueryParams) -> bool {
    ["q", "health"].iter().any(|name| query.get(name).is_some_and(|value| !value.is_empty()))
}

/// Returns the tasks that a text names by their id or by its beginning, as logs, events and `clusterctl` have it.
fn named_tasks(context: &PageContext<'_>, text: &str) -> Vec<TaskId> {
    if let Ok(id) = text.parse() {
        return vec![id];
    }
    // All tasks are searched, so this has to look like a short id.
    let is_short_id =
        text.len() >= SHORT_ID_CHARS && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    let events = context.latest.iter().flat_map(|entry| entry.events.iter().rev());
    let ended = events.filter_map(Event::ended_task).map(|task| &task.id);
    if is_short_id { tasks_by_short_id(context.state, ended, text) } else { Vec::new() }
}

fn removal(state: &State, group: &str) -> Action {
    let with_data = Vec::from_iter(state.apps_below(group).filter(|entry| has_data(state, &entry.app)));
    let claims = with_data.iter().flat_map(|entry| state.volume_claims(&entry.app.id)).map(AsRef::as_ref);
    let volumes =
        if with_data.is_empty() { None } else { Some(super::data_names::removed_data(state, group, claims)) };
    Action::removal(
        "Remove group",
        &format!(
            "Stops all tasks of its apps, and removes the apps and the groups in it. Shared volumes and jobs stay.{}",
            dependents(state, group)
        ),
        format!("/v2/groups{group}"),
        "clusterctl remove --group",
        group,
        volumes,
    )
}

/// Returns links to the groups that contain a group.
fn breadcrumb(group: &str) -> Markup {
    let ends = group.match_indices('/').map(|(at, _)| at).skip(1).chain([group.len()]);
    let groups = ends.map(|end| &group[..end]).filter(|path| *path != "/");
    html! {
        a href="/ui/apps" { "Apps" }
        @for path in groups {
            " / " a href=(group_url(path)) { (path.rsplit('/').next().unwrap_or_default()) }
        }
    }
}

/// Returns the groups and the apps of a group. With a filter it returns the apps at any depth that match.
fn rows<'s>(context: &PageContext<'s>, group: &'s str) -> Vec<Row<'s>> {
    let (state, query) = (context.state, context.query);
    let text = query.get("q").unwrap_or_default().trim().to_lowercase();
    let health = query.get("health").filter(|health| !health.is_empty());
    let below = state.apps_below(group).map(|entry| AppSummary::of(context, entry));
    let mut apps = Vec::new();
    let is_filtered = is_filtered(query);
    let groups = state.groups_in(group).filter(|_| !is_filtered);
    let mut groups: BTreeMap<String, GroupSummary> =
        groups.map(|group| (group.id.to_string(), GroupSummary::EMPTY)).collect();
    for app in below {
        let path = app.entry.app.id.as_str();
        let inner = path[group.trim_end_matches('/').len() + 1..].split_once('/');
        match inner.filter(|_| !is_filtered) {
            Some((child, _)) => {
                let id = format!("{}/{child}", group.trim_end_matches('/'));
                groups.entry(id).or_insert(GroupSummary::EMPTY).add(&app);
            }
            None if matches(&app.entry.app, &text) && health.is_none_or(|name| name == app.health.name()) => {
                apps.push(app);
            }
            None => {}
        }
    }
    let amount =
        |app: &AppSummary<'_>, part: f64| (part * 1000.0) as u64 * u64::from(app.entry.app.instances);
    let order = query.get("sort").unwrap_or_default();
    match order {
        "changed" => apps.sort_by_key(|app| Reverse(app.entry.app.version)),
        "restarts" => apps.sort_by_key(|app| Reverse(app.entry.restarts_after_failures())),
        "cpus" => apps.sort_by_key(|app| Reverse(amount(app, app.entry.app.cpus))),
        "mem" => apps.sort_by_key(|app| Reverse(amount(app, app.entry.app.mem))),
        _ => {}
    }
    let groups = groups.into_iter().map(|(id, summary)| Row::Group(id, summary));
    let mut rows: Vec<_> = groups.chain(apps.into_iter().map(Row::App)).collect();
    if order.is_empty() {
        rows.sort_by_cached_key(|row| match row {
            Row::Group(_, group) => (0, group.health),
            Row::App(app) => (search_rank(&app.entry.app, &text), app.health),
        });
    }
    rows
}

/// Returns the place of an app among those that have a text in lower case: its id, a part of its id, or something else. Without a
/// text all have the same.
fn search_rank(app: &App, text: &str) -> u8 {
    if text.is_empty() {
        return 0;
    }
    let id = app.id.as_str().to_lowercase();
    match id.contains(text) {
        true if id.trim_start_matches('/') == text.trim_start_matches('/') => 0,
        true => 1,
        false => 2,
    }
}

/// Whether the id, the image, the command or a label of an app contains a text in lower case.
fn matches(app: &App, text: &str) -> bool {
    let contains = |part: &str| part.to_lowercase().contains(text);
    text.is_empty()
        || contains(app.id.as_str())
        || app.template().containers().any(|container| contains(&runs(&container.definition())))
        || app.labels.iter().any(|(name, value)| contains(&format!("{name}={value}")))
}

fn table_row(context: &PageContext<'_>, row: &Row<'_>) -> TableRow {
    match row {
        Row::Group(id, group) => group_row(context.state, id, group),
        Row::App(app) => app_row(context, app),
    }
}

fn group_row(state: &State, id: &str, group: &GroupSummary) -> TableRow {
    let text = group.readiness();
    let name = html! {
        @if is_project(state, id) { a href=(project_url(id)) { (id) "/" } " " (badge("grey", "Compose")) }
        @else { a href=(group_url(id)) { (id) "/" } }
    };
    let cells = match group.apps {
        0 => vec![name, html! { "no apps" }],
        apps => vec![
            name,
            html! { (bar(None, group.wanted as f64, &[("serving", group.serving as f64)])) span { (text) } },
            html! { (group.badge()) " " (count(apps, "app")) },
        ],
    };
    TableRow { key: format!("group {id}"), cells }
}

fn app_row(context: &PageContext<'_>, summary: &AppSummary<'_>) -> TableRow {
    let (app, entry) = (&summary.entry.app, summary.entry);
    let needs_reason =
        !matches!(summary.health, AppHealth::Running | AppHealth::Completed | AppHealth::Suspended);
    let waits = needs_reason.then(|| present_waits(context, entry));
    let state = html! {
        (summary.health.badge())
        @if let Some(wait) = waits.iter().flatten().next() { p { (sentence(&wait.reason)) } }
    };
    let cells = vec![
        html! { a href=(app_url(&app.id)) { (app.id) } (kind_badges(app)) },
        summary.bar(),
        state,
        html! { (entry.restarts_after_failures()) },
        html! { (cores(app.cpus * f64::from(app.instances))) },
        html! { (memory((app.mem * f64::from(app.instances)) as u64)) },
        age(app.version, context.now),
    ];
    TableRow { key: app.id.to_string(), cells }
}
