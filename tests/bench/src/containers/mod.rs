//! Benchmarks with real containers.

pub mod bad_release;
pub mod compose;
pub mod idle;
pub mod launch;
pub mod logs;
pub mod memory;
mod requests;
