//! The metrics of mirrors. Connected volumes share their snapshots, and appear under the first of them.

use base::time::Timestamp;
use state::{MirrorSnapshot, State, short_task};

use crate::json::metrics::Samples;
use crate::limits::METRICS_APPS_MAX;

pub(super) fn add_to(samples: &mut Samples, state: &State, now: Timestamp) {
    let mut sets = state.mirror_sets();
    sets.retain(|set| set.setting().is_some());
    let mut complete: Vec<_> =
        sets.iter().filter_map(|set| Some((set.first(), set.snapshot().ok()?))).collect();
    samples.gauge("gantry_mirrors_missing", (sets.len() - complete.len()) as f64);
    complete.sort_by_key(|(_, snapshot)| snapshot.taken_at);
    let mut add = |name, value: &dyn Fn(&MirrorSnapshot) -> f64| {
        for (claim, snapshot) in complete.iter().take(METRICS_APPS_MAX) {
            samples.gauge_with(
                name,
                &[("owner", claim.key().owner_id()), ("volume", &short_task(&claim.task))],
                value(snapshot),
            );
        }
    };
    add("gantry_mirror_age_seconds", &|snapshot| now.millis_since(snapshot.taken_at) as f64 / 1000.0);
    add("gantry_mirror_pause_seconds", &|snapshot| snapshot.pause_millis as f64 / 1000.0);
    add("gantry_mirror_sent_bytes", &|snapshot| snapshot.sent_bytes as f64);
}
