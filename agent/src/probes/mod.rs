//! Runs the probes of health checks and readiness checks, as [`checks`](crate::core::checks) has planned them.

pub mod image_health;
mod listeners;
pub mod prober;
mod tls;
