//! Reaches into tasks: their logs, their files, and commands in their containers.

// Output goes through `crate::output::terminal`, which escapes control characters in texts of the cluster.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod collect;
pub mod collect_output;
pub mod containers;
pub mod copy;
pub mod exec;
pub mod logs;
pub mod whole_output;
