//! The requests that the load balancer has served.

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// One request, or a gap. A gap has only `time`, `host`, `gap` and `text`.
    pub struct RequestEntry {
        /// When the response has ended, in RFC 3339 with nanoseconds. Empty for a machine that was not searched.
        pub time: String,
        /// The machine whose ingress has served it.
        pub host: String,
        /// What the task and the visitor have got as `X-Request-Id`.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub id: String,
        /// Missing if no route has matched.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub app: Option<String>,
        /// The host and the path of the route, or its port.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub route: Option<String>,
        #[serde(skip_serializing_if = "String::is_empty")]
        pub method: String,
        /// The host that the visitor has asked for.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub domain: String,
        /// Without the query.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub path: String,
        /// 499 if the visitor has left before the response.
        pub status: u16,
        pub duration_millis: f64,
        /// The size of the response's body.
        pub bytes: u64,
        /// The visitor's address.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub client: String,
        /// The address of the task.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub backend: Option<String>,
        /// The task that has got it; the last one, if it was repeated.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub task: Option<String>,
        /// The version of the change that has brought the task's definition.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub version: Option<Timestamp>,
        /// The number of that change among the releases of the app's group, while the masters keep it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub release: Option<u64>,
        /// Why the load balancer has answered by itself, or the response has broken off.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub error: Option<String>,
        /// Why requests are missing: `dropped`, `deleted`, `damaged`, `unreachable` or `outdated`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub gap: Option<Keyword>,
        /// For a gap, what is missing.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub text: String,
    }

    /// A request with what its task has written.
    pub struct RequestDetails {
        /// The request. If several have the id, it is the last one that has failed, or else the last one.
        pub request: RequestEntry,
        /// The others with that id, such as the calls that the task has made.
        pub others: Vec<RequestEntry>,
        /// The task's lines from a second before the request until a second after it, and later ones with its id.
        pub lines: Vec<RequestLine>,
        /// What may be missing.
        pub gaps: Vec<String>,
    }

    /// A line of a task's output.
    #[schemars(inline)]
    pub struct RequestLine {
        pub time: String,
        /// `stdout` or `stderr`.
        pub file: Keyword,
        /// Without its line break.
        pub text: String,
    }

    /// The traffic of all routes between two times.
    pub struct RequestSummary {
        pub since: Timestamp,
        pub until: Timestamp,
        pub routes: Vec<RouteTraffic>,
        /// What was not counted.
        pub gaps: Vec<String>,
    }

    /// The traffic of one route, on all machines.
    #[schemars(inline)]
    pub struct RouteTraffic {
        /// `null` for the requests that have matched no route of an app.
        pub app: Option<String>,
        pub route: Option<String>,
        pub requests: u64,
        pub per_second: f64,
        /// Those with a status of 500 or above, or whose response has broken off.
        pub errors: u64,
        /// The percentiles of the duration are right to about 4%.
        pub median_millis: f64,
        pub p95_millis: f64,
        pub p99_millis: f64,
    }
}

impl RequestEntry {
    /// Whether the task or the load balancer has failed the visitor.
    pub fn is_error(&self) -> bool {
        self.status >= 500 || self.status < 400 && self.error.is_some()
    }
}

/// Writes the duration of a request for people.
pub fn duration_text(millis: f64) -> String {
    if millis < 10.0 {
        format!("{millis:.1} ms")
    } else if millis < 1000.0 {
        format!("{millis:.0} ms")
    } else {
        format!("{:.1} s", millis / 1e3)
    }
}
