//! Verbs that change the cluster to match definitions: `deploy` and `apply`.

pub mod apply;
pub mod definition;
pub mod deploy;
pub mod folder;
pub mod locks;
pub mod misspelt;
pub mod plan;
pub mod releases;
