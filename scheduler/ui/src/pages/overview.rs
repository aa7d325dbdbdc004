//! The first page: what runs, problems by cause and worst first, active deployments, and the machines.

use std::sync::Arc;

use api::ClusterStatus;
use base::ids::{AgentId, AppId, GroupId};
use base::time::Timestamp;
use diagnosis::problems::{Problem, ProblemCause, ProblemGroup, ProblemKind, Severity};
use diagnosis::reasons::WaitReason;
use diagnosis::waits::{Wait, deployment_waits};
use maud::{Markup, html};
use state::{Deployment, Presence};
use views::json::cluster_status::cluster_status;

use super::agents::drain_deadline;
use super::remedies::{explanation, remedy};
use super::workloads::{Workload, workload_table};
use crate::context::{PageContext, StateFreshness};
use crate::parts::elements::{age, badge, bar, cores, count, empty, memory, sentence};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{app_url, segment};

/// Numbers of projects and apps, of problems and of deployments that are listed. The first page has to stay below 100 kB.
const WORKLOADS_MAX: usize = 15;
const LISTED_MAX: usize = 20;
const DEPLOYMENTS_MAX: usize = 10;
/// Number of problems that are in view at first, so that a long list does not hide what follows it.
const UNFOLDED_MAX: usize = 8;
/// Number of problems that are listed below their causes: in all, and of one.
const EFFECTS_MAX: usize = 30;
const EFFECTS_OF_CAUSE_MAX: usize = 8;
/// Number of apps that are named of a deployment.
const APPS_NAMED_MAX: usize = 3;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let PageContext { state, measured, masters, now, .. } = *context;
    let (status, listed) = cluster_status(state, measured, masters, context.options.exposure, now);
    let causes = listed.len() + status.causes_left_out;
    let colour =
        if listed.iter().any(|group| group.severity == Severity::Critical) { "red" } else { "orange" };
    // A long list of apps pushes the problems out of view.
    let state = html! { @if causes > 0 { a.badge.(colour) href="#problems" { (count(causes, "problem")) } } };
    let tools = html! { a.button.primary href="/ui/new-app" { "New app" } };
    let content = html! {
        (Masthead { state, tools, ..Masthead::named("Overview") })
        (workloads(context, &status))
        section data-key="problems" aria-labelledby="problems" {
            h2 #problems { "Problems" }
            @if causes == 0 {
                p {
                    @if measured.traffic.values().any(|rate| rate.errors > 0.0) {
                        "Some requests get errors. That becomes a problem if it goes on for a tenth of an app's requests."
                    } @else if context.freshness == StateFreshness::Current { span.good { "No problems." } } @else { "None known to this master." }
                    @if status.deployments == 0 { " " span.quiet { "No active deployments." } }
                }
            }
            @if !status.recovery.is_empty() {
                p { "To finish the recovery of the masters:" }
                ol { @for step in &status.recovery { li { (sentence(step)) } } }
            }
            (problem_list(context, &listed, status.causes_left_out))
        }
        (deployments(context, &GroupId::root(), &listed))
        (super::machines::summary(context, &status, &capacity(context, &status)))
    };
    Page::new("Overview", "app: job: agent: master:", content)
}

fn workloads(context: &PageContext<'_>, status: &ClusterStatus) -> Markup {
    let all = Workload::all(context);
    let jobs = context.state.jobs.len();
    html! {
        section data-key="workloads" aria-labelledby="workloads" {
            div.row {
                h2 #workloads { "Projects and apps" }
                @if jobs > 0 { div.tools { a href="/ui/jobs" { (count(jobs, "job")) } } }
            }
            @if !all.is_empty() {
                (workload_table(context, "", &all[..all.len().min(WORKLOADS_MAX)]))
            } @else if jobs == 0 {
                (empty("There are no apps yet", html! {
                    a href="/docs/projects" { "Deploy a Compose file" } ", or " a href="/ui/new-app" { "an image" } "."
                }))
            }
            @if all.len() > WORKLOADS_MAX { p { a href="/ui/apps" { "All " (status.apps) " apps" } } }
        }
    }
}

/// Lists causes with their effects. `unlisted` is the number of further causes.
pub(super) fn problem_list(context: &PageContext<'_>, listed: &[ProblemGroup], unlisted: usize) -> Markup {
    let left_out = unlisted + listed.len().saturating_sub(LISTED_MAX);
    let with_effects = listed.iter().take(LISTED_MAX).filter(|group| !group.effects.is_empty()).count();
    let effects_shown = (EFFECTS_MAX / with_effects.max(1)).min(EFFECTS_OF_CAUSE_MAX);
    html! {
        ul.problems { @for group in listed.iter().take(UNFOLDED_MAX) { (cause_item(context, group, effects_shown)) } }
        @if listed.len() > UNFOLDED_MAX {
            details {
                summary { (count(unlisted + listed.len() - UNFOLDED_MAX, "more problem")) }
                ul.problems {
                    @for group in listed.iter().take(LISTED_MAX).skip(UNFOLDED_MAX) { (cause_item(context, group, effects_shown)) }
                }
                @if left_out > 0 { p { code { "clusterctl status" } " lists " (left_out) " more." } }
            }
        }
    }
}

