//! Adds, changes and removes agents and masters, and their keys.

pub(super) mod agents;
pub(super) mod masters;
pub(super) mod records;
pub(super) mod trust;
