//! The latest events, one sentence for each. Programs get them from `/v2/events`.

use std::fmt::Display;

use base::ids::TaskId;
use maud::{Markup, html};
use state::{Agent, Deployment, Event, Presence, RunOutcome, Scheduling, Task, short_task};

use super::app::task_badge;
use super::shares::eviction_line;
use super::task::owner_link;
use crate::context::PageContext;
use crate::parts::elements::{age, badge, list_status, sentence};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{agent_url, app_url, job_url, task_url};

/// Number of events that are listed.
const EVENTS_MAX: usize = 200;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let text = context.query.get("q").unwrap_or_default().trim().to_lowercase();
    // Lines have the short ids of tasks.
    let wanted = text.parse::<TaskId>().map_or_else(|_| text.clone(), |task| short_task(&task));
    let events = context.latest.iter().flat_map(|entry| {
        let lines = entry.events.iter().enumerate().rev();
        lines.filter_map(move |(number, event)| Some((entry, number, event_line(event)?)))
    });
    let events =
        events.filter(|(.., line)| wanted.is_empty() || visible_text(line).to_lowercase().contains(&wanted));
    let events: Vec<_> = events.take(EVENTS_MAX).collect();
    let content = html! {
        (Masthead::named("Events"))
        form.filter data-key="filter" action="/ui/events" data-live {
            label { "Filter " input type="search" name="q" value=(text) placeholder="id or word"; }
            button type="submit" { "Show" }
        }
        section data-key="events" {
            (list_status(events.len(), "event", !text.is_empty()))
            ul.events {
                @for (entry, number, line) in &events {
                    li data-key={ (entry.index) "." (number) } { span.quiet { (age(entry.at, context.now)) " ago" } " " span { (line) } }
                }
            }
        }
        p.quiet.note data-key="more" {
            "The last " (EVENTS_MAX) " events since this master started. "
            code { "clusterctl events" } " prints them as they happen."
        }
    };
    Page::new("Events", "app: job: agent: master:", content)
}

/// Returns what people see of a line.
fn visible_text(line: &Markup) -> String {
    // `maud` escapes a `>` in texts and attributes, so each one that is left ends a tag.
    let parts = line.0.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text));
    let text: String = parts.collect();
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

/// Says what has happened; `None` if it says nothing to people.
fn event_line(event: &Event) -> Option<Markup> {
    let app = |app: &base::ids::AppId| link(app_url(app), app);
    Some(match event {
        Event::AppPut { id, created, .. } => {
            html! { (app(id)) @if *created { " was created" } @else { " was changed" } }
        }
        Event::Autoscaled { id, decision } => html! { (app(id)) " was scaled " (decision) },
        Event::AppRemoved { app: definition } => html! { (definition.id) " was removed" },
        Event::TaskPlaced { task } => html! { (task_link(task)) " was placed" },
        Event::TaskStartable { task } => html! { (task_link(task)) " starts" },
        Event::TaskKill { task, reason } => html! { (task_link(task)) " is stopping " (reason.text()) },
        Event::TaskChanged { task, message } => html! {
            (task_link(task)) " is " (task_badge(task))
            @if !message.is_empty() { ": " (sentence(message)) }
        },
        Event::TaskHealth { task, before } => match task.health_verdict() {
            // Only the result of one check has changed, or the task is not watched any more.
            verdict if verdict == before.health_verdict() => return None,
            Some(true) => html! { (task_link(task)) " is healthy" },
            Some(false) => html! { (task_link(task)) " is " (badge("red", "unhealthy")) },
            None => return None,
        },
        Event::TaskEnded { task, state, message, .. } => html! {
            (task_link(task)) " exited: " (format!("{state:?}").to_lowercase())
            @if !message.is_empty() { ", " (sentence(message)) }
        },
        Event::Evicted { eviction } => html! { (owner_link(&eviction.task)) ": " (eviction_line(eviction)) },
        Event::QuotaChanged { group } => {
            html! { a href="/ui/quotas" { "The quota of " (group) } " was set or removed" }
        }
        Event::AgentJoined { agent } => html! { (agent_link(agent)) " has registered" },
        Event::AgentLost { agent } => html! { (agent_link(agent)) " is " (badge("red", "lost")) },
        Event::SchedulingChanged { agent } if agent.presence == Presence::NotLost => {
            let change = match agent.scheduling {
                Scheduling::Eligible => " accepts tasks again",
                Scheduling::Cordoned => " was cordoned",
                Scheduling::Draining { .. } => " is draining",
            };
            html! { (agent_link(agent)) (change) }
        }
        Event::OpeningsChanged => html! { a href="/ui/network#firewall" { "The firewall" } " has changed" },
        Event::TimeSetBack => html! { "The cluster's time was set back" },
        Event::MastersChanged => html! { a href="/ui/masters" { "The masters" } " have changed" },
        Event::DeploymentStarted { deployment } => html! { (deployment_name(deployment)) " started" },
        Event::DeploymentStopped { deployment } => {
            html! { (deployment_name(deployment)) " was " (badge("orange", "stopped")) " by a failure" }
        }
        Event::DeploymentDone { deployment } => html! { (deployment_name(deployment)) " is complete" },
        Event::DeploymentCancelled { deployment, .. } => {
            html! { (deployment_name(deployment)) " was cancelled" }
        }
        Event::JobChanged { id } => {
            html! { "Job " (link(job_url(id), id)) " was created, changed or removed" }
        }
        Event::RunEnded { run } => {
            let outcome = match run.outcome {
                RunOutcome::Succeeded => " has succeeded",
                RunOutcome::Failed => " has failed",
                RunOutcome::Stopped(_) => " was stopped",
            };
            html! { "Run " (link(job_url(&run.info.id.job), &run.info.id)) (outcome) }
        }
        _ => return None,
    })
}

fn link(url: String, text: &impl Display) -> Markup {
    html! { a href=(url) { (text) } }
}

fn task_link(task: &Task) -> Markup {
    let url = task_url(&task.id, Some(&task.agent));
    html! { "Task " (link(url, &short_task(&task.id))) " of " (owner_link(&task.id)) }
}

fn agent_link(agent: &Agent) -> Markup {
    html! { "Agent " (link(agent_url(&agent.id), &agent.info.hostname)) }
}

fn deployment_name(deployment: &Deployment) -> Markup {
    let mut actions = deployment.actions().map(|action| &action.app);
    let first = actions.next();
    let has_others = first.is_some_and(|first| actions.any(|app| app != first));
    html! {
        "The deployment of "
        @if let Some(app) = first { (link(app_url(app), app)) }
        @if has_others { " and others" }
    }
}
