//! The master: the server that keeps the state of the cluster, decides which task runs where, and answers REST and DNS.
//!
//! Its layers are the crates below this folder, which `docs/architecture.md` describes. [`master`](mod@self::master) starts them and
//! stops them. Everything else here is the path under which an item of a layer is public.

#[doc(hidden)]
pub mod fuzzing;
pub mod master;

pub use ::master::agent_sessions;
pub use ::master::context::options as master_options;
pub use ::master::quorum::membership;
pub use ::master::replication::batching;
pub use ::master::{backup, recovery};
pub use diagnosis::measured::usage;
pub use diagnosis::waits;
pub use planner::{control, placement};
pub use state::{agent_condition, feasibility};
pub use {consensus, mutants, rest as api, state};

/// The certificates of the cluster.
pub mod certificates {
    pub use master::certificates::*;
    pub use master::context::caller::Caller;
    pub use master::context::keys::*;
}

/// The DNS names that follow from the state.
pub mod dns_zone {
    pub use diagnosis::app_address::shared_names;
    pub use master::dns_zone::records::*;
    pub use master::dns_zone::*;
}

/// What all parts of one master share.
pub mod master_context {
    pub use diagnosis::measured::master_status::{MasterRole, MasterStatus};
    pub use master::context::*;
}
