//! Verbs for the cluster itself: its agents, masters, quotas, CA, backups and events.

pub mod agents;
pub mod backup;
pub mod backups;
pub mod ca;
pub mod events;
pub mod firewall;
pub mod images;
pub mod log_shipping;
pub mod machines;
pub mod masters;
pub mod network;
pub mod notify;
pub mod quotas;
pub mod rebalance;
pub mod reboot;
mod registry_logins;
mod volume_copies;
pub mod volumes;
