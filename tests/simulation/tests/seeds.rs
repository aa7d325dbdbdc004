//! Runs a number of seeds, and checks that a run can be repeated to the byte, and that clients ask for nothing that a small
//! cluster cannot run.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use diagnosis::waits::has_port_by_number;
use simulation::client::{ClientAction, GroupAction, SimReply};
use simulation::cluster::SimCluster;
use simulation::event_bus::SimEvent;

const THREADS: usize = 2;

#[test]
fn simulated_clusters_keep_all_invariants() {
    check_seeds(0..32);
}

/// For the full tier; `cargo xtask sim` runs any number.
#[test]
fn more_simulated_clusters_keep_all_invariants() {
    check_seeds(32..200);
}

/// In the first, a canary is superseded while a stable task is missing. In the second, an agent returns 76 ms after its loss. In the third,
/// a stable task starts while a half-done release that was scaled down has more new tasks than instances.
#[test]
fn seeds_that_have_failed_keep_all_invariants() {
    for seed in [8_201_876, 8_200_596, 66] {
        check_seeds(seed..seed + 1);
    }
}

fn check_seeds(seeds: Range<u64>) {
    let next = AtomicU64::new(seeds.start);
    let run = || {
        let mut failures = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return failures;
            }
            let report = simulation::run(seed, false);
            failures.extend(
                report.failure.map(|failure| format!("cargo xtask sim --seed {seed} --trace: {failure:?}")),
            );
        }
    };
    let failures: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(run)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("the thread does not panic")).collect()
    });
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (first, second, other) =
        (simulation::run(7, false), simulation::run(7, true), simulation::run(8, false));
    assert_eq!(first.hash, second.hash);
    assert_eq!(second.stats.events, second.lines.len() as u64);
    assert_ne!(first.hash, other.hash);
}

/// Old tasks may have the port on all machines, and canaries start beside them.
#[test]
fn simulated_apps_that_ask_for_a_port_by_number_have_no_canaries() {
    let mut cluster = SimCluster::new(0, false);
    let (client, bus) = (&mut cluster.clients[0], &mut cluster.bus);
    let mut count = 0;
    for number in 1..=5_000 {
        client.send_next(bus);
        while let Some((_, event)) = bus.queue.pop() {
            let SimEvent::Request { request, .. } = event else { continue };
            let apps = match request.what {
                ClientAction::Put(app) => vec![app],
                ClientAction::PutMany(apps) | ClientAction::Group(_, GroupAction::Put { apps, .. }) => apps,
                _ => continue,
            };
            for app in apps.iter().filter(|app| has_port_by_number(app)) {
                assert_eq!(app.upgrade_strategy.release.canary.unwrap_or(0), 0, "{app:?}");
                count += 1;
            }
        }
        client.on_reply(number, SimReply::Refused, bus);
    }
    assert!(count > 0, "no app asks for a port by number");
}

#[test]
fn only_clusters_with_priorities_or_quotas_evict_tasks() {
    let evicts = |seed: &u64| simulation::run(*seed, false).stats.evictions > 0;
    let (shared, others): (Vec<u64>, Vec<u64>) =
        (0..40).partition(|seed| simulation::tenants::count(*seed) > 0);
    assert!(shared.iter().any(evicts), "the tenants do not fill the cluster");
    assert!(!others[..3].iter().any(evicts));
}
