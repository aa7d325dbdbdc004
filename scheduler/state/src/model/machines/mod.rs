//! Agents and masters, and the keys by which they belong to the cluster.

pub(crate) mod agent;
pub(crate) mod master;
pub(super) mod records;
pub(crate) mod trust;
