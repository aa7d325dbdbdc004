//! The list of agents, and the page of an agent with its condition, its tasks, and what it is asked to do.

use std::cmp::Reverse;
use std::sync::Arc;

use api::UsageInfo;
use base::ids::AgentId;
use diagnosis::reasons::SuggestedCommand;
use diagnosis::waits::{stays_because, stays_if_drained};
use maud::{Markup, html};
use spec::wire::MachineConditions;
use state::{Agent, Presence, Scheduling, State, Task, short_task};
use views::json::measured_agents::scheduling;

use super::app::task_badge;
use super::overview::{amounts, memory_amounts};
use crate::context::PageContext;
use crate::parts::action::{Action, FieldTarget, buttons};
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{
    TableColumn, TableRow, age, badge, cores, count, list_page, list_status, memory_of_bytes, select,
    sentence, sentence_with, table, until,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::{agent_url, app_url, job_url, segment, task_url};

/// The columns of the list.
const COLUMNS: [TableColumn; 6] =
    [Text("Host"), Text("State"), Number("Tasks"), Text("CPUs"), Text("Memory"), Text("Version")];
/// Number of reasons that are named why tasks would stay on an agent.
const REASONS_NAMED_MAX: usize = 3;
/// Number of apps and jobs that are named because their data is on an agent.
const OWNERS_NAMED_MAX: usize = 5;
/// The columns of the tasks of an agent.
const TASK_COLUMNS: [TableColumn; 6] =
    [Text("Task"), Text("Owner"), Text("State"), Number("CPUs used"), Number("Memory used"), Text("Age")];
/// The orders of the list, with their names in the query.
const ORDERS: [(&str, &str); 5] = [
    ("", "Problems first"),
    ("host", "Name"),
    ("tasks", "Most tasks"),
    ("cpus", "Least free CPUs"),
    ("mem", "Least free memory"),
];

/// Returns what keeps new tasks away from an agent or is wrong with its machine, the worst first: a colour, a word and a reason.
pub(super) fn conditions(
    context: &PageContext<'_>,
    agent: &Agent,
) -> Vec<(&'static str, &'static str, String)> {
    if let Some(reason) = context.measured.conditions.refusal(&agent.id) {
        return vec![("red", "rejected", reason.to_owned())];
    }
    if agent.presence == Presence::Lost {
        let reason = match agent.tasks.len() {
            0 => "no tasks".to_owned(),
            1 => "1 task unreachable".to_owned(),
            count => format!("{count} tasks unreachable"),
        };
        return vec![("red", "lost", reason)];
    }
    let silent = context.measured.conditions.silent_seconds(&agent.id);
    let silent = silent.map(|seconds| ("red", "unresponsive", format!("for {seconds} s")));
    let machine = context.measured.conditions.machine(&agent.id).cloned().unwrap_or_default();
    let MachineConditions { docker, disk, memory, dns, limits, processes, network, logs, firewall, .. } =
        machine;
    let machine = [
        ("docker", docker),
        ("disk", disk),
        ("memory", memory),
        ("processes", processes),
        ("DNS", dns),
        ("network", network),
        ("firewall", firewall),
        ("logs", logs),
    ];
    let machine = machine.into_iter().filter_map(|(part, reason)| Some(("orange", part, reason?)));
    let limits = limits.map(|reason| ("grey", "no limits", reason));
    let closed = match agent.scheduling {
        Scheduling::Eligible => None,
        Scheduling::Cordoned => Some(("cordoned", "accepts no new tasks")),
        Scheduling::Draining { .. } if agent.tasks.is_empty() => Some(("drained", "no tasks left")),
        Scheduling::Draining { .. } => Some(("draining", "moving tasks to other agents")),
    };
    let closed = closed.map(|(state, text)| ("grey", state, text.to_owned()));
    silent.into_iter().chain(machine).chain(closed).chain(limits).collect()
}

/// Like [`sentence`]. A command for an agent is followed by a link to the page of the agent, which has a button for the same, and
/// one that runs a job by a link to the editor.
pub(super) fn sentence_with_links(state: &State, text: &str, commands: &[&SuggestedCommand]) -> Markup {
    sentence_with(text, |code| {
        let command = commands.iter().find(|command| command.to_string() == code);
        html! {
            @if let Some(agent) = command.and_then(|command| state.agents.get(command.agent()?)) {
                " (or open " a href=(agent_url(&agent.id)) { (agent.info.hostname) } ")"
            }
            @if command == Some(&&SuggestedCommand::RunJob) { " (or " a href="/ui/new-job" { "New job" } ")" }
        }
    })
}

/// Sorts agents by their worst condition.
pub(super) fn severity_rank(context: &PageContext<'_>, agent: &Agent) -> u8 {
    match conditions(context, agent).first().map(|(colour, ..)| *colour) {
        Some("red") => 0,
        Some("orange") => 1,
        Some(_) => 2,
        None => 3,
    }
}

pub(super) fn condition_list(context: &PageContext<'_>, agent: &Agent, with_reasons: bool) -> Markup {
    let conditions = conditions(context, agent);
    html! {
        @if conditions.is_empty() {
            @if context.has_measurements() { (badge("green", "ready")) } @else { (badge("grey", "connected")) }
        }
        @for (colour, word, reason) in &conditions { (badge(colour, word)) " " @if with_reasons { (reason) " " } }
    }
}

/// Returns the page with all agents that match the filter.
pub(super) fn list_page_of_agents(context: &PageContext<'_>) -> Page {
    let query = context.query;
    let text = query.get("q").unwrap_or_default().trim().to_lowercase();
    let agents = context.state.agents.values().filter(|agent| matches(agent, &text));
    let mut agents: Vec<&Arc<Agent>> = agents.collect();
    // Agents that the chosen order does not distinguish are found by their names.
    agents.sort_by(|one, other| one.info.hostname.cmp(&other.info.hostname));
    match query.get("sort").unwrap_or_default() {
        "host" => {}
        "tasks" => agents.sort_by_key(|agent| Reverse(agent.tasks.len())),
        "cpus" => agents.sort_by_key(|agent| agent.free().cpus_milli),
        "mem" => agents.sort_by_key(|agent| agent.free().mem_mib),
        _ => agents.sort_by_cached_key(|agent| severity_rank(context, agent)),
    }
    let shown = list_page(&agents, "/ui/agents", query);
    let content = html! {
        (super::machines::heading("Agents"))
        form.filter data-key="filter" action="/ui/agents" data-live {
            label {
                "Filter "
                input type="search" name="q" value=(text) placeholder="host, address or rack=r1";
            }
            (select(query, "sort", "Sort", &ORDERS))
            button type="submit" { "Show" }
        }
        section data-key="agents" {
            (list_status(agents.len(), "agent", !text.is_empty()))
            @if context.state.agents.is_empty() {
                p {
                    a href="/docs/cluster#add-more-agents" { "How to add a machine" } ". "
                    code { "clusterctl agent --help" } " lists all options."
                }
            }
            @if !agents.is_empty() {
                (table(&COLUMNS, shown.items.iter().map(|agent| agent_row(context, agent))))
            }
        }
        (shown.links)
    };
    Page::new("Machines", "agent:", content)
}

/// Whether the host name, the address, the id or an attribute of an agent contains a text in lower case.
fn matches(agent: &Agent, text: &str) -> bool {
    let contains = |part: &str| part.to_lowercase().contains(text);
    let mut attributes = agent.info.attributes.iter();
    contains(&agent.info.hostname)
        || contains(&agent.info.ip.to_string())
        || contains(agent.id.as_str())
        || attributes.any(|(name, value)| contains(&format!("{name}={value}")))
}

fn agent_row(context: &PageContext<'_>, agent: &Agent) -> TableRow {
    let cells = vec![
        html! { a href=(agent_url(&agent.id)) { (agent.info.hostname) } },
        condition_list(context, agent, true),
        html! { (agent.tasks.len()) },
        cpu_amounts(context, agent),
        mem_amounts(context, agent),
        html! { (agent.info.version) },
    ];
    TableRow { key: agent.id.to_string(), cells }
}

fn cpu_amounts(context: &PageContext<'_>, agent: &Agent) -> Markup {
    let used = context.measured.machine_usage(&agent.id).map(|used| used.cpus);
    let all = |milli: u64| milli as f64 / 1000.0;
    amounts("CPUs", all(agent.reserved.cpus_milli), used, all(agent.info.capacity.cpus_milli), cores)
}

fn mem_amounts(context: &PageContext<'_>, agent: &Agent) -> Markup {
    let used = context.measured.machine_usage(&agent.id).map(|used| used.mem_bytes);
    memory_amounts(agent.reserved.mem_mib, used, agent.info.capacity.mem_mib)
}

/// Returns the page of an agent.
pub(super) fn page(context: &PageContext<'_>, id: &str) -> Page {
    let id = AgentId::new(id);
    let Some(agent) = context.state.agents.get(&id) else {
        return Page::missing(&format!("The agent {id}"));
    };
    if context.query.get("check") == Some("drain") {
        return drain_check(context, agent);
    }
    let info = &agent.info;
    let runtimes = [("Docker", &info.runtimes.docker), ("Processes", &info.runtimes.process)];
    let volumes = context.state.volumes_with_data().filter(|claim| claim.agent == agent.id);
    let content = html! {
        (heading(context, agent))
        section data-key="machine" {
            (cpu_amounts(context, agent))
            (mem_amounts(context, agent))
            dl.facts {
                div { dt { "Address" } dd { (info.ip) } }
                div { dt { "ID" } dd { code { (agent.id) } } }
                div { dt { "Version" } dd { (info.version) } }
                @if info.runtimes.hollow { div { dt { "Tasks" } dd { "simulated" } } }
                @for (name, reason) in runtimes {
                    div { dt { (name) } dd { (reason.as_deref().unwrap_or("available")) } }
                }
                @if !info.role.is_empty() { div { dt { "Reserved for role" } dd { (info.role) } } }
                @for (name, value) in &info.attributes { div { dt { (name) } dd { (value) } } }
            }
        }
        (super::recoveries::section(context, volumes.map(AsRef::as_ref)))
        (tasks(context, agent))
    };
    Page::new(info.hostname.as_str(), format!("agent:{id}"), content)
}

fn heading(context: &PageContext<'_>, agent: &Agent) -> Masthead {
    // What the list says last is its scheduling.
    let is_closed = agent.presence == Presence::NotLost && agent.scheduling != Scheduling::Eligible;
    let since = age(if is_closed { agent.scheduling_since } else { agent.presence_since }, context.now);
    Masthead {
        crumb: html! { a href="/ui/agents" { "Machines" } },
        name: html! { (agent.info.hostname) },
        state: html! {
            p {
                (condition_list(context, agent, true))
                @if is_closed && agent.is_draining() { " (drain started " (since) " ago)" } @else if context.measured.conditions.silent_seconds(&agent.id).is_none() { " for " (since) }
            }
        },
        tools: buttons(context.principal, &agent_actions(context, agent)),
        below: drain_deadline(context, agent),
    }
}

/// Says when the tasks that a drained agent still has are ended.
pub(super) fn drain_deadline(context: &PageContext<'_>, agent: &Agent) -> Markup {
    let deadline = scheduling(agent).deadline.filter(|_| !agent.tasks.is_empty());
    html! {
        @if let Some(deadline) = deadline {
            p data-key="deadline" { "Remaining tasks stop " (until(deadline, context.now)) }
        }
    }
}

/// Returns the page with what a person should know before the agent is drained: that tasks find no other one. To find that, all
/// its tasks are placed, which takes too long for a page that is made again whenever they change.
fn drain_check(context: &PageContext<'_>, agent: &Agent) -> Page {
    let options = context.options.control.plan_options(context.measured.conditions.of_agents(), context.now);
    let reasons = stays_if_drained(context.state, &agent.id, options).into_iter();
    let mut reasons: Vec<String> =
        reasons.map(|(owner, reason)| format!("{owner}, because {reason}")).collect();
    let staying = reasons.len();
    reasons.sort();
    reasons.dedup();
    let others = reasons.len().saturating_sub(REASONS_NAMED_MAX);
    reasons.truncate(REASONS_NAMED_MAX);
    if others > 0 {
        reasons.push(format!("and {others} more"));
    }
    let title = format!("Drain {}", agent.info.hostname);
    let content = html! {
        h1 { (title) }
        @if staying > 0 {
            p #question {
                (staying) " of " (count(agent.tasks.len(), "task"))
                " cannot move to another agent now, and will be stopped at the deadline: " (reasons.join("; ")) "."
            }
        }
    };
    Page::new(title, "", content)
}

