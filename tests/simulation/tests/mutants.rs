//! Checks that the simulator catches every mutant.

use parking_lot::Mutex;
use simulation::mutants::{ALL, catch_mutant};

const THREADS: usize = 2;

#[test]
fn every_mutant_is_caught() {
    // Each thread takes the next mutant when it has caught one: some take much longer than others.
    let next = Mutex::new(ALL.iter());
    let run = || {
        let mut missed = Vec::new();
        while let Some((mutant, seeds)) = { next.lock().next() } {
            missed.extend(catch_mutant(*mutant, *seeds).is_none().then_some(*mutant));
        }
        missed
    };
    let missed: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(run)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("the thread does not panic")).collect()
    });
    assert!(missed.is_empty(), "not caught: {missed:?}");
}
