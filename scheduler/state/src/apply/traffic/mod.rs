//! Changes routes, ports, certificates and the cluster network.

pub(super) mod certificates;
pub(super) mod network;
pub(super) mod route_claims;
pub(super) mod service_ports;
