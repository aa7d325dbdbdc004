//! Reads what the masters know, and finds what the names and short ids on a command line stand for.

// Output goes through `crate::output::terminal`, which escapes control characters in texts of the cluster.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod answer_lines;
pub mod apps;
pub mod backups;
pub mod cluster;
pub mod deployments;
pub mod events;
pub mod ids;
pub mod jobs;
pub mod network;
pub mod recovery;
pub mod routes;
