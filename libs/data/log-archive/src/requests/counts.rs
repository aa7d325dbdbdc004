//! Counts the requests of each route. Each agent counts its own, and the leader adds them up.

use std::collections::BTreeMap;
use std::io::{self, Write};

use api::RouteTraffic;
use routes::requests::RequestRecord;
use serde::{Deserialize, Serialize};

use super::{NO_APP, RequestFinder};
use crate::Search;
use crate::search::{Found, write_heartbeat, write_json};

/// The buckets of durations for each doubling, which makes a percentile right to about 4%.
const BUCKETS_PER_DOUBLING: f64 = 8.0;

/// The requests that a search has found.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// By app and route.
    routes: BTreeMap<String, BTreeMap<String, RouteCount>>,
    /// What was not counted.
    pub gaps: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct RouteCount {
    errors: u64,
    /// The number of requests in each bucket.
    durations: BTreeMap<u16, u64>,
}

impl RouteCount {
    fn requests(&self) -> u64 {
        self.durations.values().sum()
    }

    fn percentile_millis(&self, percent: u64) -> f64 {
        let mut left = (self.requests() * percent).div_ceil(100);
        let mut buckets = self.durations.iter().filter(|(_, count)| {
            left = left.saturating_sub(**count);
            left == 0
        });
        let bucket = buckets.next().map_or(0, |(bucket, _)| *bucket);
        (f64::from(bucket) / BUCKETS_PER_DOUBLING).exp2().round() / 1e3
    }
}

/// Returns the value at a key, and allocates only for a new one.
fn value_at<'a, V: Default>(map: &'a mut BTreeMap<String, V>, key: &str) -> &'a mut V {
    if !map.contains_key(key) {
        map.insert(key.to_owned(), V::default());
    }
    map.get_mut(key).expect("it is there")
}

impl RequestCounts {
    fn count(&mut self, app: &str, record: &RequestRecord<'_>) {
        let count = value_at(value_at(&mut self.routes, app), record.route);
        let bucket = ((record.micros as f64).log2() * BUCKETS_PER_DOUBLING).round() as u16;
        *count.durations.entry(bucket).or_default() += 1;
        count.errors += u64::from(record.is_error());
    }

    /// Adds the counts of another machine.
    pub fn add(&mut self, other: Self) {
        self.gaps.extend(other.gaps);
        for (app, routes) in other.routes {
            for (route, more) in routes {
                let count = value_at(value_at(&mut self.routes, &app), &route);
                count.errors += more.errors;
                for (bucket, requests) in more.durations {
                    *count.durations.entry(bucket).or_default() += requests;
                }
            }
        }
    }

    /// Returns the traffic of each route, if the requests have come in so many seconds.
    pub fn traffic(&self, seconds: f64) -> Vec<RouteTraffic> {
        let all = self
            .routes
            .iter()
            .flat_map(|(app, routes)| routes.iter().map(move |(route, count)| (app, route, count)));
        let traffic = all.map(|(app, route, count)| RouteTraffic {
            app: (app != NO_APP).then(|| app.clone()),
            route: (!route.is_empty()).then(|| route.clone()),
            requests: count.requests(),
            per_second: count.requests() as f64 / seconds,
            errors: count.errors,
            median_millis: count.percentile_millis(50),
            p95_millis: count.percentile_millis(95),
            p99_millis: count.percentile_millis(99),
        });
        traffic.collect()
    }
}

impl Search<RequestFinder> {
    /// Writes the [`RequestCounts`] as one line of JSON, after any number of empty ones.
    pub fn write_counts(self, out: &mut dyn Write) -> io::Result<()> {
        let mut counts = RequestCounts::default();
        self.visit(|found| {
            match found {
                Found::Gap(gap) => counts.gaps.push(gap.text.clone()),
                Found::Line { source, line, .. } => {
                    counts.count(&source.path, &RequestRecord::read(line).unwrap_or_default())
                }
                Found::Heartbeat => write_heartbeat(out)?,
            }
            Ok(())
        })?;
        write_json(&counts, out)
    }
}
