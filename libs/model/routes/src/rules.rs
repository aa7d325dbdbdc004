//! The rules of a route, which definitions and routing tables share.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What an ingress does with a request besides forwarding it, in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteRules {
    /// A host or a URL, to which the path and the query are appended. With a host, the scheme and the port stay too.
    #[serde(skip_serializing_if = "is_default")]
    pub redirect: Option<String>,
    /// Clients are not to remember this redirect, nor that to HTTPS.
    #[serde(skip_serializing_if = "is_default")]
    pub temporary_redirect: bool,
    /// The clients that are served; all without it.
    #[serde(skip_serializing_if = "is_default")]
    pub allow: Option<Vec<IpNet>>,
    /// For each client, on each ingress.
    #[serde(skip_serializing_if = "is_default")]
    pub rate_limit: Option<RateLimit>,
    /// The `access-control-` headers, in lower case, with which the ingress answers preflights. That of the origin may list several.
    /// No definition has this field or the next: they are derived.
    #[serde(skip_serializing_if = "is_default")]
    pub cors: BTreeMap<String, String>,
    /// Preflights go to the backends without authentication.
    #[serde(skip_serializing_if = "is_default")]
    pub open_preflights: bool,
    /// Asks for a password.
    #[serde(skip_serializing_if = "is_default")]
    pub basic_auth: Option<BasicAuth>,
    /// Asks a service about each request.
    #[serde(skip_serializing_if = "is_default")]
    pub forward_auth: Option<ForwardAuth>,
    /// Headers to set. An empty value removes one.
    #[serde(skip_serializing_if = "is_default")]
    pub request_headers: BTreeMap<String, String>,
    /// The same for the responses of backends.
    #[serde(skip_serializing_if = "is_default")]
    pub response_headers: BTreeMap<String, String>,
    /// The size of a request's body.
    #[serde(skip_serializing_if = "is_default")]
    pub max_body_bytes: Option<u64>,
    /// Compresses responses.
    #[serde(skip_serializing_if = "is_default")]
    pub compress: bool,
    /// The backends speak TLS.
    #[serde(skip_serializing_if = "is_default")]
    pub https: bool,
}

impl RouteRules {
    /// Whether only some clients are served.
    pub fn restricts_access(&self) -> bool {
        self.allow.is_some() || self.basic_auth.is_some() || self.forward_auth.is_some()
    }

    /// Returns the rules, if there are any.
    pub fn boxed(&self) -> Option<Box<Self>> {
        (!is_default(self)).then(|| self.clone().into())
    }

    /// Returns the name of the secret with the passwords.
    pub fn secret(&self) -> Option<&String> {
        self.basic_auth.as_ref()?.secret.as_ref()
    }
}

/// A token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RateLimit {
    /// The average in each period.
    pub requests: u32,
    /// The period.
    pub seconds: u32,
    /// How many requests may come at once.
    pub burst: u32,
}

/// HTTP basic authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BasicAuth {
    /// The secret from which the leader fills in `users`.
    #[serde(skip_serializing_if = "is_default")]
    pub secret: Option<String>,
    /// The text of an htpasswd file.
    #[serde(skip_serializing_if = "is_default")]
    pub users: String,
    /// The name under which browsers remember the password.
    #[serde(skip_serializing_if = "is_default")]
    pub realm: Option<String>,
    /// The header in which backends get the name of the user.
    #[serde(skip_serializing_if = "is_default")]
    pub user_header: Option<String>,
}

/// Authentication by another service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ForwardAuth {
    /// See [`AuthUrl`].
    pub url: String,
    /// The headers of its response that backends get.
    #[serde(skip_serializing_if = "is_default")]
    pub copy_headers: Vec<String>,
}

/// The parts of the URL of an authentication service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthUrl<'a> {
    /// Otherwise the scheme is `http`.
    pub is_https: bool,
    /// The host and the port, as they are written.
    pub authority: &'a str,
    /// A name or an IPv4 address.
    pub host: &'a str,
    /// `None` unless it is written.
    pub port: Option<u16>,
    /// The path and the query.
    pub target: &'a str,
}

impl<'a> AuthUrl<'a> {
    /// Splits a URL, without judging its host.
    pub fn parse(url: &'a str) -> Option<Self> {
        let (scheme, rest) =
            url.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let (authority, target) = rest.find('/').map_or((rest, "/"), |end| rest.split_at(end));
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (authority, None),
        };
        let is_valid = target.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"#<>`".contains(&byte));
        is_valid.then_some(Self { is_https: scheme == "https", authority, host, port, target })
    }

    /// Whether the host is the short name of an app. Any other is looked up in DNS.
    pub fn names_app(&self) -> bool {
        !self.host.contains('.') && self.host != "localhost"
    }

    /// Returns the port, or that of the scheme.
    pub fn port_or_default(&self) -> u16 {
        self.port.unwrap_or(if self.is_https { 443 } else { 80 })
    }
}

/// When an ingress shows a page of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PageKind {
    /// It refuses a request, or gets no response for it.
    Error,
    /// The app is under maintenance.
    Maintenance,
}

impl PageKind {
    /// Returns the key in [`crate::RoutingTable::pages`] for an app or a group.
    pub fn key(self, id: &str) -> String {
        format!("{self:?} {}", id.trim_end_matches('/'))
    }
}

/// Reads a network such as `10.0.0.0/8`, or a single address.
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| Some(text.parse::<IpAddr>().ok()?.to_canonical().into()))
}
