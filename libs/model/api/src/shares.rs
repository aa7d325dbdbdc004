//! How groups share a full cluster: quotas, places in the queue, and evictions.

use std::fmt;

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// Amounts of resources. In a quota, one that is absent is not guaranteed or not limited.
    #[derive(Copy, PartialEq)]
    pub struct PartialAmounts {
        #[serde(skip_serializing_if = "Option::is_none")]
        pub cpus: Option<f64>,
        /// In MiB.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mem: Option<u64>,
        /// In MiB.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub disk: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub gpus: Option<u64>,
    }

    /// The groups that have a quota, and those without one that share the cluster with them.
    #[schemars(rename = "Quotas")]
    pub struct QuotaList {
        /// What the agents have that are not lost.
        pub capacity: PartialAmounts,
        pub quotas: Vec<QuotaInfo>,
    }

    /// The quota of a group, and what its tasks hold.
    #[schemars(rename = "Quota")]
    pub struct QuotaInfo {
        pub group: String,
        /// What the group can take back from others by preemption.
        pub guarantee: PartialAmounts,
        /// Work that would exceed it waits.
        pub maximum: PartialAmounts,
        /// What its tasks hold, also those that are stopping. Best-effort tasks count only in groups with a quota.
        pub used: PartialAmounts,
        /// Its dominant share: the largest fraction that it uses of any resource of the cluster.
        pub share: f64,
    }

    /// New amounts for a quota. One that is absent stays as it is, and `null` removes one.
    #[schemars(rename = "QuotaUpdate")]
    pub struct QuotaChange {
        pub guarantee: PartialAmounts,
        pub maximum: PartialAmounts,
    }

    /// Where an app or a run stands in the queue, and what it waits for.
    #[derive(PartialEq)]
    #[schemars(rename = "QueueStanding")]
    pub struct StandingInfo {
        /// From 1. Absent if it is not in line: it is over a quota's maximum, or can never fit.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub position: Option<u64>,
        pub priority: i32,
        /// Since when it waits.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub since: Option<Timestamp>,
        /// What has to become free before it can start. Empty unless capacity is held for it.
        pub missing: PartialAmounts,
        /// Who holds what it waits for, the largest first.
        pub held_by: Vec<HolderInfo>,
        /// When it starts at the latest, if the runs in its way have `maxRunSeconds`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub estimated_start: Option<Timestamp>,
    }

    /// Tasks that hold what others wait for.
    #[derive(PartialEq)]
    #[schemars(inline)]
    pub struct HolderInfo {
        /// Their app, or `job` and its id. Absent if that is outside of the client's group.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub name: Option<String>,
        pub tasks: u64,
    }

    /// What has displaced a task.
    #[derive(PartialEq)]
    #[schemars(rename = "Eviction")]
    pub struct EvictionInfo {
        /// Work of a higher priority, a group that took back its guarantee, or memory pressure on the agent.
        #[schemars(extend("enum" = ["priority", "guarantee", "memory_pressure"]))]
        pub cause: Keyword,
        /// The app or run that got its place. Absent if that is outside of the client's group.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub by: Option<String>,
    }

    /// Tasks that a change would evict.
    #[derive(PartialEq)]
    #[schemars(inline)]
    pub struct PlannedEviction {
        /// Their app or run. Absent if that is outside of the client's group.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub name: Option<String>,
        pub tasks: u64,
        #[schemars(extend("enum" = ["priority", "guarantee"]))]
        pub cause: Keyword,
    }
}

objects! {
    /// The fields of `gantry_task_evicted`, an extension.
    pub struct EvictionEvent {
        pub task_id: String,
        /// Its app or run.
        pub owner: String,
        #[serde(flatten)]
        pub eviction: EvictionInfo,
    }
}

impl fmt::Display for PartialAmounts {
    /// Writes the amounts that are there: `1.5 CPUs, 512 MiB of memory`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.cpus.map(|cpus| format!("{cpus} CPU{}", if cpus == 1.0 { "" } else { "s" })),
            self.mem.map(|mem| format!("{mem} MiB of memory")),
            self.disk.map(|disk| format!("{disk} MiB of disk")),
            self.gpus.map(|gpus| format!("{gpus} GPU{}", if gpus == 1 { "" } else { "s" })),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

impl fmt::Display for HolderInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.as_deref().unwrap_or("other groups");
        write!(f, "{name} ({} task{})", self.tasks, if self.tasks == 1 { "" } else { "s" })
    }
}

impl fmt::Display for EvictionInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by = self.by.as_deref().unwrap_or("work of another group");
        match &*self.cause {
            "priority" => write!(f, "evicted for {by}, which has a higher priority"),
            "guarantee" => write!(f, "evicted for {by}, whose group took back its guarantee"),
            "memory_pressure" => f.write_str("evicted because its agent was low on memory"),
            cause => write!(f, "evicted ({cause})"),
        }
    }
}

impl fmt::Display for StandingInfo {
    /// Writes what is known in one line, which may be empty. Clients add the estimated start in their own format.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holders: Vec<String> = self.held_by.iter().map(HolderInfo::to_string).collect();
        let parts = [
            self.position.map(|position| format!("position {position} in the queue")),
            (self.priority != 0).then(|| format!("priority {}", self.priority)),
            (self.missing != PartialAmounts::default()).then(|| format!("missing {}", self.missing)),
            (!holders.is_empty()).then(|| format!("held by {}", holders.join(", "))),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standing_says_only_what_is_known() {
        assert_eq!(StandingInfo::default().to_string(), "");
        let standing = StandingInfo {
            position: Some(2),
            missing: PartialAmounts { cpus: Some(1.5), gpus: Some(1), ..PartialAmounts::default() },
            held_by: vec![
                HolderInfo { name: Some("etl".into()), tasks: 3 },
                HolderInfo { name: None, tasks: 1 },
            ],
            ..StandingInfo::default()
        };
        assert_eq!(
            standing.to_string(),
            "position 2 in the queue; missing 1.5 CPUs, 1 GPU; held by etl (3 tasks), other groups (1 task)"
        );
    }
}
