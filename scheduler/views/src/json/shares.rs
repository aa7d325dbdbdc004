//! How groups share the cluster: their quotas, places in the queue, and evictions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use api::{EvictionInfo, HolderInfo, PartialAmounts, QuotaInfo, QuotaList, StandingInfo};
use base::ids::{AppId, GroupId, Owner, RunId};
use planner::queue::{QueueStanding, QueueView};
use serde::{Deserialize, Serialize};
use spec::primitives::resources::Resources;
use spec::quota::QuotaAmounts;
use state::{Eviction, State};

/// Where waiting apps and runs stand in the queue. Only the leader knows that, and sends it to other masters for their pages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Standings(pub BTreeMap<Owner, StandingInfo>);

impl Standings {
    /// Describes the `wanted` apps and runs to a client of `group`. Positions depend on all groups, so `whole` is the
    /// unrestricted state. This sorts the queue: call it once per request.
    pub fn of(queue: &QueueView, whole: &State, group: &GroupId, wanted: impl Fn(&Owner) -> bool) -> Self {
        let standings = queue.standings(whole, group, wanted).into_iter();
        Self(standings.map(|(owner, standing)| (owner, standing_info(&standing))).collect())
    }

    /// Returns the standing of an app with tasks that wait for resources.
    pub fn of_app(&self, app: &AppId) -> Option<&StandingInfo> {
        self.0.get(&app.clone().into())
    }

    /// Returns the standing of a run that waits for resources.
    pub fn of_run(&self, run: &RunId) -> Option<&StandingInfo> {
        self.0.get(&run.clone().into())
    }
}

fn standing_info(standing: &QueueStanding) -> StandingInfo {
    // A backlog has many runs of the same job.
    let name = |owner: &Owner| match owner {
        Owner::App(app) => app.to_string(),
        Owner::Run(run) => format!("job {}", run.job),
    };
    let mut counts = BTreeMap::<Option<String>, u64>::new();
    for (owner, tasks) in &standing.holders {
        *counts.entry(owner.as_ref().map(name)).or_default() += u64::from(*tasks);
    }
    let mut held_by: Vec<_> = counts.into_iter().map(|(name, tasks)| HolderInfo { name, tasks }).collect();
    held_by.sort_by_key(|holder| Reverse(holder.tasks));
    let PartialAmounts { cpus, mem, disk, gpus } = amounts(standing.missing);
    let if_any = |amount: Option<u64>| amount.filter(|amount| *amount > 0);
    StandingInfo {
        position: standing.position.map(u64::from),
        priority: standing.priority,
        since: Some(standing.since),
        missing: PartialAmounts {
            cpus: cpus.filter(|cpus| *cpus > 0.0),
            mem: if_any(mem),
            disk: if_any(disk),
            gpus: if_any(gpus),
        },
        held_by,
        estimated_start: standing.estimated_start,
    }
}

/// Lists the groups around `group` and in it that have a quota, or that hold a share of the cluster without one.
pub fn quota_list(state: &State, group: &GroupId) -> QuotaList {
    let has_quota_around =
        |other: &&GroupId| other.contains(group.as_str()) && state.quotas().contains_key(*other);
    let groups = state.quotas().keys().chain(state.shares().keys());
    let groups: BTreeSet<&GroupId> =
        groups.filter(|other| group.contains(other.as_str()) || has_quota_around(other)).collect();
    let quotas = groups.into_iter().map(|group| quota_info(state, group)).collect();
    QuotaList { capacity: amounts(state.capacity()), quotas }
}

fn quota_info(state: &State, group: &GroupId) -> QuotaInfo {
    let quota = state.quotas().get(group);
    let used = if quota.is_some() { state.held_by(group) } else { state.share_of(group) };
    let quota = quota.copied().unwrap_or_default();
    QuotaInfo {
        group: group.to_string(),
        guarantee: named_amounts(quota.guarantee, quota.guaranteed()),
        maximum: named_amounts(quota.maximum, quota.allowed()),
        used: amounts(used),
        share: dominant_share(used, state.capacity()),
    }
}

fn dominant_share(used: Resources, capacity: Resources) -> f64 {
    let fractions = [
        (used.cpus_milli, capacity.cpus_milli),
        (used.mem_mib, capacity.mem_mib),
        (used.disk_mib, capacity.disk_mib),
        (used.gpus, capacity.gpus),
    ];
    let fractions = fractions.into_iter().filter(|(_, all)| *all > 0);
    fractions.map(|(part, all)| part as f64 / all as f64).fold(0.0, f64::max)
}

fn amounts(resources: Resources) -> PartialAmounts {
    let Resources { cpus_milli, mem_mib, disk_mib, gpus } = resources;
    PartialAmounts {
        cpus: Some(cpus_milli as f64 / 1000.0),
        mem: Some(mem_mib),
        disk: Some(disk_mib),
        gpus: Some(gpus),
    }
}

/// Returns those amounts that a quota names, rounded as they apply.
fn named_amounts(named: QuotaAmounts, applied: Resources) -> PartialAmounts {
    let all = amounts(applied);
    PartialAmounts {
        cpus: named.cpus.and(all.cpus),
        mem: named.mem.and(all.mem),
        disk: named.disk.and(all.disk),
        gpus: named.gpus.and(all.gpus),
    }
}

/// Describes what has displaced a task. The state and the events that a client sees name nothing outside of its group.
pub fn eviction_info(eviction: &Eviction) -> EvictionInfo {
    EvictionInfo { cause: eviction.cause.name().into(), by: eviction.by.as_ref().map(ToString::to_string) }
}
