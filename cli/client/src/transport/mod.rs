//! HTTP/1.1 to one server, over TCP, TLS, SSH or a Unix socket. Nothing here repeats a request.

pub mod address;
pub mod blocking;
pub mod connection;
pub mod problem;
pub mod ssh;
