//! Verbs that change the cluster to match definitions: `deploy` and `apply`.

pub mod apply;
pub mod deploy;
pub mod folder;
