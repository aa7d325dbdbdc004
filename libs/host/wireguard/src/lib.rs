//! A WireGuard interface, in the kernel or in a process.
//!
//! [`Tunnel`] prefers the kernel's module. Without one it starts a process that serves a TUN device ([`serve`]) and outlives its
//! caller. Either way the interface stays until it is removed, and the caller gives it an address, an MTU and routes. All calls
//! block, and need `CAP_NET_ADMIN`.

mod config;
mod control;
mod kernel;
mod peers;
mod process;
mod tunnel;
mod udp;

pub use config::{HandshakeAges, PrivateKey, TunnelConfig, TunnelPeer};
pub use process::serve;
pub use tunnel::{Tunnel, TunnelBackend};
