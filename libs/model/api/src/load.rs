//! The load of an app over time, and what follows from it: its number of instances, and their size.

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// The load of an app within the last hour, day or week. All lists of numbers have one entry
    /// for each of `times`, which is `null` where nothing was measured.
    pub struct AppLoad {
        pub app: String,
        /// Seconds since 1970, ascending.
        pub times: Vec<u64>,
        /// Number of measured tasks.
        pub tasks: Vec<Option<u32>>,
        /// Total CPU use of those tasks, in cores.
        pub cpus: Vec<Option<f64>>,
        /// Their total CPU reservation, in cores.
        pub cpus_reserved: Vec<Option<f64>>,
        /// Their total memory use, in MiB.
        pub mem: Vec<Option<f64>>,
        /// Their total memory reservation, in MiB.
        pub mem_reserved: Vec<Option<f64>>,
        /// Requests a second through all ingresses.
        pub requests: Vec<Option<f64>>,
        /// Failed requests and connections a second.
        pub errors: Vec<Option<f64>>,
        /// The median time to the head of a response, in milliseconds.
        pub latency_p50: Vec<Option<f64>>,
        /// Its 95th percentile.
        pub latency_p95: Vec<Option<f64>>,
        /// Changes of the app within that time, the oldest first.
        pub marks: Vec<LoadMark>,
    }

    /// A change of an app that may explain its load.
    pub struct LoadMark {
        /// Seconds since 1970.
        pub time: u64,
        #[schemars(extend("enum" = ["deployment", "scale", "autoscale"]))]
        pub kind: Keyword,
        /// What has happened, in words.
        pub text: String,
    }

    /// How the instances of an app follow its load.
    pub struct AutoscaleStatus {
        pub min: u32,
        pub max: u32,
        /// Each target, with what is measured now.
        pub targets: Vec<AutoscaleTarget>,
        /// Why the number of instances does not follow the load now, if it does not.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub held: Option<String>,
        /// The latest decisions, the newest first.
        pub decisions: Vec<AutoscaleDecision>,
    }

    /// What each instance should have on average.
    pub struct AutoscaleTarget {
        /// The field of `autoscale`.
        #[schemars(extend("enum" = ["cpuPercent", "memPercent", "requestsPerSecond"]))]
        pub metric: Keyword,
        pub target: u32,
        /// Absent while it is not known.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub measured: Option<f64>,
    }

    /// A change of the number of instances by the autoscaler.
    pub struct AutoscaleDecision {
        pub at: Timestamp,
        pub from: u32,
        pub to: u32,
        /// The reason in words.
        pub reason: String,
    }

    /// A reservation that suits what the tasks of an app have used. It has `cpus`, `mem` or both.
    pub struct SizeSuggestion {
        /// Absent if the app's `cpus` is about right.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub cpus: Option<f64>,
        /// In MiB; absent if the app's `mem` is about right.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mem: Option<f64>,
        /// What was measured, and what is reserved, in words.
        pub reason: String,
    }
}

objects! {
    /// The fields of `gantry_app_autoscaled`, an extension.
    pub struct AutoscaleEvent {
        pub app_id: String,
        pub from: u32,
        pub to: u32,
        /// The reason in words.
        pub reason: String,
    }
}
