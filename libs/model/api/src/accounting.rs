//! Who runs what, and what groups and people have reserved over time.

use std::collections::BTreeMap;

use base::time::Timestamp;

use crate::RunDetails;

/// Days that a [`UsageReport`] covers unless the request names them.
pub const USAGE_DAYS_DEFAULT: u32 = 30;

described_objects! {
    /// A run in the list of all runs. One that has ended has the labels that its job has now. Of one that only the history has, the
    /// only label is `GANTRY_RECORDED`.
    pub struct RunSummary {
        #[serde(flatten)]
        pub run: RunDetails,
        pub labels: BTreeMap<String, String>,
        /// What its tasks hold together. Without tasks: what it has asked for, and for an elastic run that has ended, the most that it held.
        pub cpus: f64,
        /// The same for memory, in MiB.
        pub mem: u64,
        /// The same for GPUs.
        pub gpus: u64,
        /// Its `maxRunSeconds`.
        pub time_limit_seconds: Option<u32>,
        /// When its first task ran, or the first since an eviction.
        pub started_at: Option<Timestamp>,
        /// The description of its job. The history has the command of a job without one.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub description: Option<String>,
        /// The number of the run that it is a part of, by the label `GANTRY_PART_OF`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub part_of: Option<u64>,
        /// With `waits=true`: why it waits, if it does.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub waiting: Option<crate::QueuedRun>,
    }

    /// The CPU and GPU hours that tasks have reserved.
    pub struct UsageReport {
        /// The start of the first day, in UTC.
        pub since: Timestamp,
        pub groups: Vec<GroupHours>,
    }

    /// The hours of the apps and jobs directly in a group.
    #[schemars(inline)]
    pub struct GroupHours {
        pub group: String,
        pub cpu_hours: f64,
        pub gpu_hours: f64,
        pub submitters: Vec<SubmitterHours>,
    }

    /// The hours of one submitter in a group.
    #[schemars(inline)]
    pub struct SubmitterHours {
        /// The name of a token, `(apps)`, `(unknown)` or `(others)`.
        pub name: String,
        pub cpu_hours: f64,
        pub gpu_hours: f64,
    }
}

impl GroupHours {
    /// Returns each submitter with its CPU and GPU hours as tables show them, and then the total if there are several.
    pub fn rows(&self) -> impl Iterator<Item = (&str, [String; 2])> {
        let total = (self.submitters.len() > 1).then_some(("(total)", [self.cpu_hours, self.gpu_hours]));
        let each = self.submitters.iter().map(|one| (one.name.as_str(), [one.cpu_hours, one.gpu_hours]));
        each.chain(total).map(|(name, hours)| (name, hours.map(|hours| format!("{hours:.2}"))))
    }
}
