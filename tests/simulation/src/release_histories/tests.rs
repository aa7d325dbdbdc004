//! What becomes of good and bad releases, for sites with few visitors and with many.

use diagnosis::outcome::{FailureKind, Verdict};
use state::VersionVerdict;

use super::*;

const GOOD_RELEASES: u64 = 200;
const ONE_A_MINUTE: f64 = 1.0 / 60.0;

fn kind_of(verdict: &Verdict) -> Option<FailureKind> {
    verdict.failure().map(|failure| failure.kind)
}

/// Deploys good code, and returns how long the client has waited. Visitors go on for `afterwards` more.
fn good_release(site: &mut Site, afterwards: u64, meanwhile: impl FnOnce(&mut Site)) -> u64 {
    let change = site.release(Code::Good, json!({"autoRevert": true}));
    meanwhile(site);
    let verdict = site.wait(&change, Patience::default());
    let millis = site.now().millis_since(change.version);
    site.pass(afterwards);
    assert_eq!((verdict, failed_releases(site)), (Verdict::Complete, Vec::new()));
    site.test.log.clear();
    millis
}

#[test]
fn good_releases_pass_on_a_site_where_a_twentieth_of_the_requests_always_fail() {
    let without_visitors = good_release(&mut Site::new(0, 0.0, 0.0), 0, |_| {});
    for (rate, afterwards) in [(ONE_A_MINUTE, 300_000), (5.0, 60_000), (1_000.0, 35_000)] {
        let mut site = Site::new(1, rate, 0.05);
        let waits = (0..GOOD_RELEASES).map(|_| good_release(&mut site, afterwards, |_| {}));
        let slower = waits.filter(|millis| *millis > without_visitors).count() as u64;
        assert!(slower <= GOOD_RELEASES / 20, "{slower} releases took longer at {rate} requests a second");
    }
}

#[test]
fn good_releases_pass_during_an_outage_of_the_database() {
    for seed in 0..GOOD_RELEASES {
        let rate = [ONE_A_MINUTE, 5.0, 1_000.0][seed as usize % 3];
        let mut site = Site::new(seed, rate, 0.05);
        // It begins at any time: before the new tasks serve, beside the old ones, or after them.
        let after = site.rng.u64(..10_000);
        good_release(&mut site, 60_000, |site| {
            site.pass(after);
            site.is_database_down = true;
        });
    }
}

#[test]
fn an_outage_outside_of_the_cluster_blames_no_release_if_the_old_tasks_have_seen_it() {
    for seed in 0..40 {
        let mut site = Site::new(seed, [20.0, 1_000.0][seed as usize % 2], 0.05);
        let after = site.rng.u64(..3_000);
        good_release(&mut site, 60_000, |site| {
            site.pass(after);
            site.is_cut_off = true;
        });
    }
}

#[test]
fn a_release_that_fails_requests_is_stopped_and_the_old_tasks_take_them_all() {
    for (rate, percent, errors_max) in
        [(1.0, 100, 12), (10.0, 100, 16), (1_000.0, 100, 1_000), (20.0, 20, 60), (1_000.0, 20, 300)]
    {
        for seed in 0..10 {
            let mut site = Site::new(seed, rate, 0.0);
            let change = site.release(Code::Fails(percent), json!({}));
            let verdict = site.wait(&change, Patience::default());
            assert_eq!(kind_of(&verdict), Some(FailureKind::Stopped), "{rate} {percent} {seed}: {verdict:?}");

            site.pass(20_000);
            assert_eq!(site.serving_codes(), [Code::Good; 2]);
            assert!(site.answers.errors <= errors_max, "{rate} {percent} {seed}: {:?}", site.answers);
        }
    }
}

#[test]
fn a_release_whose_old_tasks_stop_first_fails_by_what_they_had_answered() {
    let mut site = Site::new(1, 10.0, 0.05);
    let change =
        site.release(Code::Fails(100), json!({"minimumHealthCapacity": 0, "maximumOverCapacity": 0}));
    assert_eq!(kind_of(&site.wait(&change, Patience::default())), Some(FailureKind::Stopped));
    site.pass(20_000);
    assert_eq!(site.serving_codes(), [Code::Good; 2]);
}

#[test]
fn a_release_that_keeps_the_errors_of_a_failed_one_has_failed_too() {
    let mut site = Site::new(1, 5.0, 0.0);
    site.requests_per_second = 0.0;
    let mut versions = Vec::new();
    for _ in ["the fault", "a fix without effect"] {
        let change = site.release(Code::Fails(50), json!({}));
        site.wait(&change, Patience::default());
        site.requests_per_second = 5.0;
        site.pass(60_000);
        versions.push(change.version);
    }
    assert_eq!(failed_releases(&site), versions);
}

#[test]
fn a_fault_that_shows_after_the_deployment_is_rolled_back_where_that_is_asked_for() {
    for (code, kind) in [(Code::Crashes(10), FailureKind::Unstable), (Code::Fails(100), FailureKind::Errors)]
    {
        for is_asked in [false, true] {
            let mut site = Site::new(1, 0.0, 0.0);
            let change = site.release(code, json!({"autoRevert": is_asked}));
            assert_eq!(site.wait(&change, Patience::default()), Verdict::Complete);

            site.requests_per_second = 5.0;
            site.pass(120_000);
            let verdict = site.wait(&change, Patience::default());
            assert_eq!(
                kind_of(&verdict),
                Some(if is_asked { FailureKind::Reverted } else { kind }),
                "{code:?}"
            );
            assert_eq!(failed_releases(&site), [change.version]);
            assert_eq!(site.serving_codes() == [Code::Good; 2], is_asked, "{code:?}");
        }
    }
}

#[test]
fn a_version_that_has_crashed_late_is_never_the_target_after_the_next_bad_one() {
    let mut site = Site::new(1, 0.0, 0.0);
    let good = site.test.entry(WEB).app.version;
    site.release(Code::Crashes(20), json!({}));
    site.pass(120_000);
    site.release(Code::Crashes(1), json!({}));
    for _ in 0..60 {
        site.pass(5_000);
        let state = &site.test.state;
        assert_eq!(state.rollback_target(site.test.entry(WEB), site.now()), Some(good));
        assert_eq!(state.previous_release(&shop(), site.now()).map(|release| release.number), Some(1));
    }
}

#[test]
fn an_app_does_not_return_to_a_release_that_was_rolled_back_by_hand() {
    let mut site = Site::new(1, 0.0, 0.0);
    let unwanted = site.release(Code::Good, json!({}));
    site.pass(20_000);

    let (state, id) = (site.test.state.clone(), site.test.change(Vec::new()).id);
    let first = state.previous_release(&shop(), site.now()).unwrap();
    site.send(state.rollback_to(&shop(), first, id, Default::default(), true).unwrap());
    site.pass(20_000);

    let (state, web) = (&site.test.state, site.test.entry(WEB));
    assert_eq!(state.rollback_target(web, site.now()), None);
    assert_eq!(
        state.version_states(web, site.now(), |_| false)[&unwanted.version],
        VersionVerdict::RolledBack
    );
}
