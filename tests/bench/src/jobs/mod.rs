//! Benchmarks of jobs.

pub mod array;
pub mod elastic;
pub mod history;
pub mod preempt;
pub mod processes;
pub mod recovery;
pub mod runs;
pub mod spare;
pub mod training;
