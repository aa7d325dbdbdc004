//! The certificates of routes, the ACME account that orders them, the settings of the ingresses that serve them, and the commands
//! that change these. Private keys are encrypted like secrets.

#![allow(missing_docs, reason = "the fields of commands say what they are")]

use std::net::IpAddr;
use std::sync::Arc;

use base::ids::JobId;
use base::time::Timestamp;
use imbl::OrdMap;
use keys::AuthorityRecord;
use routes::FrontProxies;
use serde::{Deserialize, Serialize};

/// The directory of Let's Encrypt, which is the default authority.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The certificates that ingresses serve, and what is needed to get them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateStore {
    /// `None` while ACME is off.
    pub acme: Option<AcmeClient>,
    /// The CA of hosts that have no other certificate. It is not the CA of masters and agents, so that a browser can trust it
    /// alone, and `clusterctl ca rotate` does not replace it.
    pub local_ca: Option<AuthorityRecord>,
    /// By host name, in lower case.
    pub hosts: OrdMap<Arc<str>, Arc<HostRecord>>,
    pub ingress: IngressSettings,
}

/// What the operator has set for all ingresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressSettings {
    pub front: FrontProxies,
    /// Addresses that lead to an ingress besides those of its agent.
    pub public_addresses: Vec<IpAddr>,
    /// The host under which the web UI and the API are served.
    pub api_host: Option<String>,
    /// The job that is told the ready ingresses.
    pub hook_job: Option<JobId>,
}

base::tagged_fields!(IngressSettings {
    1 front = FrontProxies::default();
    2 public_addresses = Vec::new();
    3 api_host = None;
    4 hook_job = None;
});

/// Returns the wildcard that covers a host.
pub fn wildcard_of(host: &str) -> String {
    format!("*.{}", host.split_once('.').map_or("", |(_, parent)| parent))
}

impl CertificateStore {
    /// Whether a host has a certificate that clients accept without the local CA.
    pub fn is_trusted(&self, host: &str) -> bool {
        let record = self.hosts.get(host).or_else(|| self.hosts.get(wildcard_of(host).as_str()));
        let certificate = record.and_then(|record| record.certificate.as_ref());
        certificate.is_some_and(|certificate| certificate.source != CertificateSource::Local)
    }
}

/// What the operator has chosen when turning ACME on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcmeSettings {
    /// The contact of the account.
    pub email: String,
    /// The URL of the authority's directory.
    pub directory: String,
    /// The CAs of the directory's server in PEM, in place of those that the leader's machine trusts.
    pub ca: Option<String>,
    /// The job that answers DNS-01 challenges.
    pub dns_job: Option<JobId>,
    /// The domains for which it does; if empty, all public names.
    pub dns_zones: Vec<String>,
    pub binding: Option<AccountBinding>,
}

/// An external account binding (RFC 8555, section 7.3.4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountBinding {
    pub key_id: String,
    /// The HMAC key, encrypted.
    pub sealed_key: Vec<u8>,
}

base::tagged_fields!(AcmeSettings {
    1 email;
    2 directory;
    3 ca = None;
    4 dns_job = None;
    5 dns_zones = Vec::new();
    6 binding = None;
});

/// The cluster as a client of an ACME authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeClient {
    pub settings: AcmeSettings,
    /// The encrypted credentials of the account, once the first order has created it.
    pub sealed_account: Option<Vec<u8>>,
    /// When the authority's allowance of new orders is full again.
    pub refilled_at: Timestamp,
}

base::tagged_fields!(AcmeClient {
    1 settings;
    2 sealed_account = None;
    3 refilled_at = Timestamp::default();
});

/// The certificate of one host, and the attempt to get the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostRecord {
    pub certificate: Option<ServerCertificate>,
    pub order: Option<PendingOrder>,
    pub failure: Option<CertificateFailure>,
    /// When the authority wants the certificate to be renewed (RFC 9773).
    pub renew_at: Option<Timestamp>,
}

base::tagged_fields!(HostRecord {
    1 certificate = None;
    2 order = None;
    3 failure = None;
    4 renew_at = None;
});

/// A certificate with its encrypted key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCertificate {
    pub source: CertificateSource,
    /// The certificate and the intermediate ones, in PEM.
    pub chain: String,
    /// The private key in PEM, encrypted.
    pub sealed_key: Vec<u8>,
    pub obtained_at: Timestamp,
    pub expires_at: Timestamp,
}

base::tagged_fields!(ServerCertificate {
    1 source;
    2 chain;
    3 sealed_key;
    4 obtained_at;
    5 expires_at;
});

