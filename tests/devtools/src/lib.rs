//! The commands of `cargo xtask` that test, document and package Gantry. The work happens in the programs that they start.

pub mod clients;
pub mod drill;
pub mod examples;
pub mod reference;
pub mod release;
pub mod suites;
