//! Benchmarks of jobs.

pub mod array;
pub mod preempt;
pub mod processes;
pub mod recovery;
pub mod runs;
pub mod training;
