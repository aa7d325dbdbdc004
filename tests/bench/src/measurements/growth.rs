//! Decides whether a measured series grows: fits a line through its values and compares the rise with a
//! tolerance. It does no I/O.

use std::fmt;
use std::time::Duration;

/// Share of the measurement that is ignored at its beginning, while buffers and retained data fill up for the
/// first time.
const WARM_UP_SHARE: f64 = 0.4;
/// A rise by this share of the mean is tolerated: the allocator and temporary snapshots cause it.
const TOLERATED_SHARE: f64 = 0.05;
/// A rise by this many MiB is tolerated, too.
const TOLERATED_MIB: f64 = 16.0;

/// Maximum rise of a sawtooth before it falls. The log grows by 64 MiB between two snapshots, in segments of
/// 16 MiB, and while a snapshot is written there are two of them.
const SAWTOOTH_MIB_MAX: f64 = 160.0;

/// The normal behaviour of a series that does not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeriesKind {
    /// The values stay at one level.
    Level,
    /// The values rise and fall, like a log that is truncated after each snapshot.
    Sawtooth,
}

/// Measured values in MiB over time.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) name: String,
    kind: SeriesKind,
    seen: Vec<(Duration, f64)>,
}

/// The growth of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Growth {
    first: f64,
    pub(crate) last: f64,
    most: f64,
    /// Slope per minute of the least-squares line through the values after the warm-up.
    per_minute: f64,
    /// Rise of that line until the end.
    rise: f64,
    /// The highest rise without a fall.
    longest_rise: f64,
    pub(crate) is_ok: bool,
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, most, per_minute: a_minute, rise, longest_rise, is_ok } = self;
        write!(
            f,
            "first {first:.0}, last {last:.0}, maximum {most:.0}; highest rise without a fall \
             {longest_rise:.0}; trend after \
             the warm-up {a_minute:.1} per minute, {rise:.1} in total: {}",
            if *is_ok { "ok" } else { "it grows" }
        )
    }
}

impl Series {
    pub(crate) fn of(name: String, kind: SeriesKind) -> Self {
        Self { name, kind, seen: Vec::new() }
    }

    pub(crate) fn push(&mut self, at: Duration, mib: f64) {
        self.seen.push((at, mib));
    }

    /// Returns the growth; `None` if there are too few values for a line.
    pub(crate) fn growth(&self) -> Option<Growth> {
        let ((_, first), (end, last)) = (self.seen.first()?, self.seen.last()?);
        let counts = |(at, _): &&(Duration, f64)| at.as_secs_f64() >= end.as_secs_f64() * WARM_UP_SHARE;
        let points: Vec<_> =
            self.seen.iter().filter(counts).map(|(at, mib)| (at.as_secs_f64(), *mib)).collect();
        let slope = slope(&points)?;
        let span = points.last()?.0 - points.first()?.0;
        let mean = points.iter().map(|(_, mib)| mib).sum::<f64>() / points.len() as f64;
        let (rise, longest_rise) = (slope * span, self.longest_rise());
        Some(Growth {
            first: *first,
            last: *last,
            most: self.seen.iter().map(|(_, mib)| *mib).fold(0.0, f64::max),
            per_minute: slope * 60.0,
            rise,
            longest_rise,
            is_ok: match self.kind {
                SeriesKind::Level => rise <= (mean * TOLERATED_SHARE).max(TOLERATED_MIB),
                SeriesKind::Sawtooth => longest_rise <= SAWTOOTH_MIB_MAX,
            },
        })
    }

    /// Returns the highest rise without a fall of more than [`TOLERATED_MIB`].
    fn longest_rise(&self) -> f64 {
        let (mut bottom, mut top, mut longest_rise) = (f64::MAX, f64::MIN, 0.0_f64);
        for (_, mib) in &self.seen {
            if *mib < top - TOLERATED_MIB {
                (bottom, top) = (*mib, *mib);
            }
            (bottom, top) = (bottom.min(*mib), top.max(*mib));
            longest_rise = longest_rise.max(top - bottom);
        }
        longest_rise
    }
}

/// Returns the slope of the least-squares line; `None` for fewer than three points.
fn slope(points: &[(f64, f64)]) -> Option<f64> {
    let count = points.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / count;
    let (x, y) = (mean(|point| point.0), mean(|point| point.1));
    let square: f64 = points.iter().map(|point| (point.0 - x) * (point.0 - x)).sum();
    let product: f64 = points.iter().map(|point| (point.0 - x) * (point.1 - y)).sum();
    (points.len() > 2 && square > 0.0).then_some(product / square)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(kind: SeriesKind, mib: impl Fn(u64) -> f64) -> Option<Growth> {
        let mut series = Series::of("x".to_owned(), kind);
        (0..=30).for_each(|n| series.push(Duration::from_secs(10 * n), mib(n)));
        series.growth()
    }

    #[test]
    fn a_steady_rise_counts_as_growth() {
        for (what, mib, is_ok) in [
            ("steady", (|_| 1000.0) as fn(u64) -> f64, true),
            ("falls", |n| 1000.0 - n as f64, true),
            ("fills up first", |n| 200.0 * (n as f64).min(12.0), true),
            ("a saw", |n| 500.0 + 8.0 * (n % 5) as f64, true),
            ("a little", |n| 1000.0 + n as f64, true),
            ("a tenth in the time that counts", |n| 1000.0 + 6.0 * n as f64, false),
            ("a small one doubles", |n| 20.0 + n as f64, false),
        ] {
            let growth = seen(SeriesKind::Level, mib).unwrap();
            assert_eq!(growth.is_ok, is_ok, "{what}: {growth:?}");
        }
    }

    #[test]
    fn a_sawtooth_counts_as_growth_only_if_it_rises_for_too_long() {
        for (what, mib, longest_rise, is_ok) in [
            ("never cut", (|n| 80.0 + 6.0 * n as f64) as fn(u64) -> f64, 180.0, false),
            ("cut", |n| 80.0 + 10.0 * (n % 12) as f64, 110.0, true),
            ("cut too late", |n| 80.0 + 10.0 * (n % 20) as f64, 190.0, false),
            ("not much", |n| 80.0 + n as f64, 30.0, true),
        ] {
            let growth = seen(SeriesKind::Sawtooth, mib).unwrap();
            assert!(
                (growth.longest_rise - longest_rise).abs() < 1e-9 && growth.is_ok == is_ok,
                "{what}: {growth:?}"
            );
        }
    }

    #[test]
    fn the_growth_of_a_line_is_its_slope() {
        let growth = seen(SeriesKind::Level, |n| 100.0 + 2.0 * n as f64).unwrap();
        assert_eq!((growth.first, growth.last, growth.most), (100.0, 160.0, 160.0));
        assert!((growth.per_minute - 12.0).abs() < 1e-9 && (growth.rise - 36.0).abs() < 1e-9, "{growth:?}");
        let mut short = Series::of("x".to_owned(), SeriesKind::Level);
        assert_eq!(short.growth(), None);
        (0..2).for_each(|n| short.push(Duration::from_secs(n), 1.0));
        assert_eq!(short.growth(), None);
    }
}
