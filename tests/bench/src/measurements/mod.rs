//! What benchmarks measure besides time.

pub mod disk_usage;
pub mod growth;
