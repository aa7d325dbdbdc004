//! The first page: what is not well, worst first; running deployments; what is reserved and used; who leads.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::ClusterStatus;
use diagnosis::problems::{Problem, ProblemCause, ProblemKind, Severity};
use diagnosis::waits::{closed_agent, deployment_waits};
use maud::{Markup, html};
use spec::ids::{AgentId, AppId};
use spec::time::Timestamp;
use state::{Deployment, Presence};
use views::json::cluster_status::cluster_status;

use super::agents::{drain_deadline, sentence_with_links};
use crate::context::{PageContext, StateFreshness};
use crate::parts::elements::{age, badge, bar, cores, count, memory, sentence};
use crate::parts::layout::Page;
use crate::route::{app_url, segment};

/// Number of problems and of deployments that are listed. The first page has to stay small.
const LISTED_MAX: usize = 30;
/// Number of apps that are named of a deployment.
const APPS_NAMED_MAX: usize = 3;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let PageContext { state, measured, masters, now, .. } = *context;
    let (status, listed) = cluster_status(state, measured, masters, context.options.exposure, now);
    let content = html! {
        h1 data-key="title" { "Overview" }
        (problems(context, &status, &listed))
        (deployments(context))
        (capacity(context, &status))
    };
    Page::new("Overview", "app: job: agent: master:", content)
}

fn problems(context: &PageContext<'_>, status: &ClusterStatus, listed: &[Problem]) -> Markup {
    let left_out = status.problems_left_out + status.problems.len().saturating_sub(LISTED_MAX);
    let is_current = context.freshness == StateFreshness::Current;
    let closed = closed_agents(context, listed);
    let awaited = |problem: &Problem| {
        let agent = closed.get(problem.agent.as_str());
        agent.filter(|_| problem.cause == ProblemCause::Scheduling).copied()
    };
    // The cause comes before the apps.
    let mut shown: Vec<&Problem> = listed.iter().collect();
    shown.sort_by_key(|problem| {
        let severity = awaited(problem).map_or(problem.severity, |agent| agent.severity);
        (severity, problem.kind)
    });
    html! {
        section data-key="problems" aria-labelledby="problems" {
            h2 #problems { "What is not well" }
            @if is_current && status.apps == 0 && context.state.jobs.is_empty() {
                p { "There are no apps yet. " a href="/ui/new-app" { "New app" } }
            } @else if status.problems.is_empty() {
                @if is_current {
                    p.good { "Everything runs as it is defined." }
                } @else {
                    p { "This master knows of nothing." }
                }
            }
            ul.problems {
                @for problem in shown.into_iter().take(LISTED_MAX) {
                    (problem_item(context, problem, awaited(problem)))
                }
            }
            @if left_out > 0 {
                p { "And " (count(left_out, "further problem")) ". " code { "clusterctl status" } " lists them." }
            }
        }
    }
}

/// The apps with problems that lack a cordoned or drained agent.
#[derive(Clone, Copy, Debug)]
struct ClosedAgent {
    apps: usize,
    /// The severity of the worst of these problems.
    severity: Severity,
}

/// Returns the cordoned and drained agents that could take missing tasks of these apps, by their ids.
fn closed_agents<'s>(context: &PageContext<'s>, problems: &[Problem]) -> BTreeMap<&'s str, ClosedAgent> {
    let mut found = BTreeMap::new();
    for problem in problems.iter().filter(|problem| problem.kind == ProblemKind::App) {
        let Ok(app) = AppId::parse(&problem.name) else { continue };
        let report = context.measured.queue_reports.get(&app);
        let Some(agent) = report.and_then(|report| closed_agent(context.state, &app, report)) else {
            continue;
        };
        // The worst problems are the first ones.
        let new = ClosedAgent { apps: 0, severity: problem.severity };
        found.entry(agent.id.as_str()).or_insert(new).apps += 1;
    }
    found
}

fn problem_item(context: &PageContext<'_>, problem: &Problem, awaited: Option<ClosedAgent>) -> Markup {
    let (class, severity) = match problem.severity {
        _ if problem.is_unknown => ("orange", "unknown"),
        Severity::Critical => ("red", "critical"),
        Severity::Warning => ("orange", "warning"),
        Severity::Notice => ("grey", "notice"),
    };
    let kind = match problem.kind {
        ProblemKind::Master => "master",
        ProblemKind::Agent => "agent",
        ProblemKind::Deployment => "deployment",
        ProblemKind::App => "app",
        ProblemKind::Job => "job",
        ProblemKind::Access => "access",
        ProblemKind::Route => "route",
        ProblemKind::Store => "store",
    };
    let agent = || context.state.agents.get(&AgentId::new(problem.agent.as_str()));
    let drained = (problem.cause == ProblemCause::Scheduling).then(agent).flatten();
    html! {
        li data-key={ (kind) " " (problem.name) " " (problem.agent) " " (problem.cause.text()) } {
            (badge(class, severity)) " "
            a href=(problem_url(problem)) { (kind) " " (problem.name) }
            @if let Some(since) = problem.since { " " span.quiet { "since " (age(since, context.now)) } }
            p { (sentence_with_links(context.state, &problem.reason.to_string(), &problem.reason.commands())) }
            @if let Some(agent) = awaited { p { "It could take tasks of " (count(agent.apps, "app")) " that wait." } }
            @if let Some(agent) = drained { (drain_deadline(context, agent)) }
            p.command { code { (problem.command) } }
        }
    }
}

