//! The page of an app: how it is doing and why, its deployment, tasks, failures and versions, and what can be done.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::UsageInfo;
use base::ids::{AgentId, AppId, TaskId};
use diagnosis::app_address::{address_notes, address_of, assumed_port, network_notes, shared_names};
use diagnosis::measured::load_series::ChartRange;
use diagnosis::problems::repeated_failure;
use diagnosis::reasons::{Advice, OutdatedReason, WaitReason};
use diagnosis::waits::{
    Wait, WaitCause, app_waits, deployment_waits, failing_wait, present_cause_first, stays_because,
    task_reason,
};
use maud::{Markup, html};
use serde_json::{Value, json};
use spec::app::App;
use spec::explain::field_change::{FieldChange, document_changes, rollback_changes, summary};
use state::{
    AppEntry, Condition, Deployment, State, Task, TaskFailure, VersionVerdict,
    healthy_tasks_left_by_strategy, short_task,
};
use views::documents::definitions::{definition_by_rollback, runs};
use views::lookup::{StateContext, agent_hostname, missing_dependencies};
use views::request::query_params::QueryParams;

use super::agents::sentence_with_links;
use super::app_heading::{AppButtons, AppTab, heading};
use super::containers;
use super::data_names::removed_data;
use super::load::{autoscaling, right_sizing};
use super::log_view::{last_ended, last_lines};
use super::overview::{awaited, progress};
use super::queue::retry;
use super::shares::{eviction_list, standing_note};
use super::task::port_links;
use crate::context::PageContext;
use crate::parts::action::{Action, FieldTarget, buttons};
use crate::parts::charts::CHART_FILES;
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{
    TableColumn, TableRow, age, badge, cores, count, list_page, memory_of_bytes, sentence, table, until,
};
use crate::parts::layout::Page;
use crate::route::{agent_url, app_url, edit_url, task_url};

/// The columns of the list of tasks.
const TASK_COLUMNS: [TableColumn; 8] = [
    Text("Task"),
    Text("State"),
    Text("Host"),
    Text("Ports"),
    Text("Version"),
    Number("CPUs used"),
    Number("Memory used"),
    Text("Age"),
];
/// Number of versions that are shown.
const VERSIONS_SHOWN: usize = 10;
/// Number of changed fields that are shown of a version.
const CHANGES_SHOWN: usize = 20;
/// Number of characters of a value that are shown.
const VALUE_CHARS_MAX: usize = 200;
/// Number of missing dependencies that are named.
const DEPENDENCIES_SHOWN: usize = 5;
/// Number of apps with the same DNS name that are named.
const SHARED_NAMES_SHOWN: usize = 5;
/// Number of agents with persistent volumes of an app that are named.
const DATA_AGENTS_SHOWN: usize = 10;
/// Number of apps of which a deployment says how they roll back.
const APPS_COMPARED_MAX: usize = 5;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>, path: &str) -> Page {
    let id = AppId::parse(path).ok();
    let Some(entry) = id.as_ref().and_then(|id| context.state.app(id)) else {
        return Page::missing(&format!("The app {path}"));
    };
    let (id, tab) = (&entry.app.id, AppTab::of(context));
    let (content, files): (_, &[&str]) = match tab {
        AppTab::Metrics => (metrics(context, entry), &CHART_FILES),
        AppTab::Versions => (versions(context, entry), &[]),
        AppTab::Definition => (definition(context, entry), &[]),
        AppTab::Overview | AppTab::Logs | AppTab::Timeline => (overview(context, entry), &["output.js"]),
    };
    Page::new(id.as_str(), format!("app:{id}"), html! { (heading(context, entry, tab)) (content) })
        .loading(files)
}

