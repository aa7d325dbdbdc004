//! The page of a task: where it runs and how, its checks, its log, and a command in it. One that has ended is shown with its log as
//! long as an agent has that.

use std::net::SocketAddr;
use std::sync::Arc;

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use diagnosis::waits::{drain_ends_at, task_reason};
use maud::{Markup, html};
use serde_json::json;
use spec::wire::HealthReport;
use state::{Agent, AppEntry, Event, Task, short_task};
use views::lookup::agent_hostname;

use super::app::{silence, task_badge};
use super::containers;
use super::log_view::{log_view, output_files};
use super::terminal::{TERMINAL_FILES, terminal};
use crate::context::PageContext;
use crate::parts::action::{Action, buttons};
use crate::parts::charts::CHART_FILES;
use crate::parts::elements::{age, badge, cores, count, memory, memory_of_bytes, sentence, until};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{agent_url, app_url, job_url, segment};

/// Number of ports that are shown of a task.
const PORTS_SHOWN: usize = 10;

/// The end of a task that this master remembers.
struct TaskEnd<'s> {
    agent: &'s AgentId,
    host: &'s str,
    at: Timestamp,
    exit_code: Option<i32>,
    reason: &'s str,
}

/// Returns the page. `agent` in the query names the agent of a task that this master does not remember. Without it, the leader asks
/// all agents for the log.
pub(super) fn page(context: &PageContext<'_>, id: &str) -> Page {
    let Ok(id) = id.parse::<TaskId>() else { return Page::missing(&format!("The task {id}")) };
    let task = context.state.tasks.get(&id);
    let end = if task.is_none() { task_end(context, &id) } else { None };
    let asked = context.query.get("agent").map(AgentId::new);
    let agent = task.map(|task| &task.agent).or(end.as_ref().map(|end| end.agent)).or(asked.as_ref());
    let named = agent.map(|agent| format!("&agent={}", segment(agent)));
    let source = format!("task={}{}", segment(&id), named.unwrap_or_default());
    let definition = task.map(|task| &task.app).or_else(|| Some(&context.state.app_of(&id)?.app));
    let names = definition.map(|app| containers::names(app)).unwrap_or_default();
    let content = html! {
        (Masthead {
            crumb: owner_link(&id),
            name: html! { "Task " (short_task(&id)) },
            state: html! {},
            tools: html! { @if let Some(task) = task { (buttons(context.principal, &task_actions(task))) } },
            below: html! { p.command { code { (id) } } },
        })
        @if let Some(task) = task { (running(context, task)) (containers::section(&task.app, &[task])) }
        @if let Some(end) = &end { (ended(context, end)) }
        @if task.is_none() && end.is_none() {
            p data-key="forgotten" { "The task has exited. Its log is shown until the agent deletes it." }
        }
        (terminal(context, &id, &names))
        (log_view(context.query, &names, &source, &format!("clusterctl logs --follow {id}")))
        @if let Some(agent) = agent {
            (output_files(&id, agent, &names))
            div data-key="usage" data-own data-load={ "/ui/usage?" (source) } { p.quiet { "Loading..." } }
        }
        @if task.is_some() { (command_form(context, &id, &names)) }
    };
    let topic = id.app().map_or_else(String::new, |app| format!("app:{app}"));
    let topic = id.run().map_or(topic, |run| format!("job:{}", run.job));
    Page::new(format!("Task {}", short_task(&id)), topic, content)
        .loading(&["output.js"])
        .loading(&CHART_FILES)
        .loading(&TERMINAL_FILES)
}

fn task_end<'s>(context: &PageContext<'s>, id: &TaskId) -> Option<TaskEnd<'s>> {
    let state = context.state;
    if let Some(run) = id.run() {
        let info = state.run_info(run)?;
        let attempt = info.attempts.iter().find(|attempt| info.task_of(attempt) == *id)?;
        return Some(TaskEnd {
            agent: &attempt.agent,
            host: &attempt.host,
            at: attempt.ended_at,
            exit_code: attempt.exit_code,
            reason: &attempt.message,
        });
    }
    let failure = |entry: &'s Arc<AppEntry>| entry.failures.iter().find(|failure| failure.task == *id);
    let Some(failure) = state.app_of(id).and_then(failure) else { return latest_end(context, id) };
    Some(TaskEnd {
        agent: &failure.agent,
        host: &failure.host,
        at: failure.at,
        exit_code: failure.exit_code,
        reason: failure.reason(),
    })
}

/// Returns the end of a task from the latest events. The state keeps only failures.
fn latest_end<'s>(context: &PageContext<'s>, id: &TaskId) -> Option<TaskEnd<'s>> {
    let (state, latest) = (context.state, context.latest);
    let mut events = latest.iter().flat_map(|entry| &entry.events);
    events.find_map(|event| match event {
        Event::TaskEnded { task, message, at, .. } if task.id == *id => {
            let agent = state.agents.get(&task.agent).map(AsRef::as_ref);
            let host = agent_hostname(agent, &task.agent);
            Some(TaskEnd { agent: &task.agent, host, at: *at, exit_code: None, reason: message })
        }
        _ => None,
    })
}

/// Returns links to what a task belongs to.
pub(super) fn owner_link(id: &TaskId) -> Markup {
    html! {
        @if let Some(app) = id.app() { a href=(app_url(app)) { (app) } }
        @if let Some(run) = id.run() { a href=(job_url(&run.job)) { "Job " (run.job) } ", run " (run.name()) }
    }
}

