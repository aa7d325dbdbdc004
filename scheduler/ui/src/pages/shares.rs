//! How a full cluster is shared: the page of quotas, and the parts of pages with priorities, places in the queue and evictions.

use std::sync::Arc;

use api::{PartialAmounts, QuotaInfo, QuotaList, StandingInfo};
use base::ids::GroupId;
use base::time::Timestamp;
use maud::{Markup, html};
use state::{Eviction, short_task};
use views::json::shares::{eviction_info, quota_list};

use crate::context::PageContext;
use crate::parts::action::{Action, ActionField, FieldInput, FieldTarget, actions};
use crate::parts::elements::TableColumn::{Number, Text};
use crate::parts::elements::{
    ROWS_MAX, TableRow, age, badge, bar, cores, empty, legend, list_page, memory, table, until,
};
use crate::parts::heading::Masthead;
use crate::parts::layout::Page;
use crate::route::task_url;

/// A resource that quotas limit.
struct QuotaResource {
    name: &'static str,
    amount: fn(&PartialAmounts) -> Option<f64>,
    format: fn(f64) -> String,
    /// The guarantee and the maximum in a form: the field of the body, its label, and the option of `clusterctl`.
    fields: [(&'static str, &'static str, &'static str); 2],
}

const RESOURCES: [QuotaResource; 4] = [
    QuotaResource {
        name: "CPUs",
        amount: |amounts| amounts.cpus,
        format: cores,
        fields: [
            ("guarantee.cpus", "Guaranteed CPUs", "--guarantee-cpus"),
            ("maximum.cpus", "Maximum CPUs", "--max-cpus"),
        ],
    },
    QuotaResource {
        name: "Memory",
        amount: |amounts| amounts.mem.map(|mem| mem as f64),
        format: |mem| memory(mem as u64),
        fields: [
            ("guarantee.mem", "Guaranteed MiB", "--guarantee-mem"),
            ("maximum.mem", "Maximum MiB", "--max-mem"),
        ],
    },
    QuotaResource {
        name: "Disk",
        amount: |amounts| amounts.disk.map(|disk| disk as f64),
        format: |disk| memory(disk as u64),
        fields: [
            ("guarantee.disk", "Guaranteed disk, MiB", "--guarantee-disk"),
            ("maximum.disk", "Maximum disk, MiB", "--max-disk"),
        ],
    },
    QuotaResource {
        name: "GPUs",
        amount: |amounts| amounts.gpus.map(|gpus| gpus as f64),
        format: cores,
        fields: [
            ("guarantee.gpus", "Guaranteed GPUs", "--guarantee-gpus"),
            ("maximum.gpus", "Maximum GPUs", "--max-gpus"),
        ],
    },
];

/// Returns a badge for a priority, unless it is the default.
pub(super) fn priority_badge(priority: i32) -> Markup {
    html! { @if priority != 0 { " " (badge("grey", &format!("priority {priority}"))) } }
}

/// Returns a paragraph with the position of waiting work, what it lacks, who holds that, and its estimated start.
pub(super) fn standing_note(standing: Option<&StandingInfo>, now: Timestamp) -> Markup {
    let Some(standing) = standing else { return html! {} };
    let known = standing.to_string();
    html! {
        @if !known.is_empty() || standing.estimated_start.is_some() {
            p.quiet {
                (known)
                @if let Some(at) = standing.estimated_start {
                    @if !known.is_empty() { "; " }
                    "estimated start " (until(at, now))
                }
            }
        }
    }
}

/// Lists the evictions of an app or a run, the newest first, each with what displaced the task.
pub(super) fn eviction_list<'e>(
    evictions: impl DoubleEndedIterator<Item = &'e Arc<Eviction>>,
    now: Timestamp,
) -> Markup {
    html! {
        ul {
            @for eviction in evictions.rev() {
                li data-key=(eviction.task) { (age(eviction.at, now)) " ago: " (eviction_line(eviction)) }
            }
        }
    }
}

/// Says which task was evicted, and why.
pub(super) fn eviction_line(eviction: &Eviction) -> Markup {
    html! {
        a href=(task_url(&eviction.task, None)) { "Task " (short_task(&eviction.task)) }
        " was " (eviction_info(eviction))
    }
}

/// Returns what groups hold, with their guarantees and maxima. Of many groups, those with the largest shares are shown.
pub(super) fn quota_section(context: &PageContext<'_>) -> Markup {
    let QuotaList { capacity, mut quotas } = quota_list(context.state, &GroupId::root());
    quotas.sort_by(|one, other| other.share.total_cmp(&one.share));
    html! {
        @if !quotas.is_empty() {
            section data-key="quotas" aria-labelledby="quotas" {
                div.row {
                    h2 #quotas { "Shares and quotas" }
                    div.tools { a href="/ui/quotas" { "All quotas" } }
                }
                (quota_table(&quotas[..quotas.len().min(ROWS_MAX)], &capacity, None))
            }
        }
    }
}

/// Returns the page on which quotas are set.
pub(super) fn page(context: &PageContext<'_>) -> Page {
    let QuotaList { capacity, quotas } = quota_list(context.state, &GroupId::root());
    let shown = list_page(&quotas, "/ui/quotas", context.query);
    let group = ActionField::new(FieldTarget::Path, FieldInput::Line("/research"), "group", "Group");
    let new = Action::new(
        "New quota",
        QUOTA_EFFECT,
        "PATCH",
        "/v1/quotas/".to_owned(),
        "clusterctl quotas set {group}".to_owned(),
    );
    let new = with_amounts(new.with(group), None).main();
    let content = html! {
        (Masthead::named("Quotas").with_tools(new.render(context.principal)))
        section data-key="quotas" {
            @if quotas.is_empty() {
                (empty("No quotas yet", html! {
                    "A quota guarantees a group resources, or caps its usage. "
                    a href="/docs/sharing#quotas" { "How quotas work" }
                }))
            } @else {
                (quota_table(shown.items, &capacity, Some(context)))
            }
        }
        (shown.links)
    };
    Page::new("Quotas", "app: job: agent:", content)
}

const QUOTA_EFFECT: &str = "An empty field sets no limit. Lowering a maximum stops no task.";

/// Adds a field for each amount of a quota.
fn with_amounts(mut action: Action, quota: Option<&QuotaInfo>) -> Action {
    for (number, resource) in RESOURCES.iter().enumerate() {
        let present = [quota.map(|quota| &quota.guarantee), quota.map(|quota| &quota.maximum)];
        let input = if number == 0 { FieldInput::Amount } else { FieldInput::Count };
        for ((name, label, option), present) in resource.fields.into_iter().zip(present) {
            let value =
                present.and_then(resource.amount).map(|amount| amount.to_string()).unwrap_or_default();
            action = action.with(
                ActionField::new(FieldTarget::Body, input, name, label).with_value(value).optional(option),
            );
        }
    }
    action
}

/// Returns a table of groups. With a `context` it offers to change their quotas.
fn quota_table(quotas: &[QuotaInfo], capacity: &PartialAmounts, context: Option<&PageContext<'_>>) -> Markup {
    // Most clusters give out neither disk nor GPUs.
    let matters = |resource: &QuotaResource, quota: &QuotaInfo| {
        (resource.amount)(&quota.used) > Some(0.0)
            || [&quota.guarantee, &quota.maximum].into_iter().find_map(resource.amount).is_some()
    };
    let (always, others) = RESOURCES.split_at(2);
    let others = others.iter().filter(|resource| quotas.iter().any(|quota| matters(resource, quota)));
    let resources: Vec<&QuotaResource> = always.iter().chain(others).collect();
    let mut columns = vec![Text("Group"), Number("Share")];
    columns
        .extend(resources.iter().map(|resource| Text(resource.name)).chain(context.map(|_| Text("Actions"))));
    let row = |quota: &QuotaInfo| {
        let mut cells = vec![html! { (quota.group) }, html! { (format!("{:.0}%", quota.share * 100.0)) }];
        cells.extend(resources.iter().map(|resource| quota_cell(resource, quota, capacity)));
        cells.extend(context.map(|context| actions(context.principal, &quota_actions(context, quota))));
        TableRow { key: quota.group.clone(), cells }
    };
    let colours = [
        ("serving", "in use, guaranteed"),
        ("reserved", "in use, above the guarantee"),
        ("spare", "guaranteed, not in use"),
    ];
    html! {
        (table(&columns, quotas.iter().map(row)))
        (legend(colours.map(|(class, meaning)| (class, html! { (meaning) }))))
        p.quiet.note {
            "A bar ends at the group's maximum, or else at the cluster's capacity. A group's share is the largest fraction that it "
            "holds of any resource of the cluster."
        }
    }
}

fn quota_cell(resource: &QuotaResource, quota: &QuotaInfo, capacity: &PartialAmounts) -> Markup {
    let QuotaResource { amount, format, .. } = *resource;
    let (used, guarantee, maximum) =
        (amount(&quota.used).unwrap_or(0.0), amount(&quota.guarantee), amount(&quota.maximum));
    let within = used.min(guarantee.unwrap_or(0.0));
    let parts =
        [("serving", within), ("reserved", used - within), ("spare", guarantee.unwrap_or(0.0) - within)];
    html! {
        (bar(None, maximum.or(amount(capacity)).unwrap_or(0.0), &parts))
        span {
            (format(used)) " in use"
            @if let Some(guarantee) = guarantee { ", " (format(guarantee)) " guaranteed" }
            @if let Some(maximum) = maximum { ", at most " (format(maximum)) }
        }
    }
}

fn quota_actions(context: &PageContext<'_>, quota: &QuotaInfo) -> Vec<Action> {
    let (group, url) = (&quota.group, format!("/v1/quotas{}", quota.group));
    let change =
        Action::new("Change", QUOTA_EFFECT, "PATCH", url.clone(), format!("clusterctl quotas set {group}"));
    let has_quota = GroupId::parse(group).is_ok_and(|group| context.state.quotas().contains_key(&group));
    let effect = "The limits of its parent groups still apply.";
    let removal = Action::new("Remove", effect, "DELETE", url, format!("clusterctl quotas remove {group}"));
    [with_amounts(change, Some(quota))].into_iter().chain(has_quota.then_some(removal)).collect()
}
