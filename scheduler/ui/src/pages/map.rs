//! The map of machines: a box for each agent, grouped by an attribute. Its tasks are blocks as wide as what they reserve, in the
//! colours of their groups. The empty part of a box is where a task fits, since tasks are placed by what is reserved.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::ids::Owner;
use maud::{Markup, html};
use spec::primitives::resources::Resources;
use state::{Agent, Presence, Task};

use super::agents::conditions;
use crate::context::PageContext;
use crate::parts::elements::{bar, cores, count, empty, legend, memory, select};
use crate::parts::layout::Page;
use crate::route::agent_url;

/// Number of agents that are drawn. Each takes up to 1 kB, and no page may have more than 1 MB. The list of agents has pages for
/// more.
const AGENTS_MAX: usize = 800;
/// Number of attributes by which the map offers to group them. Agents choose their names, of up to 1 kB.
const ATTRIBUTES_OFFERED_MAX: usize = 100;
/// Number of tasks that have blocks of their own, in a page and on a machine. Beyond, those of one colour are one block.
const BLOCKS_MAX: usize = 2_000;
const BLOCKS_OF_MACHINE_MAX: usize = 60;
/// Number of characters of a name that a block shows on hover.
const TITLE_CHARS_MAX: usize = 60;
/// The colours of the largest groups, and last that of all others.
const TONES: [&str; 8] = ["tone-0", "tone-1", "tone-2", "tone-3", "tone-4", "tone-5", "tone-6", "tone-7"];
const OTHERS: usize = TONES.len() - 1;
/// Width of a machine in the units of its picture.
const WIDTH: f64 = 1000.0;

/// How tasks are drawn.
struct MapScale<'a> {
    /// Whether blocks stand for memory, and not for CPUs.
    is_memory: bool,
    /// The group whose parts have colours; empty for the root.
    within: &'a str,
    /// The parts that have colours, in the order of [`TONES`].
    coloured: Vec<String>,
    /// Whether each task has a block.
    is_detailed: bool,
}

impl MapScale<'_> {
    fn size(&self, resources: &Resources) -> u64 {
        if self.is_memory { resources.mem_mib } else { resources.cpus_milli }
    }

    fn format(&self, size: u64) -> String {
        if self.is_memory { memory(size) } else { format!("{} CPUs", cores(size as f64 / 1000.0)) }
    }

    /// Returns the group or the app directly in `within` that a path belongs to.
    fn part<'p>(&self, path: &'p str) -> Option<&'p str> {
        let inner = path.strip_prefix(self.within)?.strip_prefix('/')?;
        Some(&path[..self.within.len() + 1 + inner.find('/').unwrap_or(inner.len())])
    }

    fn tone(&self, path: &str) -> usize {
        self.part(path).and_then(|part| self.coloured.iter().position(|one| one == part)).unwrap_or(OTHERS)
    }
}

fn owner(task: &Task) -> &Owner {
    &task.id.instance.owner
}

/// Returns the page.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let (agents, query) = (&context.state.agents, context.query);
    let names = agents.values().take(AGENTS_MAX).flat_map(|agent| agent.info.attributes.keys());
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    let offered = names.iter().take(ATTRIBUTES_OFFERED_MAX).map(|name| (*name, *name));
    let options: Vec<(&str, &str)> = [("", "nothing")].into_iter().chain(offered).collect();
    let by = query.get("by").unwrap_or_default();
    let mut drawn: Vec<&Arc<Agent>> = agents.values().take(AGENTS_MAX).collect();
    drawn.sort_by(|one, other| one.info.hostname.cmp(&other.info.hostname));
    let scale = scale(context, &drawn);
    let mut groups: BTreeMap<&str, Vec<&Arc<Agent>>> = BTreeMap::new();
    for agent in drawn {
        let value = agent.info.attributes.get(by).map_or("", String::as_str);
        groups.entry(value).or_default().push(agent);
    }
    let content = html! {
        (super::machines::heading("Map"))
        form.filter data-key="filter" action="/ui/map" data-live {
            input type="hidden" name="group" value=(scale.within);
            (select(query, "by", "Group by", &options))
            (select(query, "size", "Size by", &[("", "CPUs"), ("mem", "memory")]))
            button type="submit" { "Show" }
        }
        @if agents.is_empty() {
            section { (empty("No machines yet", html! { a href="/docs/cluster#add-more-agents" { "How to add a machine" } })) }
        } @else {
            (colours(context, &scale))
        }
        @for (value, agents) in &groups {
            section data-key={ "group " (value) } {
                @if !by.is_empty() { h2 { @if value.is_empty() { "without " (by) } @else { (by) " " (value) } } }
                ul.map { @for agent in agents { (machine(context, &scale, agent)) } }
            }
        }
        @if agents.len() > AGENTS_MAX {
            p data-key="more" {
                "And " (count(agents.len() - AGENTS_MAX, "agent")) " more: " a href="/ui/agents" { "all agents" }
            }
        }
        p.quiet.note data-key="help" {
            "Blocks show each task's reservation, and the empty part is free capacity. The thin bar shows actual usage."
        }
    };
    Page::new("Map", "agent:", content)
}

