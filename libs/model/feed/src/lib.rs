//! The tables that agents follow, as sets of rows, and the differences in which they travel. Pure.
//!
//! `table` has what all tables share. A further table implements [`Row`], as `firewall`, `network` and `routing` do.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod firewall;
mod network;
mod routing;
mod table;
#[cfg(test)]
mod tests;

pub use firewall::FirewallRow;
pub use network::{NetworkRow, NetworkRows};
pub use routing::RouteRow;
pub use table::{CLUSTER_SOURCE, Replica, Row, Table};
