//! The certificates of the cluster: what other nodes prove with theirs, and this master's own.
//!
//! `caller` decides what the other side of a connection may do, and `requests` who gets keys and certificates. Both are
//! pure: the tests run them through months. `keys` has the keys of this master, on disk and in memory, and `connections`
//! uses them. `service` answers requests of nodes, and keeps this master's certificate and the replicated state current.

mod requests;
mod service;
#[cfg(test)]
mod tests;

pub use service::{CreateError, create_authority, create_token, rotate_authority};
pub use service::{answer_request, prepare_new_master, run};