fn overview(context: &PageContext<'_>, entry: &Arc<AppEntry>) -> Markup {
    let (id, has_present_failure) = (&entry.app.id, present_failure(entry).is_some());
    let claims = context.state.volume_claims(id).chain(context.state.shared_claims(&entry.app));
    html! {
        (warnings(context, entry))
        (super::recoveries::section(context, claims.map(AsRef::as_ref)))
        (waits(context, entry, app_actions(context, entry).into_all()))
        @if has_present_failure { (failures(context, entry)) }
        (super::releases::failure(context, id.as_str()))
        (deployment(context, id))
        (right_sizing(context, entry))
        (autoscaling(context, entry))
        (tasks(context, entry))
        @if entry.app.is_pod() {
            @let current = context.state.tasks_of(id).filter(|task| !task.is_outdated(&entry.app));
            (containers::section(&entry.app, &current.map(AsRef::as_ref).collect::<Vec<_>>()))
        }
        @if !has_present_failure { (failures(context, entry)) }
        @if !entry.evictions.is_empty() {
            section data-key="evictions" aria-labelledby="evictions" {
                h2 #evictions { "Evictions" }
                (eviction_list(entry.evictions.iter(), context.now))
            }
        }
        (super::routes::of_app(context, id))
        @let in_dns = address_of(context.whole, &entry.app, context.options.zone).map(|(address, record)| {
            address_notes(&entry.app, &address, record.as_deref(), assumed_port(context.state, &entry.app).as_deref())
        });
        @let notes = [network_notes(context.whole, &entry.app), in_dns.unwrap_or_default()].concat();
        @if !notes.is_empty() {
            section data-key="address" aria-labelledby="address" {
                h2 #address { "Address in the cluster" }
                p { (sentence(&notes.join(" "))) }
            }
        }
    }
}

fn metrics(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    let shown = context.query.get("range").and_then(ChartRange::parse).unwrap_or_default().name();
    html! {
        nav.tabs data-key="range" aria-label="Time range" {
            @for range in ChartRange::ALL.map(ChartRange::name) {
                a href={ (app_url(&entry.app.id)) "?tab=metrics&range=" (range) } aria-current=[(range == shown).then_some("true")] { "Last " (range) }
            }
        }
        div data-key={ "usage-" (shown) } data-own data-load={ "/ui/usage?app=" (entry.app.id) "&range=" (shown) } { p.quiet { "Loading..." } }
    }
}

fn definition(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    html! {
        section data-key="definition" aria-label="Definition" {
            pre tabindex="0" { code { (pretty(&document(context, &entry.app))) } }
        }
    }
}

/// Says what in the definition of an app may not do what its author expects.
fn warnings(context: &PageContext<'_>, entry: &Arc<AppEntry>) -> Markup {
    let (zone, token_group) = (context.options.zone, &context.principal.token_group);
    let shared = shared_names(context.whole, std::slice::from_ref(&entry.app.id), token_group, &zone.domain);
    let missing = missing_dependencies(context.state, &entry.app, token_group);
    html! {
        div.notice.warning data-key="warnings" {
            @for warning in shared.iter().take(SHARED_NAMES_SHOWN) { p { (warning) "." } }
            @for warning in diagnosis::waits::input_warnings(context.state, entry) { p { (sentence(&warning)) } }
            @if let Some(closed) = context.state.unopened_route(entry) { p { (sentence(&closed)) } }
            @for path in missing.take(DEPENDENCIES_SHOWN) {
                p { "It depends on " code { (path) } ", which does not exist, and starts without it." }
            }
        }
    }
}

