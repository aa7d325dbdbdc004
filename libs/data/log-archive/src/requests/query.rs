//! Which requests a search wants, and how it shows them.

use std::ops::RangeInclusive;

use api::RequestEntry;
use base::ids::GroupId;
use routes::requests::{RequestRecord, SLOW_MICROS};
use serde::{Deserialize, Serialize};

use super::{NO_APP, RequestSource};
use crate::Batch;
use crate::search::{Finder, Window, time_text};

/// Which requests are wanted. They meet all conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestQuery {
    /// The apps at or below these paths.
    pub paths: Vec<GroupId>,
    /// The earliest time.
    pub since: u64,
    /// The first time that is too late.
    pub until: Option<u64>,
    /// Only this many of the last ones, the newest first.
    pub tail: Option<u32>,
    /// Only those with this id.
    pub id: Option<String>,
    /// Only those with such a status.
    pub statuses: Option<RangeInclusive<u16>>,
    /// Only errors.
    pub errors_only: bool,
    /// Only those that have taken at least this long.
    pub micros_min: u64,
    /// Only those that tasks of this version have got.
    pub version: Option<String>,
    /// Only what was archived after this [position](super::RequestLogs::next_position).
    pub after: Option<u64>,
}

impl RequestQuery {
    pub(super) fn covers(&self, path: &str) -> bool {
        self.paths.iter().any(|wanted| wanted.is_root() || wanted.contains(path))
    }

    pub(super) fn wants_only_notable(&self) -> bool {
        self.errors_only
            || self.micros_min >= SLOW_MICROS
            || self.statuses.as_ref().is_some_and(|it| *it.start() >= 500)
    }

    fn wants(&self, record: &RequestRecord<'_>) -> bool {
        self.id.as_ref().is_none_or(|id| id == record.id)
            && self.statuses.as_ref().is_none_or(|statuses| statuses.contains(&record.status))
            && (record.is_error() || !self.errors_only)
            && record.micros >= self.micros_min
            && self.version.as_ref().is_none_or(|version| version == record.version)
    }
}

/// Finds the requests that a [`RequestQuery`] wants.
#[derive(Debug)]
pub struct RequestFinder(RequestQuery);

impl RequestFinder {
    pub(super) fn new(query: RequestQuery) -> Self {
        Self(query)
    }
}

impl Finder for RequestFinder {
    type Source = RequestSource;
    type Entry = RequestEntry;

    fn window(&self) -> Window {
        Window { since: self.0.since, until: self.0.until, tail: self.0.tail }
    }

    fn selects(&self, batch: &Batch<RequestSource>) -> bool {
        Some(batch.cursor.position) > self.0.after
    }

    fn matches(&self, line: &[u8]) -> bool {
        // A record begins with its id, so a search for one has to read no other.
        let may_have_id = self.0.id.as_ref().is_none_or(|id| line.starts_with(id.as_bytes()));
        may_have_id && RequestRecord::read(line).is_some_and(|record| self.0.wants(&record))
    }

    fn gap_in(source: &RequestSource) -> (&'static str, String, String) {
        let cause =
            "the ingress got more than it could record while its agent was away or its disk was slow or full";
        ("dropped", source.subject(), cause.to_owned())
    }

    fn entry(time: u64, host: &str, source: &RequestSource, line: &[u8]) -> RequestEntry {
        let record = RequestRecord::read(line).unwrap_or_default();
        let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        RequestEntry {
            time: time_text(time),
            host: host.to_owned(),
            id: record.id.to_owned(),
            app: (source.path != NO_APP).then(|| source.path.clone()),
            route: unless_empty(record.route),
            method: record.method.to_owned(),
            domain: record.host.to_owned(),
            path: record.path.to_owned(),
            status: record.status,
            duration_millis: record.micros as f64 / 1e3,
            bytes: record.bytes,
            client: record.client.to_owned(),
            backend: unless_empty(record.backend),
            task: unless_empty(record.task),
            version: record.version.parse().ok(),
            error: unless_empty(record.error),
            ..RequestEntry::default()
        }
    }
}
