//! Decides which master answers a request, and sends it to the leader.

pub(crate) mod leader_proxy;
pub(crate) mod leader_routing;
