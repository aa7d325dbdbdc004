//! The first page: what is not well, by cause and worst first; running deployments; what is reserved and used; who leads.

use std::sync::Arc;

use api::ClusterStatus;
use base::ids::{AgentId, AppId};
use base::time::Timestamp;
use diagnosis::problems::{Problem, ProblemCause, ProblemGroup, ProblemKind, Severity};
use diagnosis::waits::deployment_waits;
use maud::{Markup, html};
use state::{Deployment, Presence};
use views::json::cluster_status::cluster_status;

use super::agents::{drain_deadline, sentence_with_links};
use crate::context::{PageContext, StateFreshness};
use crate::parts::elements::{age, badge, bar, cores, count, empty, memory, sentence};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{app_url, segment};

/// Number of problems and of deployments that are listed. The first page has to stay small.
const LISTED_MAX: usize = 30;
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
    let content = html! {
        (Masthead::named("Overview").with_tools(html! { a.button.primary href="/ui/new-app" { "New app" } }))
        (counts(context, &status))
        (problems(context, &status, &listed))
        div.columns data-key="more" { (deployments(context)) (capacity(context, &status)) }
    };
    Page::new("Overview", "app: job: agent: master:", content)
}

fn problems(context: &PageContext<'_>, status: &ClusterStatus, listed: &[ProblemGroup]) -> Markup {
    let left_out = status.causes_left_out + listed.len().saturating_sub(LISTED_MAX);
    let is_current = context.freshness == StateFreshness::Current;
    let with_effects = listed.iter().take(LISTED_MAX).filter(|group| !group.effects.is_empty()).count();
    let effects_shown = (EFFECTS_MAX / with_effects.max(1)).min(EFFECTS_OF_CAUSE_MAX);
    html! {
        section data-key="problems" aria-labelledby="problems" {
            h2 #problems { "Problems" }
            @if is_current && status.apps == 0 && context.state.jobs.is_empty() {
                (empty("There are no apps yet", html! {
                    a href="/ui/new-app" { "Deploy an image" } ", or " a href="/docs/from-compose" { "a Compose file" } "."
                }))
            } @else if status.problems.is_empty() {
                @if is_current {
                    p.good { "Everything runs as it is defined." }
                } @else {
                    p { "This master knows of nothing." }
                }
            }
            ul.problems {
                @for group in listed.iter().take(UNFOLDED_MAX) { (cause_item(context, group, effects_shown)) }
            }
            @if listed.len() > UNFOLDED_MAX {
                details {
                    summary { (count(status.causes_left_out + listed.len() - UNFOLDED_MAX, "more problem")) }
                    ul.problems {
                        @for group in listed.iter().take(LISTED_MAX).skip(UNFOLDED_MAX) { (cause_item(context, group, effects_shown)) }
                    }
                    @if left_out > 0 {
                        p { "And " (count(left_out, "further problem")) ". " code { "clusterctl status" } " lists them." }
                    }
                }
            }
        }
    }
}

/// Returns a cause with the first `effects_shown` of the problems that it explains.
fn cause_item(context: &PageContext<'_>, group: &ProblemGroup, effects_shown: usize) -> Markup {
    let ProblemGroup { severity, cause, effects, effects_left_out } = group;
    let agent = || context.state.agents.get(&AgentId::new(cause.agent.as_str()));
    let drained = (cause.cause == ProblemCause::Scheduling).then(agent).flatten();
    let more = effects_left_out + effects.len().saturating_sub(effects_shown);
    html! {
        li data-key=(problem_key(cause)) {
            p.head {
                (problem_name(cause, *severity))
                @if let Some(since) = cause.since { " " span.quiet { "for " (age(since, context.now)) } }
            }
            p { (sentence_with_links(context.state, &cause.reason.to_string(), &cause.reason.commands())) }
            @if let Some(agent) = drained { (drain_deadline(context, agent)) }
            @if !effects.is_empty() {
                ul.affected aria-label="What it affects" {
                    @for effect in effects.iter().take(effects_shown) {
                        li data-key=(problem_key(effect)) {
                            (problem_name(effect, effect.severity)) " " span.quiet { (sentence(&effect.reason)) }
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
    format!("{} {} {} {}", kind_name(problem.kind), problem.name, problem.agent, problem.cause.text())
}

fn problem_name(problem: &Problem, severity: Severity) -> Markup {
    let (class, word) = match severity {
        _ if problem.is_unknown => ("orange", "unknown"),
        Severity::Critical => ("red", "critical"),
        Severity::Warning => ("orange", "warning"),
        Severity::Notice => ("grey", "notice"),
    };
    html! { (badge(class, word)) " " a href=(problem_url(problem)) { (kind_name(problem.kind)) " " (problem.name) } }
}

fn kind_name(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::Master => "master",
        ProblemKind::Agent => "agent",
        ProblemKind::Deployment => "deployment",
        ProblemKind::App => "app",
        ProblemKind::Job => "job",
        ProblemKind::Access => "access",
        ProblemKind::Channel => "channel",
        ProblemKind::Route => "route",
        ProblemKind::Store => "store",
        ProblemKind::Backup => "backup",
        ProblemKind::Volume => "volume",
    }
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

fn deployments(context: &PageContext<'_>) -> Markup {
    let running = &context.state.deployments;
    html! {
        section data-key="deployments" aria-labelledby="deployments" {
            h2 #deployments { "Deployments" }
            @if running.is_empty() { p.quiet { "None is running." } }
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
        " " span.quiet { "for " (age(since, now)) }
    }
}

/// Returns the tiles with the numbers of apps, tasks, agents and masters.
fn counts(context: &PageContext<'_>, status: &ClusterStatus) -> Markup {
    let masters = context.masters.unwrap_or_default();
    // Only the leader knows which masters are reachable.
    let is_reach_known = masters.iter().any(|master| master.reachable.is_some());
    let leader = masters.iter().find(|master| master.leader);
    let leader = leader.and_then(|master| master.info.as_ref()).map(|info| info.name.as_str());
    html! {
        dl.tiles data-key="counts" {
            div { dt { "Apps" } dd { a href="/ui/apps" { b { (status.apps) } } } }
            div {
                dt { "Tasks" }
                dd {
                    b { (status.tasks.up) } " of " (status.tasks.total) " run"
                    @if let Some(silent) = status.tasks_silent { ", " (silent) " unknown" }
                }
            }
            div {
                dt { "Agents" }
                dd { a href="/ui/agents" { b { (status.agents.up) } " of " (status.agents.total) " connected" } }
            }
            div {
                dt { "Masters" @if let Some(leader) = leader { ", " (leader) " leads" } }
                dd {
                    a href="/ui/masters" {
                        @match status.masters {
                            Some(masters) if is_reach_known => { b { (masters.up) } " of " (masters.total) " reachable" }
                            Some(masters) => { (count(masters.total, "member")) }
                            None => { "not known" }
                        }
                    }
                }
            }
        }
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
        section data-key="capacity" aria-labelledby="capacity" {
            h2 #capacity { "Capacity" }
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