pub(super) fn agent_actions(context: &PageContext<'_>, agent: &Agent) -> Vec<Action> {
    let shared_hosts = Agent::shared_hosts(context.state.agents.values());
    let (host, url) = (agent.name_in_commands(&shared_hosts), format!("/v2/agents/{}", segment(&agent.id)));
    let action = |label, effect: &str, verb: &str| {
        let command = format!("clusterctl agents {verb} {host}");
        Action::new(label, effect, "POST", format!("{url}/{verb}"), command)
    };
    let mut offered = Vec::new();
    if agent.scheduling != Scheduling::Eligible {
        offered.push(action("Resume", "Allows new tasks on this machine again.", "resume"));
    }
    if !agent.is_draining() {
        let effect =
            "Moves its tasks to other agents, and places no new ones on it. Replacements start first.";
        let drain = action("Drain", effect, "drain");
        let command = format!("{} --deadline {{deadline}}s", drain.command);
        let question_url = Some(format!("{}?check=drain", agent_url(&agent.id)));
        let drain = Action { command, question_url, ..drain };
        let label = "Stop remaining tasks after (seconds)";
        offered.push(drain.with_field(FieldTarget::Query, "deadline", label, 3600));
    }
    if agent.scheduling == Scheduling::Eligible {
        offered.push(action(
            "Cordon",
            "Blocks new tasks on this machine. Existing tasks keep running.",
            "cordon",
        ));
    }
    let is_silent = context.measured.conditions.silent_seconds(&agent.id).is_some();
    if is_silent || agent.presence == Presence::Lost {
        if context.state.tasks_on(&agent.id).any(|task| task.can_move()) {
            let effect = "Confirms that the machine is off: its tasks restart elsewhere immediately. Apps with volumes there wait for it.";
            offered.push(action("Machine is off", effect, "off"));
        }
        let command = format!("clusterctl agents remove {host}");
        let effect = "Removes an agent that will not return. Its tasks start on other agents.";
        let owners = context.state.owners_of_data_on(&agent.id);
        offered.push(if owners.is_empty() {
            Action::new("Forget", effect, "DELETE", url.clone(), command)
        } else {
            let claims = context.state.volumes.values().filter(|claim| claim.agent == agent.id);
            let given_up = super::data_names::volume_names(context.state, claims.map(AsRef::as_ref));
            let effect = format!(
                "{effect} This data is given up, and its tasks restart with empty volumes: {given_up}. It is refused if one of \
                 them has another copy or a backup."
            );
            let (url, command) = (format!("{url}?wipe=true"), format!("{command} --wipe"));
            Action::new("Forget", effect, "DELETE", url, command).confirmed_by(host)
        });
    }
    offered
}

