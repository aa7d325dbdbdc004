//! Tests with simulated clusters.

mod job_runs;
mod mutants;
mod replaced_masters;
mod seeds;