/// Returns a cause with the first `effects_shown` of the problems that it explains.
fn cause_item(context: &PageContext<'_>, group: &ProblemGroup, effects_shown: usize) -> Markup {
    let ProblemGroup { severity, cause, effects, effects_left_out } = group;
    let agent = || context.state.agents.get(&AgentId::new(cause.agent.as_str()));
    let drained = (cause.cause == ProblemCause::Scheduling).then(agent).flatten();
    let mut effects = Vec::from_iter(effects);
    // The apps of a dead machine wait for what its volumes offer.
    effects.sort_by_key(|effect| effect.kind != ProblemKind::Volume);
    let more = effects_left_out + effects.len().saturating_sub(effects_shown);
    html! {
        li data-key=(problem_key(cause)) {
            p.head {
                (problem_name(cause, *severity))
                @if let Some(since) = cause.since { " " span.quiet { "for " (age(since, context.now)) } }
            }
            p { (explanation(context, cause)) }
            @if let Some(remedy) = remedy(context, cause) { (remedy) }
            @if let Some(agent) = drained { (drain_deadline(context, agent)) }
            @if !effects.is_empty() {
                ul.affected aria-label="Affected" {
                    @for effect in effects.iter().take(effects_shown) {
                        li data-key=(problem_key(effect)) {
                            (problem_name(effect, effect.severity))
                            @if let Some(remedy) = remedy(context, effect) { (remedy) p { (explanation(context, effect)) } }
                            // An app's reason repeats the cause, unless it has advice.
                            @else if effect.reason != cause.reason && (effect.kind != ProblemKind::App || !effect.reason.commands().is_empty()) {
                                " " span.quiet { (explanation(context, effect)) }
                            }
                        }
                    }
                    @if more > 0 { li.quiet { "and " (more) " more" } }
                }
            }
            p.command { code { (cause.command) } }
        }
    }
}

fn problem_key(problem: &Problem) -> String {
    format!("{} {} {} {}", problem.kind.name(), problem.name, problem.agent, problem.cause.text())
}

fn problem_name(problem: &Problem, severity: Severity) -> Markup {
    let (class, word) = match severity {
        _ if problem.is_unknown => ("orange", "unknown"),
        Severity::Critical => ("red", "critical"),
        Severity::Warning => ("orange", "warning"),
        Severity::Notice => ("grey", "notice"),
    };
    html! { (badge(class, word)) " " a href=(problem_url(problem)) { (problem.kind.name()) " " (problem.name) } }
}

/// Returns the page that says more about a problem.
fn problem_url(problem: &Problem) -> String {
    match problem.kind {
        ProblemKind::App | ProblemKind::Deployment => format!("/ui/app{}", problem.name),
        ProblemKind::Agent => format!("/ui/agent/{}", segment(&problem.agent)),
        ProblemKind::Job => format!("/ui/job/{}", segment(&problem.name)),
        ProblemKind::Route => "/ui/routes".to_owned(),
        ProblemKind::Channel => "/ui/alerts".to_owned(),
        ProblemKind::Store => "/ui/agents".to_owned(),
        ProblemKind::Volume => "/ui/volumes".to_owned(),
        ProblemKind::Backup => "/ui/backups".to_owned(),
        ProblemKind::Master | ProblemKind::Access => "/ui/masters".to_owned(),
    }
}

/// Lists the active deployments of a group, without the reasons that the page has among its `problems`.
pub(super) fn deployments(context: &PageContext<'_>, group: &GroupId, problems: &[ProblemGroup]) -> Markup {
    let mut active: Vec<_> = context.state.deployments.values().collect();
    active.retain(|deployment| deployment.actions().any(|action| group.contains(action.app.as_str())));
    html! {
        @if !active.is_empty() {
            section data-key="deployments" aria-labelledby="deployments" {
                h2 #deployments { "Deployments" }
                ul { @for deployment in active.iter().take(DEPLOYMENTS_MAX) { (deployment_item(context, deployment, problems)) } }
                @if active.len() > DEPLOYMENTS_MAX { p { code { "clusterctl deployments" } " lists all " (active.len()) "." } }
            }
        }
    }
}

