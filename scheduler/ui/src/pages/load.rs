//! The parts of an app's page that follow from its load: autoscaling, and a better size for its tasks.

use api::AutoscaleTarget;
use maud::{Markup, html};
use state::AppEntry;
use views::json::load::{autoscale_status, size_suggestion};

use crate::context::PageContext;
use crate::parts::elements::{age, cores, memory, sentence};
use crate::route::edit_url;

/// Number of decisions that are listed.
const DECISIONS_SHOWN: usize = 5;

/// Returns the bounds, targets and latest decisions of an app with `autoscale`.
pub(super) fn autoscaling(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    let Some(status) = autoscale_status(entry, context.measured) else { return html! {} };
    html! {
        section data-key="autoscaling" aria-labelledby="autoscaling" {
            h2 #autoscaling { "Autoscaling" }
            dl.facts {
                div { dt { "Instances" } dd { (entry.app.instances) ", between " (status.min) " and " (status.max) } }
                @for target in &status.targets { (target_fact(target)) }
            }
            @if let Some(reason) = &status.held { p data-key="held" { "On hold: " (sentence(reason)) } }
            ul {
                @for decision in status.decisions.iter().take(DECISIONS_SHOWN) {
                    li data-key=(decision.at) {
                        (age(decision.at, context.now)) " ago: "
                        strong { "from " (decision.from) " to " (decision.to) } ", " (decision.reason)
                    }
                }
            }
        }
    }
}

fn target_fact(target: &AutoscaleTarget) -> Markup {
    let (name, unit) = match &*target.metric {
        "cpuPercent" => ("CPU per task", " %"),
        "memPercent" => ("Memory per task", " %"),
        _ => ("Requests per task", "/s"),
    };
    html! {
        div {
            dt { (name) }
            dd {
                @if let Some(measured) = target.measured { (measured) (unit) } @else { "unknown" }
                ", target " (target.target) (unit)
            }
        }
    }
}

/// Suggests other `cpus` and `mem`, if what the tasks use is far from what they reserve.
pub(super) fn right_sizing(context: &PageContext<'_>, entry: &AppEntry) -> Markup {
    let Some(better) = size_suggestion(entry, context.measured) else {
        let estimate = context.state.memory_estimates.get(&entry.app.id);
        return html! {
            @if let Some(estimate) = estimate {
                p.quiet data-key="estimate" { "It reserves no memory, so each task counts as " (memory(estimate.mib)) ", from what it has used." }
            }
        };
    };
    let named = [("cpus", better.cpus), ("mem", better.mem)].into_iter();
    let query: Vec<String> = named.filter_map(|(name, amount)| Some(format!("{name}={}", amount?))).collect();
    let sizes =
        [better.cpus.map(|cpus| format!("{} CPUs", cores(cpus))), better.mem.map(|mem| memory(mem as u64))];
    html! {
        section data-key="size" aria-labelledby="size" {
            div.row {
                h2 #size { "Suggested size: " (sizes.into_iter().flatten().collect::<Vec<_>>().join(", ")) }
                // Each container of a pod has its own size.
                @if !entry.app.is_pod() {
                    div.tools { a.button href={ (edit_url(&entry.app.id)) "?" (query.join("&")) } { "Review the change" } }
                }
            }
            p { (sentence(&better.reason)) }
        }
    }
}
