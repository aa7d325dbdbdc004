//! The master: the server that keeps the state of the cluster, decides which task runs where, and answers REST and DNS.
//!
//! An app passes these modules on its way from `POST /v2/apps` to the answer of a DNS query:
//!
//! 1. [`api`] checks the rights of the client, passes the request to the leader, validates the definition and proposes a
//!    command.
//! 2. `proposer` puts the command into an entry of the replicated log, which [`consensus`] stores on a majority of the masters.
//! 3. `state_machine` applies the entry to the [`state`] on each master, through a pure function, and publishes the new state
//!    and its events.
//! 4. The control loop of the leader ([`control`]) compares what is wanted with what is there, asks [`placement`] for agents,
//!    and proposes the tasks, as commands like that of the client.
//! 5. [`agent_sessions`] sends the tasks to their agents, and proposes what the agents report.
//! 6. [`dns_zone`] updates the DNS names from the applied entries. The crate `dns` answers queries from them.
//!
//! `docs/architecture.md` follows the same way from function to function. [`master`] starts all parts of a master, and
//! [`master_context`] is what they share. `peers` connects to the other masters, [`membership`] adds and removes masters, and
//! [`certificates`] checks the certificates of other nodes and renews this master's own.
//!
//! `feasibility` decides whether a task fits on an agent, for `state` and `placement` alike. `waits` explains why apps,
//! deployments and runs do not go on. `problems` finds what is not well, for REST and for the log, which
//! `problem_reporter` writes. `deployment_conflicts` decides which deployments a change may replace without being forced.
//!
//! `ui` has the pages of the web UI, which `api` serves.
//!
//! `state`, `placement`, `feasibility`, `control`, `waits`, `problems`, `deployment_conflicts` and `ui` are pure: no I/O, no
//! clock, no randomness, no tasks, no mutexes.

pub mod agent_condition;
pub mod agent_sessions;
pub mod api;
mod app_address;
pub mod backup;
pub mod batching;
pub mod certificates;
pub mod consensus;
pub mod control;
mod control_driver;
mod deployment_conflicts;
mod disk_guard;
pub mod dns_zone;
pub mod feasibility;
mod frames;
#[doc(hidden)]
pub mod fuzzing;
mod leader_probe;
pub mod master;
pub mod master_context;
pub mod master_options;
pub mod membership;
mod memory_guard;
pub mod mutants;
mod peers;
pub mod placement;
mod problem_reporter;
mod problems;
mod proposer;
pub mod recovery;
mod removal_warnings;
mod rpc;
pub mod state;
mod state_machine;
mod ui;
pub mod usage;
pub mod waits;