/// Returns what can be done with an app.
pub(super) fn app_actions(context: &PageContext<'_>, entry: &AppEntry) -> AppButtons {
    let (id, instances) = (&entry.app.id, entry.app.instances);
    let url = format!("/v2/apps{id}");
    // While a release is stopped, people scale what serves.
    let scaled = format!("{url}?stable=true");
    let goes_back = match context.state.definition_to_scale(entry).version == entry.app.version {
        true => "",
        false => {
            " The app also rolls back to its previous version, because the current deployment has failed."
        }
    };
    let scale = |label, effect: String, to: u32| {
        let (effect, command) = (format!("{effect}{goes_back}"), format!("clusterctl scale {id} {to}"));
        let action = Action::new(label, effect, "PATCH", scaled.clone(), command);
        replacing_stopped(context.state, id, action).with_body(json!({"instances": to}))
    };
    let scaling = Action::new(
        "Scale",
        format!("Starts or stops tasks to reach this count.{goes_back}"),
        "PATCH",
        scaled.clone(),
        format!("clusterctl scale {id} {{instances}}"),
    );
    let scaling = replacing_stopped(context.state, id, scaling);
    // The agents or the load decide the number of tasks of some apps. The latter can be suspended.
    let is_counted = !entry.app.per_agent;
    let scaling = scaling.with_field(FieldTarget::Body, "instances", "Instances", instances);
    let scaling = Some(scaling).filter(|_| is_counted && entry.app.autoscale.is_none());
    let mut usual = Vec::new();
    if instances > 0 {
        let gap = gap_text(&entry.app);
        let effect = format!("Replaces every task, following the app's upgrade strategy.{gap}");
        let command = format!("clusterctl restart {id}");
        usual.extend(scaling);
        usual.push(Action::new("Restart", effect, "POST", format!("{url}/restart"), command));
        let kept = if has_data(context.state, &entry.app) { "and the data are" } else { "is" };
        let effect = format!("Stops its {}. The definition {kept} kept.", count(instances as usize, "task"));
        usual.extend(is_counted.then(|| scale("Suspend", effect, 0)));
    } else {
        let before = entry.versions.iter().rev().map(|app| app.instances).find(|instances| *instances > 0);
        let (instances, as_before) = before.map_or((1, ""), |before| (before, ", as before"));
        let effect = format!("Starts {}{as_before}.", count(instances as usize, "task"));
        usual.extend(is_counted.then(|| scale("Resume", effect, instances)).into_iter().chain(scaling));
    }
    let mut usual = usual.into_iter();
    let mut offered = AppButtons { main: usual.next(), others: usual.collect(), ..AppButtons::default() };
    let dependents = dependents(context.state, id.as_str());
    let claims = context.state.volume_claims(id).map(AsRef::as_ref);
    let volumes = if has_data(context.state, &entry.app) {
        Some(removed_data(context.state, id.as_str(), claims))
    } else {
        None
    };
    offered.others.push(Action::removal(
        "Remove",
        &format!("Stops all tasks and deletes the app with its versions.{dependents}"),
        format!("{url}?force=false"),
        "clusterctl remove",
        id.as_str(),
        volumes,
    ));
    if context.state.deployment_of(id).is_some_and(|deployment| deployment.has_canaries(id)) {
        let effect = "Rolls the canary version out to all tasks.";
        let command = format!("clusterctl promote {id}");
        offered.timely.push(Action::new("Promote", effect, "POST", format!("{url}/promote"), command));
    }
    if let Some(earlier) =
        context.state.rollback_target(entry, context.now).and_then(|version| entry.definition_at(version))
    {
        let (version, changes) = (earlier.version, changes_by_rollback(context, entry, earlier));
        let effect = format!("Changes {changes} The version {version} is the previous stable version.");
        offered.rollback = Some(rollback(context.state, id, "Roll back", effect, &version.to_string()));
    }
    offered.timely.splice(..0, retry(context, entry));
    offered
}

/// Returns a sentence that names the other apps that depend on an app or on something in a group; nothing if there are none.
pub(super) fn dependents(state: &State, removed: &str) -> String {
    let inner = format!("{removed}/");
    let is_removed = |path: &str| path == removed || path.starts_with(&inner);
    let others = state.apps.values().filter(|entry| !entry.is_removed && !is_removed(entry.app.id.as_str()));
    let depends = |entry: &&Arc<AppEntry>| entry.app.dependencies.iter().any(|path| is_removed(path));
    match listed(others.filter(depends).map(|entry| &entry.app.id)).as_str() {
        "" => String::new(),
        names => format!(" These apps depend on it: {names}."),
    }
}

/// Whether the app has persistent volumes, or one of its tasks had some.
pub(super) fn has_data(state: &State, app: &App) -> bool {
    app.has_persistent_volumes() || state.volume_claims(&app.id).next().is_some()
}

/// Says that the replacement of all tasks of a definition may leave none for a while; nothing if some stay.
fn gap_text(app: &App) -> &'static str {
    match app.instances > 0 && healthy_tasks_left_by_strategy(app) == 0 {
        true => " This may cause downtime.",
        false => "",
    }
}

/// Says what changes in an app that rolls back to an earlier definition, and what becomes of its strategy and of the number of its
/// tasks.
fn changes_by_rollback(context: &PageContext<'_>, entry: &AppEntry, earlier: &Arc<App>) -> String {
    let rules = StateContext {
        state: context.state,
        features: context.features,
        keeps_instances: false,
        keeps_extensions: false,
        takes_pods: true,
    };
    let restored = definition_by_rollback(entry, earlier.clone(), rules);
    let number = match (entry.app.instances, restored.instances) {
        (before, after) if before == after => format!("stays {after}"),
        (before, after) => format!("changes from {before} to {after}"),
    };
    let strategy = match restored.upgrade_strategy == earlier.upgrade_strategy {
        true => "",
        false => " The upgradeStrategy gets the smaller capacities of both versions.",
    };
    let gap = gap_text(&restored);
    let [current, restored] = [&entry.app, &restored].map(|app| context.principal.visible_fields(app));
    let changes = summary(&rollback_changes(&current, &restored));
    format!("{changes}. The number of tasks {number}.{strategy}{gap}")
}

fn rollback(state: &State, id: &AppId, label: &'static str, effect: String, version: &str) -> Action {
    let (url, command) =
        (format!("/v2/apps{id}?keepInstances=true"), format!("clusterctl rollback {id} {version}"));
    let action = Action::new(label, effect, "PUT", url, command);
    replacing_stopped(state, id, action).with_body(json!({"version": version}))
}