/// Gives the colours to the parts of `group` in the query that reserve most on these agents.
fn scale<'a>(context: &PageContext<'a>, agents: &[&Arc<Agent>]) -> MapScale<'a> {
    let mut scale = MapScale {
        is_memory: context.query.get("size") == Some("mem"),
        within: context.query.get("group").unwrap_or_default().trim_end_matches('/'),
        coloured: Vec::new(),
        is_detailed: agents.iter().map(|agent| agent.tasks.len()).sum::<usize>() <= BLOCKS_MAX,
    };
    let mut sizes = BTreeMap::<String, u64>::new();
    for task in agents.iter().flat_map(|agent| context.state.tasks_on(&agent.id)) {
        if let Some(part) = scale.part(&owner(task).path()) {
            *sizes.entry(part.to_owned()).or_default() += scale.size(&task.app.resources());
        }
    }
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_by_key(|(_, size)| Reverse(*size));
    scale.coloured = sizes.into_iter().take(OTHERS).map(|(part, _)| part).collect();
    // In the order of names, a part keeps its colour when it grows.
    scale.coloured.sort();
    scale
}

/// Returns the legend. A group leads to the map on which its own parts have the colours.
fn colours(context: &PageContext<'_>, scale: &MapScale<'_>) -> Markup {
    let link = |group: Option<&str>, text: &str| html! { a href={ "/ui/map?" (context.query.with("group", group)) } { (text) } };
    let parts = scale.coloured.iter().map(|part| match context.state.has_group(part) {
        true => link(Some(part), &format!("{part}/")),
        false => html! { (part) },
    });
    let others = if scale.within.is_empty() {
        html! { "others" }
    } else {
        link(None, "others")
    };
    legend(TONES.into_iter().zip(parts).chain([(TONES[OTHERS], others)]))
}

fn machine(context: &PageContext<'_>, scale: &MapScale<'_>, agent: &Agent) -> Markup {
    // The worst is the first. It must not hide the others, such as a drain.
    let conditions = conditions(context, agent);
    let words: Vec<&str> = conditions.iter().map(|(_, word, _)| *word).collect();
    let edge = conditions.first().map(|(colour, ..)| format!("machine edge-{colour}"));
    let capacity = scale.size(&agent.info.capacity) as f64;
    let used = context.measured.machine_usage(&agent.id);
    let (name, used) = match scale.is_memory {
        true => ("Memory", used.map(|used| used.mem_bytes as f64 / f64::from(1 << 20))),
        false => ("CPUs", used.map(|used| used.cpus * 1000.0)),
    };
    let percent = used.map(|used| format!("{:.0} % used", used / capacity.max(1.0) * 100.0));
    let used_text = format!("{name}: {}", percent.as_deref().unwrap_or("usage unknown"));
    html! {
        li data-key=(agent.id) {
            a class=(edge.as_deref().unwrap_or("machine")) href=(agent_url(&agent.id)) {
                b { (agent.info.hostname) }
                (blocks(context, scale, agent))
                (bar(Some(&used_text), capacity, used.map(|used| ("used", used)).as_slice()))
                span {
                    (count(agent.tasks.len(), "task"))
                    @if agent.presence != Presence::Lost { ", " (scale.format(scale.size(&agent.free()))) " free" }
                }
                @if !words.is_empty() { span { (words.join(", ")) } }
            }
        }
    }
}

/// Draws the tasks of an agent. What else is reserved, for volumes or for tasks that the client may not see, counts as others.
fn blocks(context: &PageContext<'_>, scale: &MapScale<'_>, agent: &Agent) -> Markup {
    let is_detailed = scale.is_detailed && agent.tasks.len() <= BLOCKS_OF_MACHINE_MAX;
    let (mut blocks, mut merged, mut sum) = (Vec::new(), [0; TONES.len()], 0);
    for task in context.state.tasks_on(&agent.id) {
        let (path, size) = (owner(task).path(), scale.size(&task.app.resources()));
        sum += size;
        match is_detailed {
            true => blocks.push((scale.tone(&path), Reverse(size), Some(path))),
            false => merged[scale.tone(&path)] += size,
        }
    }
    blocks.sort();
    let rest = scale.size(&agent.reserved).saturating_sub(sum);
    merged[OTHERS] += rest;
    blocks.extend(merged.into_iter().enumerate().map(|(tone, size)| (tone, Reverse(size), None)));
    // Best-effort tasks may hold more than the machine has.
    let unit = WIDTH / scale.size(&agent.info.capacity).max(sum + rest).max(1) as f64;
    let placed =
        blocks.into_iter().filter(|(_, size, _)| size.0 > 0).scan(0, |end, (tone, Reverse(size), path)| {
            let from = (*end as f64 * unit).round();
            *end += size;
            let title = path.map(|path| format!("{path:.TITLE_CHARS_MAX$}: {}", scale.format(size)));
            Some((TONES[tone], from, (*end as f64 * unit).round() - from, title))
        });
    html! {
        svg.blocks viewBox={ "0 0 " (WIDTH) " 1" } preserveAspectRatio="none" aria-hidden="true" {
            @for (tone, from, width, title) in placed {
                rect.(tone) x=(from) width=(width) height="1" { @if let Some(title) = title { title { (title) } } }
            }
        }
    }
}
