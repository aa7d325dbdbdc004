//! The agent: runs the tasks that the leader assigns to this machine and reports their state.
//!
//! [`core`] (pure) compares assignments with running tasks and decides what to launch, kill and report.
//! [`runtime`] starts and ends tasks, [`checks`] probes them, [`sandbox`] and [`volumes`] keep their files. [`leader`]
//! (pure) is the agent's side of the protocol: discovery, registration and heartbeats. [`conditions`] (pure)
//! judges whether the machine can take new tasks, and [`devices`] finds its GPUs. `certificates` opens connections to
//! masters, with TLS if the cluster uses it. [`definition_cache`] shares app definitions between tasks, and
//! `port_ranges` keeps the host ports of agents on one machine apart. `rights` judges tasks before their launch, and
//! `task_users` gives commands a user without rights. [`resolver`] answers the DNS queries of tasks. [`standby`] does
//! that while the agent does not run, and ends tasks that must not run without a leader for long. [`agent_loop`]
//! connects these parts and decides nothing itself.

pub mod agent_loop;
mod bridge_probe;
mod certificates;
pub mod checks;
pub mod conditions;
pub mod core;
pub mod data_dir;
pub mod definition_cache;
pub mod devices;
pub mod environment;
#[doc(hidden)]
pub mod fuzzing;
pub mod hollow_identities;
pub mod leader;
pub mod machine;
mod metrics;
pub mod mutants;
pub mod options;
mod port_ranges;
mod reserve_files;
pub mod resolver;
mod rights;
pub mod runtime;
pub mod sandbox;
mod shared_sockets;
pub mod shim;
pub mod standby;
mod task_users;
mod timer;
pub mod usage;
pub mod usage_history;
pub mod volumes;
