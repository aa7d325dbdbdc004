//! The developer commands of `cargo xtask`, and helpers that the tests of whole clusters share: images,
//! faults and DNS queries.
//!
//! Dependencies are few and small, so that this crate builds in seconds. The heavy work happens in the
//! programs that it starts.

pub mod alerts;
pub mod bench;
pub mod cargo;
pub mod crash_loops;
pub mod current_docker;
pub mod demo;
mod dns_clients;
pub mod dns_query;
pub mod docker;
pub mod examples;
pub mod faults;
pub mod fuzz;
pub mod history;
pub mod http_load;
pub mod load;
pub mod marathon_clients;
pub mod packages;
pub mod prometheus;
pub mod python;
pub mod reference;
pub mod release;
pub mod side_by_side;
pub mod sim;
pub mod test;
#[cfg(test)]
mod tidy;
pub mod ui_test;
pub mod walkthrough;
