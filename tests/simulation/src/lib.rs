//! Deterministic simulation of whole clusters in one thread, on a virtual clock. The masters' raft nodes,
//! state, control loop and placement, the agents' core, and both ends of their sessions are the product's own
//! code; the network, disks, clocks, machines and containers between them are simulated. All randomness comes
//! from one seed, so that a run can be repeated to the byte.
//!
//! A run has a phase with faults (`nemesis`) and then one without, in which the cluster must converge. After
//! every step `checks` verifies the invariants. `cluster` routes events to `master`, `agent` and `client`;
//! `event_bus` holds what they share. The simulator never makes a decision of the product: it calls the same
//! pure functions in the same order as the product's async code.
//!
//! Each seed runs the cluster three times: with clients that stress the scheduler, with damaged logs and a cloned machine, and with `workloads` that own data.

pub mod agent;
mod backup_histories;
mod batch_histories;
mod checkpoint_histories;
pub mod checks;
pub mod client;
mod clock_histories;
pub mod cluster;
mod elastic_histories;
pub mod event_bus;
pub mod master;
pub mod membership_faults;
pub mod mutants;
pub mod nemesis;
pub mod network;
pub mod queue;
mod race_histories;
mod release_histories;
mod removal_histories;
mod replay;
mod requeue_histories;
mod rerun_histories;
pub mod stats;
mod store_histories;
pub mod tenants;
mod time_repairs;
pub mod trace;
mod traffic_histories;
mod usage_histories;
mod volume_histories;
mod volume_moves;
mod workloads;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub use checks::InvariantFailure;
use cluster::{SimCluster, SimPlan};
pub use stats::SimStats;

/// The result of a run.
#[derive(Debug)]
pub struct RunReport {
    /// The seed.
    pub seed: u64,
    /// Hash of the whole trace.
    pub hash: u64,
    /// Counts and times of the run.
    pub stats: SimStats,
    /// The first invariant that did not hold, if any.
    pub failure: Option<InvariantFailure>,
    /// The lines of the trace, if it was kept.
    pub lines: Vec<String>,
}

/// Runs a seed. A panic of the product is reported as a failure.
pub fn run(seed: u64, keep_trace: bool) -> RunReport {
    run_with(seed, keep_trace, None)
}

/// Runs a seed with a mutant.
pub fn run_with(seed: u64, keep_trace: bool, mutant: Option<mutants::SimMutant>) -> RunReport {
    let _on = mutants::EnabledMutant::new(mutant);
    let mut cluster = SimCluster::new(seed, keep_trace);
    if mutant == Some(mutants::SimMutant::LyingDisks) {
        cluster.masters.values().for_each(|master| master.disk.lose_syncs(true));
    }
    // A mutant has to be found by the checks that are meant for it.
    let needs_workloads = mutant.map(mutants::needs_workloads);
    let result = catch_unwind(AssertUnwindSafe(|| {
        if mutant.is_some_and(mutants::needs_mishaps) {
            return workloads::mishaps::run(&mut cluster);
        }
        if needs_workloads != Some(true) {
            match run_histories(seed) {
                Ok(()) => cluster.run(),
                Err((invariant, text)) => cluster.bus.checks.fail(0, invariant, text),
            }
        }
        if mutant.is_none() && cluster.bus.checks.failure().is_none() {
            workloads::mishaps::run(&mut cluster);
        }
        if needs_workloads != Some(false) && cluster.bus.checks.failure().is_none() {
            cluster.begin_anew(SimPlan::for_workloads(seed));
            workloads::run(&mut cluster);
        }
    }));
    if let Err(panic) = result {
        let now = cluster.bus.now;
        cluster.bus.checks.fail(now, "panic", panic_text(&*panic).to_owned());
    }
    report(cluster)
}

/// Runs only the cluster of a seed that has damaged logs and a cloned machine.
pub fn run_mishaps(seed: u64) -> RunReport {
    let mut cluster = SimCluster::new(seed, false);
    workloads::mishaps::run(&mut cluster);
    report(cluster)
}

fn report(cluster: SimCluster) -> RunReport {
    let failure = cluster.bus.checks.failure().cloned();
    let SimCluster { seed, bus, .. } = cluster;
    RunReport { seed, hash: bus.trace.hash(), stats: bus.stats, failure, lines: bus.trace.into_lines() }
}

/// Runs what the simulated cluster cannot show: hours or years of time, a return to an earlier state, or what runs do in their tasks.
fn run_histories(seed: u64) -> Result<(), (&'static str, String)> {
    let of = |invariant| move |text| (invariant, text);
    batch_histories::run(seed).map_err(of("I66"))?;
    elastic_histories::run(seed).map_err(of("I85"))?;
    race_histories::run(seed).map_err(of("I86"))?;
    rerun_histories::run(seed).map_err(of("I87"))?;
    backup_histories::run(seed).map_err(of("I58"))?;
    clock_histories::run(seed).map_err(of("I79"))?;
    removal_histories::run(seed).map_err(of("I80"))?;
    volume_histories::run(seed).map_err(of("I42"))?;
    checkpoint_histories::run(seed).map_err(of("I63"))?;
    store_histories::run(seed).map_err(of("I53"))?;
    requeue_histories::run(seed).map_err(of("I65"))?;
    release_histories::run(seed)?;
    traffic_histories::run(seed)?;
    usage_histories::run(seed).map_err(of("I64"))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let string = panic.downcast_ref::<String>().map(String::as_str);
    string.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("panic")
}
