//! Accepts connections and serves HTTP on them.

pub(crate) mod client_proof;
pub(crate) mod request_handler;
pub(crate) mod server;