/// Has an action on an app, whose address has a query, take the place of a stopped deployment. That holds the app until a person
/// decides, which is done here. If it changes other apps, the script asks what is to become of them.
fn replacing_stopped(state: &State, id: &AppId, action: Action) -> Action {
    let is_held = state.deployment_of(id).is_some_and(|deployment| {
        deployment.is_stopped() && deployment.actions().all(|action| action.app == *id)
    });
    if !is_held {
        return action;
    }
    Action {
        effect: format!("{} This cancels the stopped deployment.", action.effect),
        url: format!("{}&force=true", action.url),
        command: format!("{} --force", action.command),
        ..action
    }
}

/// Whether a reason only says that tasks are outdated. They have a badge for that, and the deployment shows the cause.
fn is_explained_by_deployment(reason: &WaitReason) -> bool {
    use OutdatedReason::{BeingReplaced, Canaries, LaterStep, Stopped};
    matches!(reason, WaitReason::Outdated(LaterStep | BeingReplaced | Canaries | Stopped))
}

/// Returns why an app is not as its users want it. A task that crashes again and again runs most of the time, so its failure is
/// named then, too.
pub(super) fn present_waits(context: &PageContext<'_>, entry: &AppEntry) -> Vec<Wait> {
    let (state, reports, now) = (context.state, &context.measured.queue_reports, context.now);
    let mut waits = app_waits(state, entry, reports, now);
    waits.retain(|wait| !is_explained_by_deployment(&wait.reason));
    let names_failure = |wait: &Wait| wait.cause <= WaitCause::LaunchDelay || wait.advice.is_some();
    let down = entry.failures.last().map(AsRef::as_ref).filter(|_| state.down_since(entry, now).is_some());
    let last = down.or_else(|| repeated_failure(entry, now));
    let waits = match last.filter(|_| !waits.iter().any(names_failure)) {
        Some(last) => failing_wait(state, entry, last, reports, now).into_iter().chain(waits).collect(),
        None => waits,
    };
    present_cause_first(state, entry, &context.measured.conditions, waits, now)
}

