//! Benchmarks of masters under writes.

pub mod failover;
pub mod groups;
pub mod protection;
pub mod writes;
