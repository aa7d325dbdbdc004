//! Keeps a task until no traffic reaches it.

pub(super) mod ingress_backends;
pub(super) mod kill_delay;
