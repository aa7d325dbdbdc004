//! Measures what the machine and its tasks use, and shows it to the leader and to Prometheus.

pub(crate) mod metrics;
pub mod usage;
pub mod usage_history;
