//! Benchmarks of jobs.

pub mod runs;
pub mod training;
