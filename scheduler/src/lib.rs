//! The master: the server that keeps the state of the cluster, decides which task runs where, and answers REST and DNS.
//!
//! Its layers are the crates below this folder, which `docs/architecture.md` describes. [`master`](mod@self::master) starts them and
//! stops them.

#[doc(hidden)]
pub mod fuzzing;
pub mod master;