/// Returns the page that says more about a problem.
fn problem_url(problem: &Problem) -> String {
    match problem.kind {
        ProblemKind::App | ProblemKind::Deployment => format!("/ui/app{}", problem.name),
        ProblemKind::Agent => format!("/ui/agent/{}", segment(&problem.agent)),
        ProblemKind::Job => format!("/ui/job/{}", segment(&problem.name)),
        ProblemKind::Route => "/ui/routes".to_owned(),
        ProblemKind::Store => "/ui/agents".to_owned(),
        ProblemKind::Master | ProblemKind::Access => "/ui/masters".to_owned(),
    }
}

fn deployments(context: &PageContext<'_>) -> Markup {
    let running = &context.state.deployments;
    html! {
        section data-key="deployments" aria-labelledby="deployments" {
            h2 #deployments { "Deployments" }
            @if running.is_empty() { p { "None is running." } }
            ul {
                @for deployment in running.values().take(LISTED_MAX) { (deployment_item(context, deployment)) }
            }
            @if running.len() > LISTED_MAX {
                p {
                    "And " (running.len() - LISTED_MAX) " more. " code { "clusterctl deployments" } " lists them."
                }
            }
        }
    }
}

fn deployment_item(context: &PageContext<'_>, deployment: &Arc<Deployment>) -> Markup {
    let mut apps: Vec<&AppId> = deployment.actions().map(|action| &action.app).collect();
    apps.sort_unstable();
    apps.dedup();
    let waits = deployment_waits(context.state, deployment, &context.measured.queue_reports, context.now);
    html! {
        li data-key=(deployment.id) {
            @for app in apps.iter().take(APPS_NAMED_MAX) { a href=(app_url(app)) { (app) } " " }
            @if apps.len() > APPS_NAMED_MAX { "and " (count(apps.len() - APPS_NAMED_MAX, "other app")) " " }
            (progress(deployment, context.now))
            @if let Some(wait) = waits.first() { p { "Waits: " (sentence(&wait.reason)) } }
        }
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
        " " span.quiet { "since " (age(since, now)) }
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
    let masters = context.masters.unwrap_or_default();
    // Only the leader knows which masters are reachable.
    let is_reach_known = masters.iter().any(|master| master.reachable.is_some());
    let leader = masters.iter().find(|master| master.leader);
    let leader = leader.and_then(|master| master.info.as_ref()).map(|info| info.name.as_str());
    html! {
        section data-key="capacity" aria-labelledby="capacity" {
            h2 #capacity { "Cluster" }
            dl.facts {
                div {
                    dt { "Tasks" }
                    dd {
                        (status.tasks.up) " of " (status.tasks.total) " run"
                        @if let Some(silent) = status.tasks_silent { ", " (silent) " unknown" }
                    }
                }
                div { dt { "Apps" } dd { a href="/ui/apps" { (status.apps) } } }
                div {
                    dt { "Agents" }
                    dd { a href="/ui/agents" { (status.agents.up) " of " (status.agents.total) " connected" } }
                }
                div {
                    dt { "Masters" }
                    dd {
                        a href="/ui/masters" {
                            @match status.masters {
                                Some(masters) if is_reach_known => {
                                    (masters.up) " of " (masters.total) " reachable"
                                }
                                Some(masters) => { (count(masters.total, "member")) }
                                None => { "not known" }
                            }
                        }
                        @if let Some(leader) = leader { ", " (leader) " leads" }
                    }
                }
            }
            (amounts("CPUs", status.cpus.reserved, is_use_known.then_some(cpus), status.cpus.capacity, cores))
            (memory_amounts(status.mem.reserved, is_use_known.then_some(mem_bytes), status.mem.capacity))
            @if is_use_known && missing > 0 {
                p.quiet { "The use of " (count(missing, "agent")) " is not known yet." }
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
                    (bar(None, capacity, &[("used", used)])) span { (line("used", used)) }
                } @else {
                    span.quiet { "use not known" }
                }
            }
        }
    }
}

/// Like [`amounts`], in MiB.
pub(super) fn memory_amounts(reserved: u64, used_bytes: Option<u64>, capacity: u64) -> Markup {
    let used = used_bytes.map(|bytes| (bytes / (1 << 20)) as f64);
    amounts("Memory", reserved as f64, used, capacity as f64, |amount| memory(amount as u64))
}
