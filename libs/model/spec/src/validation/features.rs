//! The start-up options of a master that affect which documents are valid (Marathon's `--enable_features`,
//! `--mesos_role`, `--default_network_name`, `--mesos_bridge_name`).

use std::collections::BTreeSet;

/// The options that affect validation; they must be the same on every master of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Features {
    /// The names given to `--enable-features`: `secrets`, `external_volumes`, `gpu_resources`,
    /// `task_killing`, `vips`.
    pub enabled: BTreeSet<String>,
    /// The role of apps directly under `/`; `*` by default.
    pub default_role: String,
    /// Whether apps with persistent volumes need another role than `*`, as in Marathon. So it is where an operator has set the
    /// default role.
    pub resident_needs_role: bool,
    /// The name of container networks for which a document gives none.
    pub default_network_name: Option<String>,
    /// The `networkName` that means bridge mode in the deprecated `ipAddress`.
    pub bridge_name: String,
}

/// The names that `--enable-features` accepts.
pub const FEATURE_NAMES: [&str; 5] = ["vips", "task_killing", "external_volumes", "secrets", "gpu_resources"];

impl Features {
    /// Whether the named feature is enabled.
    pub fn has(&self, name: &str) -> bool {
        self.enabled.contains(name)
    }
}

impl Default for Features {
    fn default() -> Self {
        Self {
            enabled: BTreeSet::new(),
            default_role: "*".to_owned(),
            resident_needs_role: false,
            default_network_name: None,
            bridge_name: "mesos-bridge".to_owned(),
        }
    }
}
