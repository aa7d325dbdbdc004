//! The load balancer: routes, the machines that serve them, and their certificates.

use base::time::Timestamp;

use crate::Keyword;

described_objects! {
    /// Routes, and the agents that serve them.
    pub struct RouteList {
        /// In the order of their apps.
        pub routes: Vec<RouteInfo>,
        pub ingresses: Vec<IngressInfo>,
        /// The apps and groups under maintenance.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub maintenance: Vec<String>,
        /// Those with an error page of their own.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub error_pages: Vec<String>,
    }

    /// A host name or a port under which clients reach an app.
    #[schemars(rename = "Route")]
    pub struct RouteInfo {
        /// The id of the app or pod.
        pub app: String,
        /// Such as `https://shop.example.com/api` or `tcp://10.0.0.1:5432`, with the ports of the first ingress. While the
        /// certificate is from the local CA, it is the URL for plain HTTP.
        pub url: String,
        /// Number of tasks that get its traffic.
        pub backend_count: usize,
        /// The addresses of the first 100 of them.
        pub backends: Vec<String>,
        /// Absent if the route is not served over HTTPS.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub certificate: Option<RouteCertificateInfo>,
        /// Where it redirects to, in which case it needs no tasks.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub redirect: Option<String>,
        /// The names of its other rules, such as `basicAuth`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub rules: Vec<String>,
        /// The app or group whose maintenance covers it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub maintenance: Option<String>,
        /// Why the route is not served, such as a conflict with another app.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub problem: Option<String>,
    }

    /// The certificate of a route.
    #[schemars(rename = "RouteCertificate")]
    pub struct RouteCertificateInfo {
        /// Where it comes from: an ACME authority, the cluster's local CA, or a secret. Absent until there is one.
        #[schemars(extend("enum" = ["acme", "local", "secret"]))]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub source: Option<Keyword>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub expires_at: Option<Timestamp>,
        /// Why it is missing, or has not been renewed.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub problem: Option<String>,
    }

    /// An agent that runs the load balancer.
    #[schemars(rename = "Ingress")]
    pub struct IngressInfo {
        pub agent_id: String,
        pub host: String,
        /// The address where it serves HTTP; absent if it does not.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub http: Option<String>,
        /// The same for HTTPS.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub https: Option<String>,
        /// What it cannot do, such as listening on a port. Only tokens for the whole cluster see them.
        pub problems: Vec<String>,
        /// Whether ufw or firewalld was active when its agent started.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub has_firewall: bool,
    }

    /// The CA that certifies host names which no public authority does.
    #[schemars(rename = "LocalAuthority")]
    pub struct LocalAuthorityInfo {
        /// Its certificate in PEM format.
        pub certificate: String,
    }

    /// Whether and where certificates are ordered.
    #[schemars(rename = "Acme")]
    pub struct AcmeInfo {
        pub enabled: bool,
        /// The contact address of the account.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub email: Option<String>,
        /// The URL of the authority's directory.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub directory: Option<String>,
        /// The job that answers DNS-01 challenges. Only tokens for the whole cluster see this and the next two.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub dns_job: Option<String>,
        /// The domains for which it does.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub dns_zones: Vec<String>,
        /// The key id of the external account binding.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub eab_key_id: Option<String>,
    }
}

/// The settings of all ingresses. A change leaves out the keys that stay as they are.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "IngressSettings")]
pub struct IngressSettingsInfo {
    /// The networks of proxies whose forwarded headers are believed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trusted_proxies: Option<Vec<String>>,
    /// The networks of proxies that send the PROXY protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<Vec<String>>,
    /// Addresses that lead to an ingress besides those of its agent, such as a floating IP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_addresses: Option<Vec<String>>,
    /// The host name under which the ingresses serve the web UI and the API; empty for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_host: Option<String>,
    /// The job that is told the addresses of the ready ingresses; empty for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook_job: Option<String>,
}

/// Turns ACME on, and accepts the authority's terms of service.
// Strict, because a misspelt `directory` would send orders to the wrong authority.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AcmeChange {
    /// The contact address of the account.
    pub email: String,
    /// The URL of the authority's directory; Let's Encrypt by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The root certificate of a private authority's HTTPS server, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The job that adds and removes the TXT records of DNS-01 challenges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_job: Option<String>,
    /// The domains whose hosts use that job; all public names by default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_zones: Vec<String>,
    /// The key id of an external account binding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eab_key_id: Option<String>,
    /// Its HMAC key in base64url. It is stored encrypted, and never shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eab_hmac_key: Option<String>,
}
