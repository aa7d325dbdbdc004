//! Judges a route by the answers that its visitors get, whatever the health checks of its tasks say. Whether a release is
//! to blame is another question, which `planner::bad_releases` answers. Pure.

use std::collections::BTreeMap;

use base::ids::AppId;
use base::time::Timestamp;
use planner::bad_releases::{ERRORS_MIN, MARGIN};
use serde::{Deserialize, Serialize};

use super::load_series::LoadPoint;

/// It takes so many bad points in a row, so that a restart is no problem.
const POINTS_MIN: usize = 2;
/// After this time without a visitor, the errors before it say nothing of now.
const IDLE_MILLIS_MAX: u64 = 600_000;

/// The apps whose visitors get errors.
pub type FailingRoutes = BTreeMap<AppId, VisitorErrors>;

/// Errors that go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitorErrors {
    /// When they were first measured.
    pub since: Timestamp,
    /// Their share of the requests since then.
    pub percent: u8,
}

/// Looks at the points of an app, the latest first. Each covers `step_millis`.
pub(super) fn find<'a>(
    points: impl Iterator<Item = &'a LoadPoint>,
    step_millis: u64,
    now: Timestamp,
) -> Option<VisitorErrors> {
    let (mut since, mut count, mut requests, mut errors) = (now, 0, 0.0, 0.0);
    // The errors have begun in the course of the earliest point, which would make their share too low.
    let mut share = 0.0;
    for point in points {
        if since.millis_since(point.at) > IDLE_MILLIS_MAX || point.errors < MARGIN as f32 * point.requests {
            break;
        }
        if point.requests > 0.0 {
            share = errors / f32::max(requests, f32::MIN_POSITIVE);
            (since, count) = (point.at, count + 1);
            (requests, errors) = (requests + point.requests, errors + point.errors.min(point.requests));
        }
    }
    let is_lasting =
        count >= POINTS_MIN && (errors * step_millis as f32 / 1000.0).round() >= ERRORS_MIN as f32;
    is_lasting.then_some(VisitorErrors { since, percent: (100.0 * share).round() as u8 })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges points that are 15 s apart, each with its requests and errors. Returns the first bad one and the share.
    fn judged(counts: &[(f32, f32)]) -> Option<(u64, u8)> {
        let point = |(number, (requests, errors)): (usize, &(f32, f32))| LoadPoint {
            at: Timestamp::from_millis(15_000 * number as u64),
            tasks: 1,
            cpus: [0.0; 2],
            mem: [0.0; 2],
            requests: requests / 15.0,
            errors: errors / 15.0,
            latency: [0.0; 2],
        };
        let points = Vec::from_iter(counts.iter().enumerate().map(point));
        let found = find(points.iter().rev(), 15_000, points.last()?.at)?;
        Some((found.since.millis() / 15_000, found.percent))
    }

    #[test]
    fn errors_are_a_problem_while_they_last() {
        let (good, bad, idle, unknown) = ((75.0, 0.0), (75.0, 75.0), (0.0, 0.0), (f32::NAN, f32::NAN));
        assert_eq!(judged(&[good, bad]), None);
        assert_eq!(judged(&[good, bad, bad, (75.0, 15.0)]), Some((1, 60)));
        assert_eq!(judged(&[good, (75.0, 30.0), bad]), Some((1, 100)), "they began within a point");
        assert_eq!(judged(&[bad, bad, unknown, idle]), Some((0, 100)));
        assert_eq!(judged(&[bad, bad, good]), None);
        assert_eq!(judged(&[&[bad, bad][..], &[idle; 41]].concat()), None);
    }

    #[test]
    fn a_quiet_site_is_judged_by_its_fifth_failed_visitor() {
        let minute = [(1.0, 1.0), (0.0, 0.0), (0.0, 0.0), (0.0, 0.0)];
        assert_eq!([4, 5].map(|minutes| judged(&minute.repeat(minutes))), [None, Some((0, 100))]);
    }

    #[test]
    fn a_day_with_one_error_in_a_hundred_is_no_problem() {
        let mut random = fastrand::Rng::with_seed(1);
        for requests in [1, 5, 75] {
            let mut point =
                |_| (requests as f32, (0..requests).filter(|_| random.u8(..100) == 0).count() as f32);
            let day = Vec::from_iter((0..5760).map(&mut point));
            assert!(day.windows(40).all(|points| judged(points).is_none()), "{requests}");
        }
    }
}
