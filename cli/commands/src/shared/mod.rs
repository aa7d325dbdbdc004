//! What several folders of `verbs` need. None of those imports another, and nothing here imports them.
//!
//! `listing` shows a result once or again and again, `ids` finds what short ids stand for, and `wait` follows the deployment that
//! a verb has started.

// Output goes through `crate::output::terminal`, which escapes control characters in texts of the cluster.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod apps;
pub mod backups;
pub mod cells;
pub mod cluster;
pub mod collect;
pub mod containers;
pub mod copy;
pub mod definition;
pub mod deployments;
pub mod events;
pub mod exec;
pub mod ids;
pub mod jobs;
pub mod listing;
pub mod locks;
pub mod logs;
pub mod misspelt;
pub mod network;
pub mod plan;
pub mod question;
pub mod recovery;
pub mod releases;
pub mod routes;
#[cfg(test)]
pub mod testing;
pub mod uploads;
pub mod wait;
