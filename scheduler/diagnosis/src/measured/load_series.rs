//! The points of one app's charts: an hour, a day and a week, each in buckets of its own width. Pure.
//!
//! Series merge bucket by bucket, in any order and any number of times, so masters can copy them without the log.

#[cfg(test)]
mod tests;

use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::streams::usage_history::HISTORY_MILLIS;

/// The time that a chart covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChartRange {
    /// The last hour.
    #[default]
    Hour,
    /// The last 24 hours.
    Day,
    /// The last seven days.
    Week,
}

impl ChartRange {
    /// All, the shortest first.
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Week];

    /// Returns its name in a query.
    pub fn name(self) -> &'static str {
        ["hour", "day", "week"][self as usize]
    }

    /// The reverse of [`Self::name`].
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|range| range.name() == name)
    }

    pub(super) fn millis(self) -> u64 {
        HISTORY_MILLIS * [1, 24, 7 * 24][self as usize]
    }
}

/// The load of an app at one moment. What was not measured is NaN, which takes half the memory of an `Option`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LoadPoint {
    /// The time.
    pub at: Timestamp,
    /// Tasks that were measured.
    pub tasks: u32,
    /// Cores that they used, and had reserved.
    pub cpus: [f32; 2],
    /// MiB that they used, and had reserved.
    pub mem: [f32; 2],
    /// Requests a second since the point before.
    pub requests: f32,
    /// Errors a second since then.
    pub errors: f32,
    /// The median and the 95th percentile of the time to a response, in milliseconds.
    pub latency: [f32; 2],
}

/// The measurements within one step, with the time of the latest.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LoadBucket {
    point: LoadPoint,
    samples: u32,
}

impl LoadBucket {
    /// Rates are averaged. Tasks, memory and the 95th percentile keep their maximum, which an average would hide.
    fn add(&mut self, new: LoadPoint) {
        self.samples = self.samples.saturating_add(1);
        let old = self.point;
        // `max` ignores NaN.
        let mean = |old: f32, new: f32| {
            if (old + new).is_nan() { old.max(new) } else { old + (new - old) / self.samples as f32 }
        };
        self.point = LoadPoint {
            at: old.at.max(new.at),
            tasks: old.tasks.max(new.tasks),
            cpus: [0, 1].map(|at| mean(old.cpus[at], new.cpus[at])),
            mem: [0, 1].map(|at| old.mem[at].max(new.mem[at])),
            requests: mean(old.requests, new.requests),
            errors: mean(old.errors, new.errors),
            latency: [mean(old.latency[0], new.latency[0]), old.latency[1].max(new.latency[1])],
        };
    }
}

/// For each [`ChartRange`], the width of a bucket in milliseconds.
pub(super) type BucketWidths = [u64; 3];

/// For each [`ChartRange`], its buckets in the order of time. Masters store and exchange this encoding.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadSeries([Vec<LoadBucket>; 3]);

impl LoadSeries {
    pub(super) fn add(&mut self, point: LoadPoint, widths: BucketWidths) {
        for (buckets, width) in self.0.iter_mut().zip(widths) {
            let number = point.at.millis() / width;
            // The clock may have been set back.
            while buckets.pop_if(|last| last.point.at.millis() / width > number).is_some() {}
            match buckets.last_mut().filter(|last| last.point.at.millis() / width == number) {
                Some(last) => last.add(point),
                None => {
                    buckets.reserve_exact(1);
                    buckets.push(LoadBucket { point, samples: 1 });
                }
            }
        }
    }

    /// Adds the buckets of another series, and drops those out of their range. Of two for one step, the fuller one stays.
    pub(super) fn merge(&mut self, other: Self, widths: BucketWidths, now: Timestamp) {
        for (range, added) in ChartRange::ALL.into_iter().zip(other.0) {
            let buckets = &mut self.0[range as usize];
            let number = |bucket: &LoadBucket| bucket.point.at.millis() / widths[range as usize];
            buckets.reserve_exact(added.len());
            buckets.extend(added);
            // The clock of a follower may be behind that of the leader.
            buckets.retain(|bucket| bucket.point.at.millis().abs_diff(now.millis()) < range.millis());
            buckets
                .sort_by_key(|bucket| (number(bucket), std::cmp::Reverse((bucket.samples, bucket.point.at))));
            buckets.dedup_by_key(|bucket| number(bucket));
            buckets.shrink_to(buckets.len() + 1);
        }
    }

    /// Returns the buckets that have changed after a time.
    pub(super) fn since(&self, time: Timestamp) -> Self {
        Self(
            self.0
                .each_ref()
                .map(|buckets| buckets[buckets.partition_point(|bucket| bucket.point.at <= time)..].to_vec()),
        )
    }

    /// Returns the time of the latest measurement.
    pub fn latest(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|buckets| Some(buckets.last()?.point.at)).max()
    }

    /// Returns the points of the last hour, the latest first.
    pub(super) fn latest_points(&self) -> impl Iterator<Item = &LoadPoint> {
        self.0[ChartRange::Hour as usize].iter().rev().map(|bucket| &bucket.point)
    }

    pub(super) fn points(&self, range: ChartRange) -> Vec<LoadPoint> {
        self.0[range as usize].iter().map(|bucket| bucket.point).collect()
    }
}
