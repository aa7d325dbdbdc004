//! Benchmarks of jobs.

pub mod array;
pub mod preempt;
pub mod recovery;
pub mod runs;
pub mod training;
