//! What each client may see, change and use.

pub(crate) mod access_command;
pub(crate) mod audit_log;
pub(crate) mod group_use;
pub(crate) mod permissions;
pub(crate) mod protection;
pub(crate) mod quotas;
pub(crate) mod share;
pub(crate) mod visible;