fn running(context: &PageContext<'_>, task: &Task) -> Markup {
    let agent = context.state.agents.get(&task.agent).map(AsRef::as_ref);
    let used = context.measured.task_usage(&task.agent).remove(&task.id);
    let addresses: Vec<String> = match task.addresses.is_empty() {
        true => agent.map(|agent| agent.info.ip.to_string()).into_iter().collect(),
        false => task.addresses.iter().map(ToString::to_string).collect(),
    };
    html! {
        section data-key="task" {
            p {
                (task_badge(task)) " for " (age(task.condition_since, context.now)) (silence(context, task))
                @if let Some(reason) = task_reason(context.state, task) { ": " (sentence(&reason)) }
            }
            dl.facts {
                div {
                    dt { "Host" }
                    dd { a href=(agent_url(&task.agent)) { (agent_hostname(agent, &task.agent)) } }
                }
                @if let Some(identity) = &task.identity { div { dt { "Instance" } dd { (identity.name()) } } }
                div { dt { "Addresses" } dd { (addresses.join(", ")) } }
                @if !task.host_ports.is_empty() { div { dt { "Host ports" } dd { (port_links(task, agent)) } } }
                div { dt { "Version" } dd { (task.app.version) } }
                @if let Some(at) = drain_ends_at(context.state, task) {
                    div { dt { "Agent drain" } dd { "stops the task " (until(at, context.now)) } }
                }
                @if let Some(used) = used {
                    div { dt { "CPUs used" } dd { (cores(used.cpus)) " of " (cores(task.app.cpus)) } }
                    div {
                        dt { "Memory used" }
                        dd { (memory_of_bytes(used.mem_bytes)) " of " (memory(task.app.mem as u64)) }
                    }
                }
            }
            @if !task.health.is_empty() {
                ul { @for result in task.health.iter() { (health_result(result, context.now)) } }
            }
        }
    }
}

/// Returns the ports that a task has on its machine. Each is a link, since most of them speak HTTP, unless no program seems to
/// listen there.
pub(super) fn port_links(task: &Task, agent: Option<&Agent>) -> Markup {
    let agent = agent.filter(|_| !task.app.has_unused_port());
    html! {
        @for (number, port) in task.host_ports.iter().take(PORTS_SHOWN).enumerate() {
            @if number > 0 { ", " }
            @if let Some(agent) = agent {
                a href={ "http://" (SocketAddr::new(agent.info.ip, *port)) } rel="noreferrer" { (port) }
            } @else {
                (port)
            }
        }
        @if task.host_ports.len() > PORTS_SHOWN { ", ..." }
    }
}

fn health_result(result: &HealthReport, now: Timestamp) -> Markup {
    html! {
        li data-key=(result.check) {
            "Health check " (result.check + 1) ": "
            @if result.alive {
                (badge("green", "passing"))
            } @else {
                (badge("red", "failing")) ", " (count(result.consecutive_failures as usize, "time")) " in a row"
                @if let Some(cause) = &result.last_failure_cause { ": " (cause) }
                @if let Some(at) = result.last_failure { ", last " (age(at, now)) " ago" }
            }
        }
    }
}

fn task_actions(task: &Task) -> Vec<Action> {
    let (id, short) = (&task.id, short_task(&task.id));
    if let Some(run) = id.run() {
        let url = format!("/v1/jobs/{}/runs/{}/actions/stop", run.job, run.name());
        let command = format!("clusterctl stop {run}");
        return vec![Action::new(
            "Stop the run",
            "Stops its tasks. The run is not retried.",
            "POST",
            url,
            command,
        )];
    }
    let kill = |label, effect: &str, query: &str, option: &str| {
        let command = format!("clusterctl kill {short}{option}");
        Action::new(label, effect, "POST", format!("/v2/tasks/delete{query}"), command)
            .with_body(json!({"ids": [id]}))
    };
    let mut offered = vec![kill("Kill", "Stops the task. Its app starts a replacement.", "", "")];
    if !task.app.per_agent {
        let effect = "Stops the task and scales its app down by one.";
        offered.push(kill("Kill and scale down", effect, "?scale=true", " --scale"));
    }
    offered
}

fn ended(context: &PageContext<'_>, end: &TaskEnd<'_>) -> Markup {
    html! {
        section data-key="task" {
            p {
                (badge("grey", "exited")) " " (age(end.at, context.now)) " ago on "
                a href=(agent_url(end.agent)) { (end.host) }
                @if let Some(code) = end.exit_code { ", exit code " (code) }
                @if !end.reason.is_empty() { ": " (sentence(end.reason)) }
            }
        }
    }
}

/// Returns a form that runs a command in the task and shows what it prints, or the reason why the client may not do it.
fn command_form(context: &PageContext<'_>, id: &TaskId, names: &[&str]) -> Markup {
    let url = format!("/v1/exec/{}", segment(id));
    if let Some(reason) = context.principal.refusal("GET", &url) {
        return html! { p.refused data-key="command" { "Run a command (" (reason) ")" } };
    }
    html! {
        section data-key="command" aria-labelledby="command" data-own data-exec=(url)
            data-line={ "clusterctl exec " (id) } {
            h2 #command { "Run a command" }
            form {
                (containers::choice(context.query, names))
                label { "Command " input type="text" name="command" required autocomplete="off" spellcheck="false"; }
                label { input type="checkbox" name="shell" checked; " in a shell (" code { "sh -c" } ")" }
                button type="submit" { "Run" }
                button type="button" name="stop" hidden { "Stop" }
            }
            p.cut hidden {}
            pre role="log" tabindex="0" aria-label="Output of the command" hidden {}
            p role="status" {}
        }
    }
}
