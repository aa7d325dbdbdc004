//! States and clusters for the tests of this crate and of those above it.

#![allow(missing_docs, clippy::disallowed_methods)]

pub mod cluster;
pub mod fixture;
pub mod histories;
pub mod master_fixture;
pub mod runs;
