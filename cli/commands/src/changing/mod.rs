//! What every verb that changes apps goes through: it reads a definition, uploads its files and images, shows the plan, sends the
//! change, and waits for the masters' verdict.

// Output goes through `crate::output::terminal`, which escapes control characters in texts of the cluster.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod definition;
pub mod locks;
pub mod misspelt;
pub mod plan;
pub mod releases;
pub mod uploads;
pub mod wait;
