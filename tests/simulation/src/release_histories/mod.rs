//! I93: a release that has succeeded is never called failed on what the masters knew by then. I94: no rollback picks a version that
//! has failed.
//!
//! Good and bad releases follow each other on a [`Site`], with visitors who come and go.

mod site;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use base::time::Timestamp;
use diagnosis::outcome::Patience;
use serde_json::json;
use site::{Code, Site, WEB, shop};
use state::State;

const RELEASES: usize = 4;
/// A history takes minutes of simulated time, so only one seed in so many has one.
const SEEDS_PER_HISTORY: u64 = 4;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), (&'static str, String)> {
    if !seed.is_multiple_of(SEEDS_PER_HISTORY) {
        return Ok(());
    }
    let mut site = Site::new(seed, 10.0, 0.02);
    let mut failed = BTreeSet::new();

    for _ in 0..RELEASES {
        let codes = [Code::Good, Code::Fails(100), Code::Fails(30), Code::Crashes(1), Code::Crashes(8)];
        let code = codes[site.rng.usize(..codes.len())];
        let mut strategy = json!({"autoRevert": site.rng.u8(..4) == 0});
        if site.rng.bool() {
            // Then no old task is there to compare with.
            strategy["minHealthySeconds"] = 0.into();
        }
        let patience = Patience { visitors_millis: 40_000 * site.rng.u64(..2), ..Patience::default() };

        let change = site.release(code, strategy);
        if site.wait(&change, patience).is_success() {
            site.lead();
            if failed_releases(&site).contains(&change.version) {
                return Err((
                    "I93",
                    format!("the release of {code:?} has succeeded, and is listed as failed"),
                ));
            }
        }
        site.pass(40_000);
        failed.extend(failed_releases(&site));
        check_targets(&site, &failed).map_err(|text| ("I94", text))?;
    }
    crate::replay::check(State::default(), &mut site.test).map_err(|text| ("I2", text))
}

fn failed_releases(site: &Site) -> Vec<Timestamp> {
    let state = &site.test.state;
    let all = state.releases_of_group(&shop()).iter();
    all.filter(|release| state.is_failed_release(release, site.now()))
        .map(|release| release.version)
        .collect()
}

fn check_targets(site: &Site, failed: &BTreeSet<Timestamp>) -> Result<(), String> {
    let state = &site.test.state;
    let of_project = state.previous_release(&shop(), site.now()).map(|release| release.version);
    let of_app = state.rollback_target(site.test.entry(WEB), site.now());
    match of_project.into_iter().chain(of_app).find(|target| failed.contains(target)) {
        Some(target) => Err(format!("a rollback would return to {target}, which has failed")),
        None => Ok(()),
    }
}
