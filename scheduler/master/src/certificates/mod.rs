//! The certificates of the cluster: what other nodes prove with theirs, and this master's own.
//!
//! `requests` decides who gets keys and certificates. It is pure: the tests run it through months. `service` answers requests
//! of nodes, and keeps this master's certificate and the replicated state current. The keys themselves are in `context`.

mod requests;
mod service;
#[cfg(test)]
mod tests;

pub(crate) use service::answer_request;
pub use service::{CreateError, create_authority, create_token, rotate_authority};
pub use service::{prepare_new_master, run};
