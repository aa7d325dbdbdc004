//! Tests of downsampling and merging.

use super::*;

const WIDTHS: BucketWidths = [15_000, 300_000, 1_800_000];

fn at(step: u64) -> Timestamp {
    Timestamp::from_millis(step * 15_000)
}

fn point(step: u64, load: f32) -> LoadPoint {
    LoadPoint {
        at: at(step),
        tasks: 1,
        cpus: [load; 2],
        mem: [load; 2],
        requests: load,
        errors: f32::NAN,
        latency: [load; 2],
    }
}

#[test]
fn nine_days_leave_a_bounded_week_that_keeps_averages_and_peaks() {
    let mut series = LoadSeries::default();
    let last = 9 * 5760 - 1;
    (0..=last).for_each(|step| series.add(point(step, if step % 120 == 7 { 121.0 } else { 1.0 }), WIDTHS));
    series.merge(LoadSeries::default(), WIDTHS, at(last));
    assert_eq!(ChartRange::ALL.map(|range| series.points(range).len()), [240, 288, 336]);
    let oldest = series.points(ChartRange::Week)[0];
    assert_eq!((oldest.at, oldest.mem[0]), (at(2 * 5760 + 119), 121.0));
    assert!((oldest.cpus[0] - 2.0).abs() < 0.001 && oldest.errors.is_nan(), "{oldest:?}");

    series.merge(LoadSeries::default(), WIDTHS.map(|width| 4 * width), at(last));
    assert_eq!(series.points(ChartRange::Week).len(), 84);
}

#[test]
fn a_copy_made_of_differences_equals_the_original_and_a_stale_one_changes_nothing() {
    let [mut leader, mut follower, mut stale] = <[LoadSeries; 3]>::default();
    for step in 1..=200 {
        leader.add(point(step, step as f32), WIDTHS);
        if step % 8 == 0 {
            stale = follower.clone();
            follower.merge(leader.since(follower.latest().unwrap_or_default()), WIDTHS, at(step));
        }
    }
    follower.merge(stale, WIDTHS, at(200));
    assert_eq!(format!("{follower:?}"), format!("{leader:?}"));
}

#[test]
fn a_clock_that_is_set_back_keeps_the_points_in_order() {
    let mut series = LoadSeries::default();
    [1, 500, 300].into_iter().for_each(|step| series.add(point(step, 1.0), WIDTHS));
    let times: Vec<_> = series.points(ChartRange::Day).iter().map(|point| point.at).collect();
    assert_eq!(times, [at(1), at(300)]);
}
