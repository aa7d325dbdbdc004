//! Marathon's launch queue item (marathon.md section 1.7): an app with instances that wait, and the reasons.

use std::borrow::Cow;

use planner::placement::{QueueReport, RejectCounts, UnfitAgent};
use serde::Serialize;
use serde_json::{Value, json};
use spec::app::App;
use spec::time::Timestamp;
use state::feasibility::Reason;
use state::{Agent, AppEntry, State};

use crate::responses::query::FieldSet;

/// One app with instances that wait for an agent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueueItem<'s> {
    count: usize,
    role: &'s str,
    delay: Delay,
    since: Timestamp,
    processed_offers_summary: OffersSummary,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_unused_offers: Option<Vec<Value>>,
    app: Cow<'s, App>,
    /// Why the instances wait. Marathon does not have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The instances that wait for a lost or silent agent, or for the disk of one. `count` leaves them out, as Marathon does.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable: Option<usize>,
    /// Those of `count` that are placed, and that their agent has not confirmed. Marathon does not have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    unconfirmed: Option<u32>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Delay {
    time_left_seconds: u64,
    overdue: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct OffersSummary {
    processed_offers_count: u64,
    unused_offers_count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_unused_offer_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_used_offer_at: Option<Timestamp>,
    reject_summary_last_offers: Vec<Value>,
    reject_summary_launch_attempt: Vec<Value>,
}

/// Selects what is shown of an item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueOptions {
    /// List the agents that could not take the tasks.
    pub agents: bool,
    /// Add a sentence about what each agent lacked.
    pub details: bool,
    /// The fields of the definition.
    pub fields: FieldSet,
}

impl<'s> QueueItem<'s> {
    /// Builds the item of an app. `report` is the leader's queue report, if it has tried to place the app
    /// yet.
    pub fn of(
        state: &State,
        entry: &'s AppEntry,
        count: usize,
        report: Option<&QueueReport>,
        options: QueueOptions,
        now: Timestamp,
    ) -> Self {
        let not_placed_yet = QueueReport { since: entry.app.version, ..QueueReport::default() };
        let report = report.unwrap_or(&not_placed_yet);
        Self {
            count,
            role: &entry.app.role,
            delay: delay(entry, now),
            since: report.since,
            processed_offers_summary: summary(report),
            last_unused_offers: options.agents.then(|| options.of(state, report)),
            app: options.fields.app(&entry.app),
            reason: None,
            unreachable: None,
            unconfirmed: options.fields.extension(|| entry.task_summary.provisioned),
        }
    }

    /// Adds why the instances wait, and since when, and how many of them wait for a lost or silent agent.
    pub fn with_extensions(self, reason: Option<(String, Timestamp)>, unreachable: Option<usize>) -> Self {
        let since = reason.as_ref().map_or(self.since, |(_, since)| *since);
        Self { reason: reason.map(|(reason, _)| reason), since, unreachable, ..self }
    }
}

fn delay(entry: &AppEntry, now: Timestamp) -> Delay {
    let left = entry.delay.map_or(0, |delay| delay.until().millis_since(now));
    Delay { time_left_seconds: left.div_ceil(1000), overdue: left == 0 }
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
fn reject_summary(rejects: &RejectCounts) -> Vec<Value> {
    let mut left = rejects.processed;
    let step = |(reason, declined): (Reason, u64)| {
        let processed = left;
        left = left.saturating_sub(declined);
        json!({"reason": reason_name(reason), "declined": declined, "processed": processed})
    };
    Reason::ALL.into_iter().zip(rejects.declined).map(step).collect()
}

impl QueueOptions {
    fn of(self, state: &State, report: &QueueReport) -> Vec<Value> {
        let at = report.last_unused_at.unwrap_or(report.since);
        let one = |unfit: &UnfitAgent| {
            let mut shown = unused_offer(state.agents.get(&unfit.agent)?, unfit, at);
            if self.details {
                shown["detail"] = Value::from(unfit.detail.as_str());
            }
            Some(shown)
        };
        report.sample.iter().filter_map(one).collect()
    }
}

/// Shows the free resources of an agent as the offer that Mesos would have made.
fn unused_offer(agent: &Agent, unfit: &UnfitAgent, at: Timestamp) -> Value {
    let free = agent.free();
    let (cpus, role) = (free.cpus_milli as f64 / 1000.0, agent.info.role_name());
    let amounts = [
        ("cpus", cpus),
        ("mem", free.mem_mib as f64),
        ("disk", free.disk_mib as f64),
        ("gpus", free.gpus as f64),
    ];
    let mut resources: Vec<Value> =
        amounts.iter().map(|(name, amount)| json!({"name": name, "scalar": amount, "role": role})).collect();
    resources.push(json!({"name": "ports", "ranges": free_port_ranges(agent), "role": role}));
    let attributes: Vec<Value> =
        agent.info.attributes.iter().map(|(name, text)| json!({"name": name, "text": text})).collect();
    let reasons: Vec<&str> = unfit.reasons.iter().map(|reason| reason_name(*reason)).collect();
    json!({
        "offer": {
            "id": agent.id, "hostname": agent.info.hostname, "agentId": agent.id,
            "resources": resources, "attributes": attributes,
        },
        "reason": reasons,
        "timestamp": at,
    })
}

/// Returns the ports that tasks may get and none has.
fn free_port_ranges(agent: &Agent) -> Vec<Value> {
    let mut free = Vec::new();
    let mut add = |begin: u32, end: u32| {
        if begin < end {
            free.push(json!({"begin": begin, "end": end - 1}));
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

pub(crate) fn reason_name(reason: Reason) -> &'static str {
    match reason {
        Reason::UnfulfilledRole => "UnfulfilledRole",
        Reason::UnfulfilledConstraint => "UnfulfilledConstraint",
        Reason::NoCorrespondingReservationFound => "NoCorrespondingReservationFound",
        Reason::AgentMaintenance => "AgentMaintenance",
        Reason::InsufficientCpus => "InsufficientCpus",
        Reason::InsufficientMemory => "InsufficientMemory",
        Reason::InsufficientDisk => "InsufficientDisk",
        Reason::InsufficientGpus => "InsufficientGpus",
        Reason::InsufficientPorts => "InsufficientPorts",
        Reason::DeclinedScarceResources => "DeclinedScarceResources",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reject_summary_lists_ten_reasons_in_order() {
        let mut rejects = RejectCounts { processed: 10, ..RejectCounts::default() };
        rejects.declined[1] = 3;
        rejects.declined[4] = 7;
        let funnel = reject_summary(&rejects);
        assert_eq!(funnel.len(), 10);
        assert_eq!(funnel[1], json!({"reason": "UnfulfilledConstraint", "declined": 3, "processed": 10}));
        assert_eq!(funnel[4], json!({"reason": "InsufficientCpus", "declined": 7, "processed": 7}));
        assert_eq!(funnel[9]["processed"], 0);
    }
}