/// Says why the app is not as it is defined, with what each agent lacks for tasks that wait. `offered` is what can be done with
/// the app.
fn waits(context: &PageContext<'_>, entry: &AppEntry, mut offered: Vec<Action>) -> Markup {
    let waits = present_waits(context, entry);
    let report = context.measured.queue_reports.get(&entry.app.id).filter(|_| !waits.is_empty());
    let unfit = report.map_or(&[][..], |report| report.sample.as_slice());
    let deployment = context.state.deployment_of(&entry.app.id).into_iter();
    offered.extend(deployment.flat_map(|one| deployment_actions(context, one)));
    html! {
        @if !waits.is_empty() {
            section.attention[waits.iter().any(|wait| wait.cause <= WaitCause::LaunchDelay || wait.advice.is_some())] data-key="waits" aria-labelledby="waits" {
                h2 #waits { "Status" }
                (wait_list(context, &entry.app.id, &waits, &offered))
                (standing_note(context.measured.standings.of_app(&entry.app.id), context.now))
                @if !unfit.is_empty() {
                    details {
                        summary { "Why no agent fits" }
                        ul {
                            @for unfit in unfit {
                                @let agent = context.state.agents.get(&unfit.agent).map(AsRef::as_ref);
                                li {
                                    a href=(agent_url(&unfit.agent)) { (agent_hostname(agent, &unfit.agent)) }
                                    ": " (sentence(&unfit.detail))
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Lists waits on the page of `app`. Those of other apps in its deployment name their app. Where the page offers a
/// command of the advice as an action, the advice names its button.
fn wait_list(context: &PageContext<'_>, app: &AppId, waits: &[Wait], offered: &[Action]) -> Markup {
    let with_buttons = |advice: &Advice| {
        offered.iter().fold(advice.to_string(), |advice, action| {
            advice.replace(&format!("`{}`", action.command), &format!("\"{}\"", action.label))
        })
    };
    html! {
        ul {
            @for wait in waits {
                li {
                    @let (blocker, reason) = awaited(wait);
                    @if blocker != app { "Waiting for " a href=(app_url(blocker)) { (blocker) } @if reason.is_some() { ": " } }
                    @if let Some(reason) = reason { (sentence_with_links(context.state, &reason.to_string(), &reason.commands())) } " "
                    span.quiet {
                        "(" (count(wait.count, "task")) ", for " (age(wait.since, context.now))
                        @if let Some(end) = wait.until.filter(|end| *end > context.now) {
                            ", ends " (until(end, context.now))
                        }
                        ")"
                    }
                    @if let Some(advice) = &wait.advice {
                        p { strong { "What to do: " } (sentence_with_links(context.state, &with_buttons(advice), &advice.commands())) }
                    }
                }
            }
        }
    }
}

fn deployment(context: &PageContext<'_>, app: &AppId) -> Markup {
    let Some(deployment) = context.state.deployment_of(app) else { return html! {} };
    let mut waits = deployment_waits(context.state, deployment, &context.measured.queue_reports, context.now);
    // Those of this app are above, and so is that of the dependency that it waits for.
    let dependency = context.state.app(app).and_then(|entry| context.state.unmet_dependency(entry));
    waits.retain(|wait| wait.app != *app && dependency.is_none_or(|entry| entry.app.id != wait.app));
    // Apps that only wait for a dependency would repeat a cause that is named already.
    let mut named: BTreeSet<AppId> = waits.iter().map(|wait| &wait.app).chain([app]).cloned().collect();
    named.extend(dependency.map(|entry| entry.app.id.clone()));
    waits.retain(|wait| match &wait.reason {
        WaitReason::Dependency { app, .. } => named.insert(app.clone()),
        _ => true,
    });
    let offered = deployment_actions(context, deployment);
    html! {
        section data-key="deployment" aria-labelledby="deployment" {
            div.row {
                h2 #deployment { "Deployment" }
                p { (progress(deployment, context.now)) }
                div.tools { (buttons(context.principal, &offered)) }
            }
            @if !waits.is_empty() { (wait_list(context, app, &waits, &offered)) }
        }
    }
}

/// Returns what can be done with a deployment.
pub(super) fn deployment_actions(context: &PageContext<'_>, deployment: &Deployment) -> Vec<Action> {
    if deployment.reverts.is_some() && !deployment.is_stopped() {
        // It rolls back already.
        return Vec::new();
    }
    let id = deployment.id;
    let (url, command) = (format!("/v2/deployments/{id}"), format!("clusterctl deployments cancel {id}"));
    let created = listed(deployment.created_apps());
    let cancel = if created.is_empty() {
        let effect = format!("Restores the previous definitions: {}.", changes_back(context, deployment));
        Action::new("Cancel and roll back", effect, "DELETE", url, command)
    } else {
        let effect = format!(
            "Cancels the deployment and keeps the current definitions. A rollback would delete the new apps: {created}."
        );
        let (url, command) = (format!("{url}?force=true"), format!("{command} --force"));
        Action::new("Cancel and keep the apps", effect, "DELETE", url, command)
    };
    let retry = Action::new(
        "Try again",
        "Resumes the failed deployment.",
        "POST",
        format!("/v2/deployments/{id}/retry"),
        format!("clusterctl deployments retry {id}"),
    );
    [cancel].into_iter().chain(deployment.is_stopped().then_some(retry)).collect()
}

/// Says what changes in the apps of a deployment when it is cancelled.
fn changes_back(context: &PageContext<'_>, deployment: &Deployment) -> String {
    let apps = context.state.definitions_before(deployment).take(APPS_COMPARED_MAX);
    let mut changes: Vec<String> = apps
        .map(|(id, before)| match (context.state.app(id), before) {
            (Some(now), Some(before)) => {
                let [now, before] = [&now.app, before].map(|app| context.principal.visible_fields(app));
                format!("{id} changes {}", summary(&document_changes(&now, &before)))
            }
            (None, Some(_)) => format!("{id} is created again"),
            (_, None) => format!("{id} is removed"),
        })
        .collect();
    let others = deployment.originals.len() - changes.len();
    if others > 0 {
        changes.push(format!("and {}", count(others, "other app")));
    }
    changes.join("; ")
}

/// Names a few apps, and says how many others there are.
pub(super) fn listed<'a>(apps: impl Iterator<Item = &'a AppId>) -> String {
    let mut apps: Vec<&str> = apps.map(AppId::as_str).collect();
    apps.sort();
    apps.dedup();
    match apps.len() {
        0..=5 => apps.join(", "),
        more => format!("{} and {} other apps", apps[..4].join(", "), more - 4),
    }
}

/// Returns the last failure, unless the task had an older definition than the app has now.
pub(super) fn present_failure(entry: &AppEntry) -> Option<&TaskFailure> {
    entry.failures_of_tasks().next().map(AsRef::as_ref).filter(|failure| entry.is_of_current_config(failure))
}

fn failures(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    let failures: Vec<&Arc<TaskFailure>> = entry.failures_of_tasks().collect();
    // Reasons may name the port of the task, which each has for itself.
    let words = |failure: &TaskFailure| failure.reason().replace(|c: char| c.is_ascii_digit(), "");
    let is_same = |one: &&Arc<TaskFailure>, other: &&Arc<TaskFailure>| {
        (one.exit_code, one.version) == (other.exit_code, other.version) && words(one) == words(other)
    };
    html! {
        @if !entry.failures.is_empty() {
            section data-key="failures" aria-labelledby="failures" {
                h2 #failures { "Recent failures" }
                @if entry.memory_kills > 0 {
                    p {
                        (count(entry.memory_kills as usize, "out-of-memory kill")) " (the limit is " code { "mem" } ")."
                    }
                }
                ul.failures {
                    @for (number, same) in failures.chunk_by(is_same).enumerate() {
                        li data-key=(same[0].task) {
                            (failure_item(context, entry, same[0], number == 0))
                            @if same.len() > 1 {
                                details {
                                    summary { (same.len() - 1) " more like this" }
                                    ul {
                                        @for failure in &same[1..] {
                                            li data-key=(failure.task) {
                                                (failure_item(context, entry, failure, false))
                                            }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns a failure with the last lines of the task, which are hidden at first unless `is_open`.
pub(super) fn failure_item(
    context: &PageContext<'_>,
    entry: &AppEntry,
    failure: &TaskFailure,
    is_open: bool,
) -> Markup {
    html! {
        (badge("red", "failed")) " "
        @if !entry.is_of_current_config(failure) { (badge("grey", "old version")) " " }
        (age(failure.at, context.now)) " ago on "
        a href=(agent_url(&failure.agent)) { (failure.host) } ", "
        a href=(task_url(&failure.task, Some(&failure.agent))) { "task " (short_task(&failure.task)) }
        (start_number(&failure.task))
        @if let Some(code) = failure.exit_code { ", exit code " (code) }
        ": " (sentence(failure.reason()))
        (last_lines(&failure.task, &failure.agent, failure.container.as_deref(), is_open))
    }
}

/// Returns which start of its instance a task is, after the first: these tasks have the same short id.
pub(super) fn start_number(id: &TaskId) -> Markup {
    html! { @if id.incarnation > 1 { ", start " (id.incarnation) } }
}

/// Returns the tasks of an app, those first that are not as they should be.
fn ordered_tasks<'s>(state: &'s State, app: &App) -> Vec<&'s Arc<Task>> {
    let mut tasks: Vec<&Arc<Task>> = state.tasks_of(&app.id).collect();
    tasks.sort_by_key(|task| task.is_settled() && !task.is_outdated(app));
    tasks
}

/// Returns the agents of the tasks that the page of an app shows.
pub(super) fn agents_of_shown_tasks(state: &State, path: &str, query: &QueryParams) -> BTreeSet<AgentId> {
    let entry = AppId::parse(path).ok().and_then(|id| state.app(&id));
    let tasks = entry.map_or_else(Vec::new, |entry| ordered_tasks(state, &entry.app));
    list_page(&tasks, "", query).items.iter().map(|task| task.agent.clone()).collect()
}

fn tasks(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    let app = &entry.app;
    let (tasks, path) = (ordered_tasks(context.state, app), app_url(&app.id));
    let shown = list_page(&tasks, &path, context.query);
    let mut usage: BTreeMap<&AgentId, BTreeMap<TaskId, UsageInfo>> = BTreeMap::new();
    for task in shown.items {
        usage.entry(&task.agent).or_insert_with(|| context.measured.task_usage(&task.agent));
    }
    let used = |task: &Task| usage.get(&task.agent).and_then(|tasks| tasks.get(&task.id)).copied();
    html! {
        section data-key="tasks" aria-labelledby="tasks" {
            h2 #tasks { "Tasks" }
            @let restarts = entry.restarts_after_failures();
            @if restarts > 0 {
                p {
                    (count(restarts as usize, "restart")) " after failures since the last configuration change."
                }
            }
            @if tasks.is_empty() { p { "No tasks." } } @else {
                (table(&TASK_COLUMNS, shown.items.iter().map(|task| task_row(context, entry, task, used(task)))))
            }
            @if shown.items.iter().any(|task| task.id.incarnation > 1) {
                p.quiet { "A restarted task keeps its short ID: \"start 2\" is its first restart." }
            }
            (shown.links)
            (last_ended(context, entry))
            (volumes(context.state, app))
        }
    }
}

/// Says which persistent volumes an app has and on which machines, and which shared ones it mounts.
fn volumes(state: &State, app: &App) -> Markup {
    let sizes = app.persistent_volumes().map(|(path, volume)| format!("{path} ({} MiB)", volume.size));
    let sizes: Vec<String> = sizes.collect();
    let agents: BTreeSet<&AgentId> = state.volume_claims(&app.id).map(|claim| &claim.agent).collect();
    html! {
        @if !sizes.is_empty() {
            p data-key="volumes" {
                "Persistent volumes, kept even while the app is suspended: " (sizes.join(", ")) "."
                @for (number, id) in agents.iter().take(DATA_AGENTS_SHOWN).enumerate() {
                    (if number == 0 { " Stored on " } else { ", " })
                    a href=(agent_url(id)) { (agent_hostname(state.agents.get(*id).map(AsRef::as_ref), id)) }
                }
                @if agents.len() > DATA_AGENTS_SHOWN { " and others" }
                @if !agents.is_empty() { "." }
                " The app's CPUs, memory and disk are fixed at creation."
            }
        }
        @if !app.shared_volumes.is_empty() {
            @let mounts = app.shared_volumes.iter().map(|volume| format!("{} at {}", volume.name, volume.target));
            p data-key="shared" {
                "Mounts " a href="/ui/volumes" { "shared volumes" } ": " (mounts.collect::<Vec<_>>().join(", ")) "."
            }
        }
    }
}

fn task_row(context: &PageContext<'_>, entry: &AppEntry, task: &Task, used: Option<UsageInfo>) -> TableRow {
    let agent = context.state.agents.get(&task.agent).map(AsRef::as_ref);
    let (reports, conditions) = (&context.measured.queue_reports, &context.measured.conditions);
    let reason = task_reason(context.state, task).filter(|reason| !matches!(reason, WaitReason::Outdated(_)));
    let state = html! {
        (task_badge(task)) (silence(context, task))
        @if let Some(is_primary) = context.state.is_primary(task) {
            " " @if is_primary { strong { "primary" } } @else { span.quiet { "standby" } }
        }
        @if let Some(reason) = reason { p { (sentence(&reason)) } }
        @if let Some(failure) = context.state.why_not_primary(task) { p { "Its primary check fails: " (failure) } }
        @if let Some(reason) = stays_because(context.state, task, reports, conditions, context.now) {
            p { "Not moved: " (sentence(&reason)) }
        }
    };
    let version = html! {
        (age(task.app.version, context.now)) " ago"
        @if task.is_outdated(&entry.app) { " " (badge("grey", "outdated")) }
    };
    let cells = vec![
        html! {
            @if let Some(member) = task.member_name() { (member) " " }
            a href=(task_url(&task.id, None)) { (short_task(&task.id)) } (start_number(&task.id))
        },
        state,
        html! { a href=(agent_url(&task.agent)) { (agent_hostname(agent, &task.agent)) } },
        port_links(task, agent),
        version,
        html! { @if let Some(used) = used { (cores(used.cpus)) } },
        html! { @if let Some(used) = used { (memory_of_bytes(used.mem_bytes)) } },
        age(task.condition_since, context.now),
    ];
    TableRow { key: task.id.to_string(), cells }
}

/// Returns what a task is doing, in a word.
pub(super) fn task_badge(task: &Task) -> Markup {
    let (colour, text) = match task.condition {
        _ if task.waits_to_start => ("grey", "waiting"),
        Condition::Starting if task.restart_stage() == spec::wire::RestartStage::Restarting => {
            ("orange", "restarting")
        }
        Condition::Starting if task.restarts().is_some() => ("grey", "stopped"),
        Condition::Provisioned | Condition::Staging | Condition::Starting => ("blue", "starting"),
        Condition::Running if task.is_unhealthy() => ("red", "unhealthy"),
        Condition::Running if !task.is_serving() => ("blue", "not ready"),
        Condition::Running => ("green", "running"),
        Condition::Killing => ("grey", "stopping"),
        Condition::Unreachable | Condition::UnreachableInactive => ("orange", "unreachable"),
    };
    badge(colour, text)
}

/// Says for how long the agent of a task has not answered, if it does not: what is shown of the task is from before.
pub(super) fn silence(context: &PageContext<'_>, task: &Task) -> Markup {
    let seconds = context.measured.conditions.silent_seconds(&task.agent);
    html! { @if let Some(seconds) = seconds { " " (badge("red", "agent unresponsive")) " for " (seconds) " s" } }
}

fn versions(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    // Of the scalings in a row only the last is shown, so that they don't displace the changes.
    let mut all = Vec::from_iter(entry.versions.iter().rev());
    all.dedup_by(|earlier, later| {
        earlier.config_version() == later.config_version() && earlier.config_version() < earlier.version
    });
    let newest = &all[..all.len().min(VERSIONS_SHOWN + 1)];
    let documents: Vec<Value> = newest.iter().map(|app| context.principal.visible_fields(app)).collect();
    let changes =
        |number: usize| documents.get(number + 1).map(|before| document_changes(before, &documents[number]));
    let id = &entry.app.id;
    let runs_it = |task: &Arc<Task>| task.is_serving() && !task.is_outdated(&entry.app);
    let current = match entry.app.instances == 0 || context.state.tasks_of(id).any(runs_it) {
        true => badge("green", "current"),
        false => badge("grey", "current, not ready"),
    };
    let verdicts = views::json::releases::version_states(context.state, entry, context.now);
    html! {
        section data-key="versions" aria-label="Versions" {
            ul.versions {
                @for (number, app) in newest.iter().enumerate().take(VERSIONS_SHOWN) {
                    @let version = app.version.to_string();
                    @let verdict = verdicts.get(&app.version);
                    @let has_failed = verdict == Some(&VersionVerdict::Failed);
                    li data-key=(version) {
                        (age(app.version, context.now)) " ago " span.quiet { (version) } " "
                        code title=[entry.image_of(app.config_version()).map(|image| image.shown())] {
                            (shortened(&runs(app)))
                        } " "
                        @if app.version == entry.app.version { (current) " " }
                        @if has_failed { (badge("red", "failed")) " " }
                        @else if verdict == Some(&VersionVerdict::Working) { (badge("blue", "stable")) " " }
                        @else if verdict == Some(&VersionVerdict::RolledBack) { (badge("grey", "rolled back")) " " }
                        @if let Some(release) = &views::json::releases::origin_of(context.state, app) {
                            (super::releases::origin(release))
                        }
                        @if let Some(changes) = changes(number) { (change_list(&changes)) }
                        @if app.version != entry.app.version {
                            @let warning = if has_failed { "It has failed. " } else { "" };
                            @let changed = changes_by_rollback(context, entry, app);
                            @let effect = format!("{warning}Deploys the definition of {version} again, which changes \
                                {changed}");
                            div.actions {
                                (rollback(context.state, id, "Roll back to this", effect, &version).render(context.principal))
                                a.button href={ (edit_url(id)) "?version=" (version) } { "Edit from this" }
                            }
                        }
                    }
                }
            }
            @if entry.versions.len() > newest.len().min(VERSIONS_SHOWN) {
                p { code { "clusterctl releases list " (id) } " lists all " (entry.versions.len()) "." }
            }
        }
    }
}

/// Lists changed fields with their values before and after. Several are hidden at first.
fn change_list(changes: &[FieldChange]) -> Markup {
    let value = |value: &Option<Value>| {
        value.as_ref().map_or("nothing".to_owned(), |value| shortened(&value.to_string()))
    };
    let shown = |change: &FieldChange| {
        let change = change.masked();
        html! {
            code { (shortened(&change.field)) } ": " del { (value(&change.before)) } " " ins { (value(&change.after)) }
        }
    };
    match changes {
        [] => return html! { p { "No field has changed, as after a restart." } },
        [change] => return html! { p { (shown(change)) } },
        _ => {}
    }
    html! {
        details {
            summary { (count(changes.len(), "changed field")) }
            ul {
                @for change in changes.iter().take(CHANGES_SHOWN) { li { (shown(change)) } }
                @if changes.len() > CHANGES_SHOWN { li { "and " (changes.len() - CHANGES_SHOWN) " more" } }
            }
        }
    }
}

/// Cuts a text to a length that fits a line or two.
pub(super) fn shortened(text: &str) -> String {
    let mut short: String = text.chars().take(VALUE_CHARS_MAX).collect();
    if short.len() < text.len() {
        short.push_str("...");
    }
    short
}

/// Returns the document that deploys an app or a pod, as far as the client may see it.
pub(super) fn document(context: &PageContext<'_>, app: &App) -> Value {
    let shown = context.principal.visible_fields(app);
    spec::app::pod::document_of_shown(&shown).unwrap_or(shown)
}

/// Formats a document for people.
pub(super) fn pretty(document: &Value) -> String {
    serde_json::to_string_pretty(document).unwrap_or_default()
}
