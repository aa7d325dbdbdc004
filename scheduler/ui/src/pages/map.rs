//! The map of machines: a box for each agent with what is reserved and what is used, grouped by an attribute. A free
//! place is where the light part of the upper bar is long, since tasks are placed by what is reserved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use maud::{Markup, html};
use state::Agent;

use super::agents::conditions;
use crate::context::PageContext;
use crate::parts::elements::{bar, cores, count, memory, select};
use crate::parts::layout::Page;
use crate::route::agent_url;

/// Number of agents that are drawn. Each takes about 1 kB, and no page may have more than 1 MB. The list of agents has pages for
/// more.
const AGENTS_MAX: usize = 800;
/// Number of attributes by which the map offers to group them. Agents choose their names, of up to 1 kB.
const ATTRIBUTES_OFFERED_MAX: usize = 100;

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let (agents, query) = (&context.state.agents, context.query);
    let names = agents.values().take(AGENTS_MAX).flat_map(|agent| agent.info.attributes.keys());
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    let offered = names.iter().take(ATTRIBUTES_OFFERED_MAX).map(|name| (*name, *name));
    let options: Vec<(&str, &str)> = [("", "nothing")].into_iter().chain(offered).collect();
    let by = query.get("by").unwrap_or_default();
    let mut groups: BTreeMap<&str, Vec<&Arc<Agent>>> = BTreeMap::new();
    let mut drawn: Vec<&Arc<Agent>> = agents.values().take(AGENTS_MAX).collect();
    drawn.sort_by(|one, other| one.info.hostname.cmp(&other.info.hostname));
    for agent in drawn {
        let value = agent.info.attributes.get(by).map_or("", String::as_str);
        groups.entry(value).or_default().push(agent);
    }
    let content = html! {
        h1 data-key="title" { "Map" }
        form.filter data-key="filter" action="/ui/map" data-live {
            (select(query, "by", "Group by", &options))
            button type="submit" { "Show" }
        }
        p.quiet data-key="legend" {
            "Each box is a machine: CPUs above, memory below. The thick bar is reserved, the thin one used. \
             A task fits where enough is not reserved."
        }
        @for (value, agents) in &groups {
            section data-key={ "group " (value) } {
                @if !by.is_empty() { h2 { @if value.is_empty() { "without " (by) } @else { (by) " " (value) } } }
                ul.map { @for agent in agents { (machine(context, agent)) } }
            }
        }
        @if agents.len() > AGENTS_MAX {
            p data-key="more" {
                "And " (count(agents.len() - AGENTS_MAX, "agent")) " more: " a href="/ui/agents" { "all agents" }
            }
        }
    };
    Page::new("Map", "agent:", content)
}

fn machine(context: &PageContext<'_>, agent: &Agent) -> Markup {
    // The worst is the first. It must not hide the others, such as a drain.
    let conditions = conditions(context, agent);
    let words: Vec<&str> = conditions.iter().map(|(_, word, _)| *word).collect();
    let well = if context.has_measurements() { "green" } else { "grey" };
    let colour = conditions.first().map_or(well, |(colour, ..)| *colour);
    let free = agent.free();
    let free_text =
        format!("{} CPUs and {} free", cores(free.cpus_milli as f64 / 1000.0), memory(free.mem_mib));
    let used = context.measured.machine_usage(&agent.id);
    let used_cpus = used.map(|used| used.cpus * 1000.0);
    let used_mem = used.map(|used| used.mem_bytes as f64 / f64::from(1 << 20));
    let capacity = &agent.info.capacity;
    html! {
        li data-key=(agent.id) {
            a.machine.{ "edge-" (colour) } href=(agent_url(&agent.id)) title=(free_text) {
                span { (agent.info.hostname) }
                @if !words.is_empty() { span.quiet { (words.join(", ")) } }
                (two_bars("CPUs", agent.reserved.cpus_milli as f64, used_cpus, capacity.cpus_milli as f64))
                (two_bars("Memory", agent.reserved.mem_mib as f64, used_mem, capacity.mem_mib as f64))
            }
        }
    }
}

/// Returns a bar of what is reserved, and a thin one of what is used. That one is empty if the use is not known.
fn two_bars(name: &str, reserved: f64, used: Option<f64>, capacity: f64) -> Markup {
    let percent = |amount: f64| (amount / capacity.max(1.0) * 100.0).round();
    let text = |word: &str, amount: f64| format!("{name}: {} % {word}", percent(amount));
    let used_text = used.map_or_else(|| format!("{name}: use not known"), |used| text("used", used));
    let used_part = used.map(|used| ("used", used));
    html! {
        (bar(Some(&text("reserved", reserved)), capacity, &[("reserved", reserved)]))
        (bar(Some(&used_text), capacity, used_part.as_slice()))
    }
}
