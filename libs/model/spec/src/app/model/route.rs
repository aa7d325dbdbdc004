//! The entries of `routes`, as canonical data. `fields` describes each field.

use std::fmt;

use routes::RouteRules;
use serde::{Deserialize, Serialize};

use super::{DeclaredPort, is_default};

/// An address at which the load balancer serves an app. Exactly one of `host`, `tcp_port` and `udp_port` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteDefinition {
    /// In lower case.
    #[serde(skip_serializing_if = "is_default")]
    pub host: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub path: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub tcp_port: Option<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub udp_port: Option<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub publish: Option<Publication>,
    #[serde(skip_serializing_if = "is_default")]
    pub port: PortSelector,
    #[serde(skip_serializing_if = "is_default")]
    pub strip_prefix: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub http_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub sticky: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub http2: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub timeout_seconds: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub certificate: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub proxy_protocol: bool,
    #[serde(flatten)]
    pub rules: RouteRules,
}

impl RouteDefinition {}

/// The addresses on which every agent listens for a forwarded port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Publication {
    All,
    Loopback,
}

/// One of the ports that an app declares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PortSelector {
    /// Counted from 0.
    Index(u16),
    Name(String),
}

impl Default for PortSelector {
    fn default() -> Self {
        Self::Index(0)
    }
}

impl PortSelector {
    /// Returns the position of the port among ports with these names.
    pub(in crate::app) fn position<'a>(&self, names: impl Iterator<Item = Option<&'a str>>) -> Option<usize> {
        names.enumerate().position(|(at, name)| match self {
            Self::Index(index) => at == usize::from(*index),
            Self::Name(wanted) => name == Some(wanted.as_str()),
        })
    }

    /// Returns the position of the port among `ports`.
    pub fn find<'a>(&self, ports: impl IntoIterator<Item = &'a DeclaredPort<'a>>) -> Option<usize> {
        self.position(ports.into_iter().map(|port| port.name))
    }
}

impl fmt::Display for PortSelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => index.fmt(formatter),
            Self::Name(name) => name.fmt(formatter),
        }
    }
}