/// Where a certificate comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum CertificateSource {
    /// The local CA.
    Local,
    /// An ACME authority.
    Acme { directory: String },
    /// The value that a secret got at that time; `None` if the app cannot read a secret of that name.
    Secret { name: String, changed_at: Option<Timestamp> },
}

impl CertificateSource {
    /// Returns the word that the API, the pages and the metrics show.
    pub fn name(&self) -> &'static str {
        self.into()
    }
}

/// An order that the authority has accepted. The next leader continues it, since an authority issues only a few certificates a
/// week for one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOrder {
    pub url: String,
    /// The private key that is to be certified, in PEM, encrypted.
    pub sealed_key: Vec<u8>,
    /// What ingresses answer to prove that they serve the host.
    pub challenge: Option<HttpChallenge>,
    /// The TXT record of a DNS-01 challenge, which has to be removed afterwards.
    pub dns_value: Option<String>,
}

base::tagged_fields!(PendingOrder {
    1 url;
    2 sealed_key;
    3 challenge = None;
    4 dns_value = None;
});

/// An HTTP-01 challenge (RFC 8555, section 8.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpChallenge {
    pub token: String,
    pub key_authorization: String,
}

/// The failed attempts to get a certificate from one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFailure {
    pub source: CertificateSource,
    /// Why the last attempt failed.
    pub fault: CertificateFault,
    /// When the first attempt failed.
    pub since: Timestamp,
    pub attempts: u32,
    /// The attempts that count against the authority's limits.
    pub refusals: u32,
    /// `None` if another attempt would fail too, until the source changes.
    pub retry_at: Option<Timestamp>,
}

base::tagged_fields!(CertificateFailure {
    1 source;
    2 fault;
    3 since;
    4 attempts;
    5 refusals = 0;
    6 retry_at = None;
});

/// Why a host did not get a certificate. `detail` is the text of the authority or of a library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CertificateFault {
    #[error("the app's group has no secret '{name}': create it with `clusterctl secrets put {name}`")]
    NoSecret { name: String },
    #[error("the secret '{name}' cannot be used: {detail}")]
    BadSecret { name: String, detail: String },
    #[error("the challenge has not reached every ingress: check the agents that run with --ingress")]
    NoIngress,
    #[error("the request to the certificate authority failed: {detail}")]
    Unreachable { detail: String },
    #[error(
        "the certificate authority could not validate the host: {detail}. Check that its DNS records lead to an ingress, and \
         that port 80 is open"
    )]
    Unvalidated { detail: String },
    #[error("the certificate authority's rate limit is reached: {detail}")]
    RateLimited { detail: String, until: Option<Timestamp> },
    #[error("the certificate authority refused the order: {detail}")]
    Refused { detail: String },
    #[error("the certificate cannot be used: {detail}")]
    Unusable { detail: String },
    /// With `holds_all` the authority as a whole is busy, and no other order begins either.
    #[error("the certificate authority asks to come back later: {detail}")]
    Postponed { detail: String, until: Timestamp, holds_all: bool },
    #[error("the DNS job, which `clusterctl acme show` names, has not added the TXT record: {detail}")]
    DnsJob { detail: String },
    #[error(
        "the certificate authority did not find the TXT record: {detail}. The DNS job must not end before all name servers have it"
    )]
    NoDnsRecord { detail: String },
}

base::serde_as_tagged_fields!(
    IngressSettings,
    AcmeSettings,
    AcmeClient,
    HostRecord,
    ServerCertificate,
    PendingOrder,
    CertificateFailure
);

/// One change of the certificates. Those with a `directory` are ignored unless ACME is on with that directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CertificateCommand {
    /// Turns ACME on or off. Failed orders are due again at once, unless they have met a rate limit.
    SetAcme(Option<AcmeSettings>),
    /// Sets the local CA, and drops all keys and certificates from before: they were encrypted with a key that is gone.
    Reset { local_ca: AuthorityRecord },
    /// Stores the account, or drops one that the authority does not know.
    SetAccount { directory: String, sealed: Option<Vec<u8>> },
    /// Stores an order or its challenge.
    SetOrder { directory: String, host: Arc<str>, order: PendingOrder },
    /// Replaces the certificate of a host.
    Store { host: Arc<str>, certificate: ServerCertificate },
    /// Records a failed attempt, and when the next one is due.
    Fail { host: Arc<str>, source: CertificateSource, fault: CertificateFault },
    /// Drops the challenge, order and failure of a host that no longer needs them, and with `certificate` that too.
    Forget { host: Arc<str>, certificate: bool },
    /// Sets when to renew the certificate of a host, if that is still the one that was obtained at this time.
    PlanRenewal { host: Arc<str>, obtained_at: Timestamp, at: Timestamp },
    /// Replaces the settings of the ingresses.
    SetIngress(IngressSettings),
}
