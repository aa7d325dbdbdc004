//! How requests reach tasks: routes, their certificates and the cluster network.

pub(crate) mod certificates;
pub(crate) mod closed_ports;
pub(super) mod former_backends;
pub(super) mod ingress_pages;
pub(crate) mod network;
pub(crate) mod route_owners;
