//! Sends and receives messages: `client` asks one server one question, `datagrams` reads and writes many messages in one
//! call, and `shared_port` lets several threads serve one port.

pub(crate) mod client;
pub(crate) mod datagrams;
pub mod shared_port;
