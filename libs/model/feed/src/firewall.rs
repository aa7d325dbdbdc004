//! The rows of the firewall's table.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use spec::wire::firewall::{FirewallTable, Opening};

use crate::table::Row;

/// One fact of the table. A table without rows closes nothing, as during an upgrade that can still be undone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FirewallRow {
    /// The first row of a table that is in force.
    InForce,
    /// See [`FirewallTable::machines`].
    Machine(IpAddr),
    /// See [`FirewallTable::openings`].
    Opening(Opening),
    /// See [`FirewallTable::name_servers`].
    NameServer(SocketAddr),
}

impl Row for FirewallRow {
    type Whole = Option<FirewallTable>;

    fn split(_source: &str, part: Self::Whole) -> Vec<Self> {
        let Some(table) = part else { return Vec::new() };
        let mut rows = vec![Self::InForce];
        rows.extend(table.machines.into_iter().map(Self::Machine));
        rows.extend(table.openings.into_iter().map(Self::Opening));
        rows.extend(table.name_servers.into_iter().map(Self::NameServer));
        rows
    }

    fn join<'a>(mut rows: impl Iterator<Item = &'a Self>) -> Self::Whole {
        rows.next().filter(|first| **first == Self::InForce)?;
        let mut table = FirewallTable::default();
        for row in rows {
            match *row {
                Self::InForce => {}
                Self::Machine(ip) => _ = table.machines.insert(ip),
                Self::Opening(opening) => _ = table.openings.insert(opening),
                Self::NameServer(address) => _ = table.name_servers.insert(address),
            }
        }
        Some(table)
    }
}