fn deployment_item(
    context: &PageContext<'_>,
    deployment: &Arc<Deployment>,
    problems: &[ProblemGroup],
) -> Markup {
    let mut apps: Vec<&AppId> = deployment.actions().map(|action| &action.app).collect();
    apps.sort();
    apps.dedup();
    let waits = deployment_waits(context.state, deployment, &context.measured.queue_reports, context.now);
    // In a chain of dependencies, the cause is the app that waits for no other.
    let is_blocked = |app: &AppId| {
        context.state.app(app).is_some_and(|entry| context.state.unmet_dependency(entry).is_some())
    };
    let blocker = waits.iter().map(awaited).min_by_key(|(app, _)| is_blocked(app));
    html! {
        li data-key=(deployment.id) {
            @for app in apps.iter().take(APPS_NAMED_MAX) { a href=(app_url(app)) { (app) } " " }
            @if apps.len() > APPS_NAMED_MAX { "and " (count(apps.len() - APPS_NAMED_MAX, "other app")) " " }
            (progress(deployment, context.now))
            @if let Some((app, reason)) = blocker {
                p {
                    "Waiting for " a href=(app_url(app)) { (app) }
                    @let is_listed = problems.iter().any(|listed| listed.cause.name == app.as_str());
                    @if let Some(reason) = reason.filter(|_| !is_listed) { ": " (sentence(reason)) }
                }
            }
        }
    }
}

/// Returns the app that holds up a wait, and why if that is known.
pub(super) fn awaited(wait: &Wait) -> (&AppId, Option<&WaitReason>) {
    match &wait.reason {
        WaitReason::Dependency { app, reason } => (app, reason.as_deref()),
        reason => (&wait.app, Some(reason)),
    }
}

/// Says how far a deployment is, and since when: one that is stopped, since the failure.
pub(crate) fn progress(deployment: &Deployment, now: Timestamp) -> Markup {
    let since = deployment.failure.as_ref().map_or(deployment.version, |failure| failure.at);
    html! {
        @if deployment.is_stopped() {
            (badge("orange", "stopped"))
        } @else if deployment.awaited().is_some() {
            (badge("blue", "waiting"))
        } @else {
            (badge("blue", "deploying")) " step " (deployment.current_step + 1) " of " (deployment.steps.len())
        }
        " " span.quiet { "for " (age(since, now)) }
    }
}

fn capacity(context: &PageContext<'_>, status: &ClusterStatus) -> Markup {
    let not_lost = context.state.agents.values().filter(|agent| agent.presence == Presence::NotLost);
    let reports: Vec<_> = not_lost.map(|agent| context.measured.machine_usage(&agent.id)).collect();
    let missing = reports.iter().filter(|report| report.is_none()).count();
    let is_use_known = reports.is_empty() || missing < reports.len();
    let (cpus, mem_bytes) = reports
        .iter()
        .flatten()
        .fold((0.0, 0), |(cpus, mem_bytes), used| (cpus + used.cpus, mem_bytes + used.mem_bytes));
    html! {
        div data-key="capacity" {
            (amounts("CPUs", status.cpus.reserved, is_use_known.then_some(cpus), status.cpus.capacity, cores))
            (memory_amounts(status.mem.reserved, is_use_known.then_some(mem_bytes), status.mem.capacity))
            @if is_use_known && missing > 0 {
                p.quiet { "No usage data yet from " (count(missing, "agent")) "." }
            }
        }
    }
}

/// Shows what is reserved and, if it is known, what is used of a whole. Tasks are placed by what is reserved.
pub(super) fn amounts(
    name: &str,
    reserved: f64,
    used: Option<f64>,
    capacity: f64,
    format: impl Fn(f64) -> String,
) -> Markup {
    let line = |word: &str, amount: f64| format!("{} of {} {word}", format(amount), format(capacity));
    html! {
        div.amounts {
            span { (name) }
            div { (bar(None, capacity, &[("reserved", reserved)])) span { (line("reserved", reserved)) } }
            div {
                @if let Some(used) = used {
                    (bar(None, capacity, &[(usage_class(used, capacity), used)])) span { (line("used", used)) }
                } @else {
                    span.quiet { "usage unknown" }
                }
            }
        }
    }
}

/// Returns the colour of a bar, which warns only when little is left.
fn usage_class(used: f64, capacity: f64) -> &'static str {
    match used / capacity {
        0.95.. => "full",
        0.8.. => "high",
        _ => "used",
    }
}

/// Like [`amounts`], in MiB.
pub(super) fn memory_amounts(reserved: u64, used_bytes: Option<u64>, capacity: u64) -> Markup {
    let used = used_bytes.map(|bytes| (bytes / (1 << 20)) as f64);
    amounts("Memory", reserved as f64, used, capacity as f64, |amount| memory(amount as u64))
}
