//! Attacks on running clusters. Each test does what an attacker would do and checks three things: what the
//! attacker gets, what the cluster's ordinary clients notice meanwhile (see [`attacked_cluster`]), and that
//! the cluster is the same afterwards, also after a restart.
//!
//! All traffic stays on loopback or in network namespaces that the test has created.

mod attacked_cluster;
mod changeover;
mod documents;
mod files;
mod http;
mod identity;
mod masters;
mod names;
mod outsiders;
mod policies;
mod raw;
mod rights;
mod tasks;
