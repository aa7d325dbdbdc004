//! What an administrator adds to a policy to allow a definition that violates it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A field of a policy, with the value that it gets or that is added to its list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", tag = "field", content = "value")]
#[allow(missing_docs, reason = "the variants are the fields of a policy")]
pub enum Grant {
    DockerParameters(String),
    HostPaths(String),
    Images(String),
    Fetch(String),
    Networks(String),
    Volumes(String),
    RoutePorts(String),
    MaxPriority(i32),
    AllowRoot,
    AllowPrivileged,
    AllowHostNamespaces,
}

/// A grant that a group lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct MissingGrant {
    /// The group whose policy has to change.
    pub group: String,
    /// The change.
    pub grant: Grant,
}

/// Writes the option of `clusterctl policies set`, quoted for a shell.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let (option, value) = match self {
            Self::DockerParameters(key) if is_word(key) => return write!(f, "--docker-parameter {key}"),
            Self::DockerParameters(key) => ("docker-parameter", key),
            Self::HostPaths(path) => ("host-path", path),
            Self::Images(image) => ("image", image),
            Self::Volumes(id) => ("volume", id),
            Self::Fetch(uri) => ("fetch", uri),
            Self::Networks(name) => ("network", name),
            Self::RoutePorts(port) => return write!(f, "--route-port {port}"),
            Self::MaxPriority(max) => return write!(f, "--max-priority {max}"),
            Self::AllowRoot => return f.write_str("--root yes"),
            Self::AllowPrivileged => return f.write_str("--privileged yes"),
            Self::AllowHostNamespaces => return f.write_str("--host-namespaces yes"),
        };
        write!(f, "--{option} '{}'", value.replace('\'', r"'\''"))
    }
}
