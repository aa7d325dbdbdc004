//! The list of machines with what the loss of each would do, and what the pages about machines share: their tabs, and their summary
//! on the overview.

use api::{ClusterStatus, MachineForecast, MachineInfo};
use maud::{Markup, html};
use views::json::machines::{agent_of, forecasts, machine_list};

use super::agents::{condition_list, severity_rank};
use crate::context::PageContext;
use crate::parts::action::{Action, actions};
use crate::parts::elements::TableColumn::Text;
use crate::parts::elements::{TableColumn, TableRow, badge, count, list_page, memory, table};
use crate::parts::heading::{Masthead, tabs};
use crate::parts::layout::Page;
use crate::route::{agent_url, segment};

/// Number of machines on the overview, which has to stay small.
const MACHINES_SHOWN: usize = 8;
/// Number of machines whose forecasts a page has. Each is a placement of all their tasks.
const FORECASTS_SHOWN: usize = 10;
const COLUMNS: [TableColumn; 7] = [
    Text("Name"),
    Text("State"),
    Text("Roles"),
    Text("Addresses"),
    Text("SSH"),
    Text("Memory needed"),
    Text("Actions"),
];

/// Returns the list of machines.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let PageContext { state, measured, .. } = *context;
    let all = machine_list(state, measured, context.masters.unwrap_or_default());
    let shown = list_page(&all.machines, "/ui/machines", context.query);
    let may_see = context.principal.refusal("GET", "/v1/forecast").is_none() && all.machines.len() > 1;
    let is_small = |it: &MachineInfo| {
        it.agent.as_ref().is_none_or(|it| it.task_count <= diagnosis::limits::FORECAST_TASKS_MAX)
    };
    let chosen =
        shown.items.iter().filter(|it| may_see && it.state != "down" && is_small(it)).take(FORECASTS_SHOWN);
    let options = context.options.control.plan_options(measured.conditions.of_agents(), context.now);
    let forecasts = forecasts(state, measured, &all, chosen, options);
    let content = html! {
        (heading("Machines"))
        section data-key="machines" { (table(&COLUMNS, shown.items.iter().map(|machine| row(context, machine)))) }
        (shown.links)
        @for (number, forecast) in forecasts.iter().enumerate() { (forecast_section(number, forecast)) }
    };
    Page::new("Machines", "agent: master:", content)
}

fn row(context: &PageContext<'_>, machine: &MachineInfo) -> TableRow {
    let (agent, id) = (agent_of(context.state, machine), &machine.id);
    let colour = match &*machine.state {
        "up" => "green",
        "down" => "red",
        _ => "grey",
    };
    let volumes = match agent {
        Some(agent) if machine.state == "down" => {
            let claims = context.state.volumes_with_data().filter(|claim| claim.agent == agent.id);
            super::data_names::volume_names(context.state, claims.map(AsRef::as_ref))
        }
        _ => String::new(),
    };
    let data = if volumes.is_empty() {
        volumes
    } else {
        format!(
            " These volumes switch to their mirrors, without the writes since their last snapshots: {volumes}."
        )
    };
    let removal = Action::new(
        "Remove",
        format!(
            "Confirms that the machine is off and stays off.{data} Its tasks start elsewhere, and its master leaves. Repeat this if \
             the machine is still listed afterwards."
        ),
        "DELETE",
        format!("/v1/machines/{}?machineIsOff=true", segment(id)),
        format!("clusterctl machines remove {id} --machine-is-off"),
    );
    let cells = vec![
        html! { @if let Some(agent) = agent { a href=(agent_url(&agent.id)) { (machine.name) } } @else { (machine.name) } },
        badge(colour, &machine.state),
        html! { (machine.roles.join(", ")) },
        html! { (machine.ip) @for ip in machine.public_ips.iter().filter(|ip| **ip != machine.ip) { br; (ip) } },
        html! { (machine.ssh.as_deref().unwrap_or_default()) },
        html! { @if let Some(agent) = agent { (memory(machine.expected_mem)) " of " (memory(agent.info.capacity.mem_mib)) } },
        actions(context.principal, &(machine.state == "down").then(|| removal.confirmed_by(&machine.name))),
    ];
    TableRow { key: id.clone(), cells }
}

fn forecast_section(number: usize, MachineForecast { machine, effects }: &MachineForecast) -> Markup {
    let id = format!("loss-{number}");
    html! {
        section data-key=(id) aria-labelledby=(id) {
            h2 id=(id) { "If " (machine) " is lost" }
            @if effects.is_empty() { p { "Nothing runs there." } }
            @for effect in effects {
                @let (colour, word) = match &*effect.outcome {
                    "serves" => ("green", "serves"),
                    "down" => ("red", "down"),
                    "doesNotFit" => ("red", "no room"),
                    _ => ("orange", "pauses"),
                };
                p { (badge(colour, word)) " " b { (effect.name) } " " (effect.text) "." }
            }
        }
    }
}

/// Returns the top of a page about machines. `shown` is the name of its tab.
pub(super) fn heading(shown: &str) -> Masthead {
    let all = ["Machines", "Agents", "Masters", "Map", "Network"];
    let below = tabs(all.map(|name| (name, format!("/ui/{}", name.to_lowercase()), name == shown)));
    Masthead { below, ..Masthead::named("Machines") }
}

/// Returns the section of the overview. Machines with problems come first.
pub(super) fn summary(context: &PageContext<'_>, status: &ClusterStatus, capacity: &Markup) -> Markup {
    let mut agents: Vec<_> = context.state.agents.values().collect();
    agents.sort_by_cached_key(|&agent| (severity_rank(context, agent), &agent.info.hostname));
    // Only the leader knows which masters are reachable.
    let is_reach_known = context.masters.unwrap_or_default().iter().any(|master| master.reachable.is_some());
    html! {
        section data-key="machines" aria-labelledby="machines" {
            div.row {
                h2 #machines { "Machines" }
                a href="/ui/agents" { "Agents: " (status.agents.up) "/" (status.agents.total) " connected" }
                @if let Some(masters) = &status.masters {
                    a href="/ui/masters" {
                        "Masters: "
                        @if is_reach_known { (masters.up) "/" (masters.total) " reachable" } @else { (count(masters.total, "member")) }
                    }
                }
                span.quiet {
                    "Tasks: " (status.tasks.up) " running"
                    @if let Some(silent) = status.tasks_silent { ", " (silent) " unknown" }
                }
            }
            ul.map {
                @for agent in agents.iter().take(MACHINES_SHOWN) {
                    li data-key=(agent.id) {
                        a.machine href=(agent_url(&agent.id)) {
                            b { (agent.info.hostname) }
                            span { (condition_list(context, agent, false)) " " (count(agent.tasks.len(), "task")) }
                        }
                    }
                }
            }
            @if agents.len() > MACHINES_SHOWN { p { a href="/ui/agents" { "All " (agents.len()) " machines" } } }
            @if let Some(forecast) = &status.forecast { p { a href="/ui/machines" { "If a machine is lost" } ", " (forecast) "." } }
            (capacity)
        }
    }
}
