//! What the pages about machines share: their tabs, and their summary on the overview.

use api::ClusterStatus;
use maud::{Markup, html};

use super::agents::{condition_list, severity_rank};
use crate::context::PageContext;
use crate::parts::elements::count;
use crate::parts::heading::{Masthead, tabs};
use crate::route::agent_url;

/// Number of machines on the overview, which has to stay small.
const MACHINES_SHOWN: usize = 8;

/// Returns the top of a page about machines. `shown` is the name of its tab.
pub(super) fn heading(shown: &str) -> Masthead {
    let all = ["Agents", "Masters", "Map", "Network"];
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
            (capacity)
        }
    }
}
