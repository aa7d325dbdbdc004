//! The client's commands of `clusterctl`. This crate uses none of the servers' crates, so an edit of a server doesn't compile it again.
//!
//! [`args`] defines the commands. [`verbs`] has everything that talks to a master, and [`provision`] what changes machines over SSH.
//! No folder of `verbs` imports another. What several of them need is in `changing`, `inside_tasks`, `lookups` and [`output`].
//! Public items are there for the program, and are no interface for others.

#![allow(missing_docs, reason = "clap would show a comment on an option as its help")]

pub mod args;
pub mod backup_target;
mod changing;
pub mod connection;
pub mod contexts;
pub mod host;
mod inside_tasks;
mod limits;
mod lookups;
pub mod output;
pub mod provision;
#[cfg(test)]
mod testing;
pub mod verbs;

pub use lookups::ids;
