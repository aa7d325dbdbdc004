//! The agent: runs the tasks that the leader assigns to this machine and reports their state.
//!
//! [`core`] (pure) compares assignments with running tasks, decides what to launch, kill and report, and speaks the
//! protocol with the leader. [`task`] says what a runtime has to do, and [`runtimes`] do it. [`launch`] prepares tasks,
//! [`probes`] check them, [`sandbox`] and [`storage`] keep their files. [`host`] knows the machine, and [`monitoring`]
//! measures it. [`resolver`] answers the DNS queries of tasks. [`standby`] does that while the agent does not run, and ends
//! tasks that must not run without a leader for long. [`ingress_supervisor`] runs the load balancer, and [`network`] sets up
//! the cluster network.
//! [`agent_loop`] connects these parts and decides nothing itself.

pub mod agent_loop;
mod connection;
pub mod core;
#[doc(hidden)]
pub mod fuzzing;
pub mod host;
pub mod ingress_supervisor;
pub mod launch;
pub mod limits;
mod log_archiver;
pub mod monitoring;
pub mod mutants;
pub mod network;
pub mod options;
pub mod probes;
pub mod resolver;
pub mod runtimes;
pub mod sandbox;
mod saving;
pub mod standby;
pub mod storage;
pub mod task;
mod trees;

pub use crate::connection::definition_cache;
pub use crate::core::leader;
pub use crate::host::{conditions, devices, machine};
pub use crate::launch::environment;
pub use crate::monitoring::{usage, usage_history};
pub use crate::runtimes::shim;
pub use crate::storage::{hollow_identities, volumes};

/// Health checks and readiness checks: their plans and results, and the probes.
pub mod checks {
    pub use crate::core::checks::*;
    pub use crate::probes::*;
}

/// The data directory, and the identity that it holds.
pub mod data_dir {
    pub use crate::core::AgentIdentity;
    pub use crate::storage::data_dir::*;
}

/// The trait of runtimes, and its implementations.
pub mod runtime {
    pub use crate::runtimes::*;
    pub use crate::task::*;

    /// The runtime for processes, with the users and the shim that they need.
    pub mod process {
        pub use crate::host::user;
        pub use crate::options::ShimCommand;
        pub use crate::runtimes::process::*;
    }
}

pub use host::oom_scores::protect_agent;
