//! The certificates of the cluster: what other nodes prove with theirs, and this master's own.
//!
//! `caller` decides what the other side of a connection may do, and `requests` who gets keys and certificates. Both are
//! pure: the tests run them through months. `keys` has the keys of this master, on disk and in memory, and `connections`
//! uses them. `service` answers requests of nodes, and keeps this master's certificate and the replicated state current.

mod caller;
mod connections;
mod keys;
mod requests;
mod service;
#[cfg(test)]
mod tests;

pub use caller::Caller;
pub(crate) use caller::CertifiedKey;
pub(crate) use connections::Remote;
pub use keys::{KeysError, MasterTls, export_keys, install_keys, read_exported_keys, stored_mode};
pub use service::{CreateError, create_authority, create_token, rotate_authority};
pub(crate) use service::{answer_request, prepare_new_master, run};
