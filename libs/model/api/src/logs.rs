//! The log archive, and the shipping of its lines.

use std::collections::BTreeMap;

use base::time::Timestamp;

use crate::Keyword;

objects! {
    /// One line of the answer to a search: a line of a task, or a gap.
    pub struct LogEntry {
        /// RFC 3339 with nanoseconds, so that the texts sort by time. Empty for an agent that was not searched.
        pub time: String,
        pub host: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        pub task: String,
        /// The version of the task's definition.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub version: Option<Timestamp>,
        /// `stdout` or `stderr`.
        #[serde(skip_serializing_if = "str::is_empty")]
        pub file: Keyword,
        /// The line with its line break, if it has one. For a gap, what is missing.
        pub text: String,
        /// The bytes of a line that is not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub hex: Option<String>,
        /// Why lines are missing: `rotated`, `deleted`, `unread`, `damaged`, `unreachable` or `outdated`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub gap: Option<Keyword>,
    }
}

impl LogEntry {
    /// Returns a gap without a time.
    pub fn gap(kind: &'static str, host: &str, text: String) -> Self {
        Self { gap: Some(kind.into()), host: host.to_owned(), text, ..Self::default() }
    }
}

described_objects! {
    /// Where agents send the output of all tasks, by OTLP over HTTP.
    pub struct LogShippingChange {
        /// The receiver. `/v1/logs` is added to a URL without a path.
        pub url: String,
        /// The headers of each request.
        pub headers: BTreeMap<String, String>,
    }

    /// The settings of log shipping, without their secrets.
    pub struct LogShippingInfo {
        /// The receiver's host; `null` if shipping is off.
        pub host: Option<String>,
        /// The names of the headers.
        pub headers: Vec<String>,
        /// Lines from this time on are shipped.
        pub since: Option<Timestamp>,
    }
}
