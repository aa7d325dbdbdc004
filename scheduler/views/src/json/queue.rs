//! Marathon's launch queue item (marathon.md section 1.7): an app with instances that wait, and the reasons.

use std::borrow::Cow;

use api::{
    Offer, OfferedAttribute, OfferedResource, OffersSummary, PortRange, QueueDelay, QueueItem, Rejects,
    UnusedOffer,
};
use base::time::Timestamp;
use planner::placement::{QueueReport, RejectCounts, UnfitAgent};
use spec::app::App;
use state::feasibility::Reason;
use state::{Agent, AppEntry, State};

use crate::request::embed::FieldSet;

/// Selects what is shown of an item.
#[derive(Clone, Copy, Debug)]
pub struct QueueOptions {
    /// List the agents that could not take the tasks.
    pub agents: bool,
    /// Add a sentence about what each agent lacked.
    pub details: bool,
    /// The fields of the definition.
    pub fields: FieldSet,
}

/// Builds the item of an app, without the reason, the standing and the number of unreachable tasks. `report` is the leader's queue report, if it
/// has tried to place the app yet.
pub fn queue_item<'s>(
    state: &State,
    entry: &'s AppEntry,
    report: Option<&QueueReport>,
    options: QueueOptions,
    now: Timestamp,
) -> QueueItem<Cow<'s, App>> {
    let not_placed_yet = QueueReport { since: entry.app.version, ..QueueReport::default() };
    let report = report.unwrap_or(&not_placed_yet);
    let left = entry.delay.map_or(0, |delay| delay.until().millis_since(now));
    let unused = |unfit: &UnfitAgent| {
        Some(UnusedOffer {
            offer: offer(state.agents.get(&unfit.agent)?),
            reason: unfit.reasons.iter().map(|reason| reason.name().into()).collect(),
            timestamp: report.last_unused_at.unwrap_or(report.since),
            detail: options.details.then(|| unfit.detail.to_string()),
        })
    };
    QueueItem {
        count: state.queue_count(&entry.app.id),
        role: entry.app.role.clone(),
        delay: QueueDelay { time_left_seconds: left.div_ceil(1000), overdue: left == 0 },
        since: report.since,
        processed_offers_summary: summary(report),
        last_unused_offers: options.agents.then(|| report.sample.iter().filter_map(unused).collect()),
        app: options.fields.app(&entry.app),
        pod: (!options.fields.counts_as_app(&entry.app)).then(|| options.fields.pod(&entry.app)),
        reason: None,
        unreachable: None,
        standing: None,
        unconfirmed: options.fields.extension(|| entry.task_summary.provisioned),
    }
}

fn summary(report: &QueueReport) -> OffersSummary {
    OffersSummary {
        processed_offers_count: report.processed,
        unused_offers_count: report.unused,
        last_unused_offer_at: report.last_unused_at,
        last_used_offer_at: report.last_used_at,
        reject_summary_last_offers: reject_summary(&report.last_agents),
        reject_summary_launch_attempt: reject_summary(&report.launch_attempt),
    }
}

/// Lists all ten reasons. Each one has processed the agents that the reasons before it did not decline.
fn reject_summary(rejects: &RejectCounts) -> Vec<Rejects> {
    let mut left = rejects.processed;
    let step = |(reason, declined): (Reason, u64)| {
        let processed = left;
        left = left.saturating_sub(declined);
        Rejects { reason: reason.name().into(), declined, processed }
    };
    Reason::ALL.into_iter().zip(rejects.declined).map(step).collect()
}

fn offer(agent: &Agent) -> Offer {
    let free = agent.free();
    let resource = |name: &'static str, scalar, ranges| OfferedResource {
        name: name.into(),
        scalar,
        ranges,
        role: agent.info.role_name().to_owned(),
    };
    let attributes = agent.info.attributes.clone().into_iter();
    Offer {
        id: agent.id.to_string(),
        hostname: agent.info.hostname.clone(),
        agent_id: agent.id.to_string(),
        resources: vec![
            resource("cpus", Some(free.cpus_milli as f64 / 1000.0), None),
            resource("mem", Some(free.mem_mib as f64), None),
            resource("disk", Some(free.disk_mib as f64), None),
            resource("gpus", Some(free.gpus as f64), None),
            resource("ports", None, Some(free_port_ranges(agent))),
        ],
        attributes: attributes.map(|(name, text)| OfferedAttribute { name, text }).collect(),
    }
}

/// Returns the ports that tasks may get and none has.
fn free_port_ranges(agent: &Agent) -> Vec<PortRange> {
    let mut free = Vec::new();
    let mut add = |begin: u32, end: u32| {
        if begin < end {
            free.push(PortRange { begin: begin as u16, end: (end - 1) as u16 });
        }
    };
    for (first, last) in &agent.info.ports {
        let mut begin = u32::from(*first);
        for (taken, _) in agent.ports.range(*first..=*last) {
            add(begin, (*taken).into());
            begin = u32::from(*taken) + 1;
        }
        add(begin, u32::from(*last) + 1);
    }
    free
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_reject_summary_lists_ten_reasons_in_order() {
        let mut rejects = RejectCounts { processed: 10, ..RejectCounts::default() };
        rejects.declined[1] = 3;
        rejects.declined[4] = 7;
        let funnel: Vec<_> = reject_summary(&rejects).iter().map(|step| json!(step)).collect();
        assert_eq!(funnel.len(), 10);
        assert_eq!(funnel[1], json!({"reason": "UnfulfilledConstraint", "declined": 3, "processed": 10}));
        assert_eq!(funnel[4], json!({"reason": "InsufficientCpus", "declined": 7, "processed": 7}));
        assert_eq!(funnel[9]["processed"], 0);
    }
}