fn tasks(context: &PageContext<'_>, agent: &Agent) -> Markup {
    let tasks: Vec<&Arc<Task>> = context.state.tasks_on(&agent.id).collect();
    let (path, used) = (agent_url(&agent.id), context.measured.task_usage(&agent.id));
    let shown = list_page(&tasks, &path, context.query);
    html! {
        section data-key="tasks" aria-labelledby="tasks" {
            h2 #tasks { "Tasks" }
            @if tasks.is_empty() { p { "No tasks." } } @else {
                (table(&TASK_COLUMNS, shown.items.iter().map(|task| task_row(context, task, used.get(&task.id)))))
            }
            (shown.links)
            @let owners = Vec::from_iter(context.state.owners_of_data_on(&agent.id));
            @if !owners.is_empty() {
                p data-key="data" {
                    "Capacity stays reserved for persistent volumes of "
                    (owners[..owners.len().min(OWNERS_NAMED_MAX)].join(", "))
                    @if owners.len() > OWNERS_NAMED_MAX { " and others" }
                    ", even without a task."
                }
            }
        }
    }
}

fn task_row(context: &PageContext<'_>, task: &Task, used: Option<&UsageInfo>) -> TableRow {
    let owner = html! {
        @if let Some(app) = task.id.app() { a href=(app_url(app)) { (app) } }
        @if let Some(run) = task.id.run() { a href=(job_url(&run.job)) { "job " (run.job) } }
        @if let Some(identity) = &task.identity { ", " (identity.name()) }
    };
    let (reports, conditions) = (&context.measured.queue_reports, &context.measured.conditions);
    let state = html! {
        (task_badge(task))
        @if let Some(reason) = stays_because(context.state, task, reports, conditions, context.now) {
            " stays: " (sentence(&reason))
        }
    };
    let cells = vec![
        html! { a href=(task_url(&task.id, None)) { (short_task(&task.id)) } },
        owner,
        state,
        html! { @if let Some(used) = used { (cores(used.cpus)) } },
        html! { @if let Some(used) = used { (memory_of_bytes(used.mem_bytes)) } },
        age(task.condition_since, context.now),
    ];
    TableRow { key: task.id.to_string(), cells }
}
