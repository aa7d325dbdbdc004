//! Decides which certificates to issue, order, renew and drop, and when to try again after a failure.
//!
//! The waits keep within the limits of Let's Encrypt: 5 failed validations of a name in an hour, one a day in the long run, and
//! 300 new orders in 3 hours. An authority that has other limits says how long to wait.
//!
//! Certificates, ACME orders and their failures are in the replicated state, so a new leader continues an order and keeps to the
//! backoff. The leader's `route_certificates` does the I/O, which includes starting the job for DNS-01.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use base::backoff::Backoff;
use base::ids::{AppId, JobId};
use base::time::Timestamp;

use crate::limits::CERTIFICATES_MAX;
use crate::model::traffic::route_owners::top_level_group;
use crate::{
    AcmeClient, AcmeSettings, CertificateFailure, CertificateFault, CertificateSource, HostRecord,
    RoutingScope, ServerCertificate, State, wildcard_of,
};

const HOUR_SECONDS: u64 = 3600;
const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;
/// The waits after the first, second and later refusals, in minutes.
const REFUSAL_MINUTES: [u64; 8] = [1, 5, 15, 45, 120, 360, 720, 1440];
/// The first wait after a failure that does not count against the authority's limits. It doubles up to an hour.
const RETRY_SECONDS: u64 = 5;
/// The longest wait that an authority can ask for: its limits are by the week.
const RETRY_AFTER_SECONDS_MAX: u64 = 7 * DAY_SECONDS;
/// The allowance of new orders grows by one in this time.
const ORDER_SECONDS: u64 = 36;
/// New orders at once. The rest of the 300 is for those that are under way and not counted yet.
const ORDERS_BURST: u64 = 250;
/// How long before its end a certificate from a secret causes a warning.
const WARNING_SECONDS: u64 = 14 * DAY_SECONDS;
/// Top-level domains that are reserved (RFC 2606, 6762, 7686 and 9476) or usual in private networks. `mesos` is the cluster's.
const PRIVATE_DOMAINS: [&str; 14] = [
    "alt",
    "arpa",
    "corp",
    "example",
    "home",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "mesos",
    "onion",
    "test",
];

/// A host that is served over HTTPS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateNeed {
    /// The name as the routing table has it, in lower case.
    pub host: String,
    /// The app whose route has the host.
    pub app: AppId,
    /// The secret with the certificate, if the route names one.
    pub secret: Option<String>,
}

/// What the leader has to do about a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateWork {
    /// Issue a certificate with the local CA.
    Issue,
    /// Take the certificate from this secret, which is a [`CertificateSource::Secret`].
    Import(CertificateSource),
    /// Order a certificate, or continue the order.
    Order,
    /// Drop the order and the failure.
    Abandon,
    /// Drop everything.
    Remove,
}

/// The certificate of a host, as people see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostCertificateStatus {
    /// Where the certificate in use comes from; `None` if there is none.
    pub source: Option<CertificateSource>,
    /// When it expires.
    pub expires_at: Option<Timestamp>,
    /// Whether an order is due or under way.
    pub is_ordering: bool,
    /// Why the host does not get the certificate that it should have.
    pub failure: Option<CertificateFailure>,
    /// What else is wrong.
    pub warning: Option<CertificateWarning>,
}

/// Why clients do not accept a certificate, or soon will not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateWarning {
    /// It has expired.
    #[error("the certificate has expired")]
    Expired,
    /// Its renewal is overdue, or nothing renews it.
    #[error("the certificate expires soon")]
    ExpiresSoon,
    /// A public name has a certificate of the local CA.
    #[error(
        "browsers do not trust the local CA: `clusterctl acme enable --email ADDRESS` gets a public certificate"
    )]
    AcmeOff,
    /// HTTP-01 cannot prove a wildcard.
    #[error(
        "a wildcard needs a DNS job for ACME (`--dns-job`), or a secret with your own certificate in the route"
    )]
    Wildcard,
    /// The cluster has as many certificates as it can have.
    #[error("there is no certificate, because the cluster has {CERTIFICATES_MAX} already")]
    TooMany,
}

/// Returns whether a name can be in the public DNS.
fn can_be_public(host: &str) -> bool {
    let top = host.rsplit_once('.').map(|(_, top)| top);
    host.parse::<IpAddr>().is_err() && top.is_some_and(|top| !PRIVATE_DOMAINS.contains(&top))
}

/// Returns whether a host is `zone` or below it.
pub fn is_in_zone(host: &str, zone: &str) -> bool {
    host.strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

impl AcmeSettings {
    /// Returns the job for the challenges of a host, unless it uses HTTP-01.
    pub fn dns_job_for(&self, host: &str) -> Option<&JobId> {
        let is_listed = self.dns_zones.iter().any(|zone| is_in_zone(host, zone));
        self.dns_job.as_ref().filter(|_| is_listed || self.dns_zones.is_empty() && can_be_public(host))
    }

    fn can_order(&self, host: &str) -> bool {
        self.dns_job_for(host).is_some() || can_be_public(host) && !host.starts_with('*')
    }
}

impl ServerCertificate {
    /// Returns the time to renew it within a window that the authority suggests. It is spread like a random one, but the same
    /// for every leader. A wrong window can neither let the certificate expire nor have it ordered over and over.
    pub fn renewal_time(&self, start: Timestamp, end: Timestamp) -> Option<Timestamp> {
        let offset =
            u64::from(crc32fast::hash(self.chain.as_bytes())).checked_rem(end.millis_since(start))?;
        let earliest = self.obtained_at.plus_millis(self.expires_at.millis_since(self.obtained_at) / 1000);
        Some(start.plus_millis(offset).max(earliest).min(self.last_part_at(5)))
    }

    /// Returns the time at which a `part`th of its lifetime is left.
    fn last_part_at(&self, part: u64) -> Timestamp {
        let lifetime = self.expires_at.millis_since(self.obtained_at);
        self.obtained_at.plus_millis(lifetime - lifetime / part)
    }

    fn is_due(&self, now: Timestamp) -> bool {
        now >= self.last_part_at(3)
    }

    /// Whether a host that should have a certificate from `wanted` keeps this one until it has that.
    fn stands_in_for(&self, wanted: &CertificateSource, now: Timestamp) -> bool {
        match (&self.source, wanted) {
            (CertificateSource::Local, _) => !self.is_due(now),
            (CertificateSource::Acme { .. }, CertificateSource::Acme { .. }) => true,
            (CertificateSource::Acme { .. }, _) => now < self.expires_at,
            // A bad value of a secret leaves the last good one in use, but the removal of the secret does not.
            (
                CertificateSource::Secret { name, .. },
                CertificateSource::Secret { name: wanted, changed_at },
            ) => name == wanted && changed_at.is_some(),
            (CertificateSource::Secret { .. }, _) => false,
        }
    }
}

impl CertificateFault {
    /// Whether the authority has counted the attempt, and the order is over.
    pub fn is_refusal(&self) -> bool {
        !matches!(
            self,
            Self::NoIngress | Self::Unreachable { .. } | Self::Postponed { .. } | Self::DnsJob { .. }
        )
    }
}

impl CertificateFailure {
    /// Returns the record after one more failed attempt.
    pub(crate) fn after(
        earlier: Option<Self>,
        source: CertificateSource,
        fault: CertificateFault,
        now: Timestamp,
    ) -> Self {
        let earlier = earlier.filter(|earlier| earlier.source == source);
        let (since, attempts, refusals) =
            earlier.map_or((now, 0, 0), |it| (it.since, it.attempts, it.refusals));
        let refused =
            now.plus_seconds(60 * REFUSAL_MINUTES[(refusals as usize).min(REFUSAL_MINUTES.len() - 1)]);
        let retried =
            now.plus_seconds(Backoff::from_secs(RETRY_SECONDS, HOUR_SECONDS).after(attempts).as_secs());
        let retry_at = match &fault {
            CertificateFault::NoSecret { .. } | CertificateFault::BadSecret { .. } => None,
            CertificateFault::RateLimited { until, .. } => {
                let asked = until.unwrap_or(now.plus_seconds(HOUR_SECONDS));
                Some(asked.min(now.plus_seconds(RETRY_AFTER_SECONDS_MAX)).max(refused))
            }
            CertificateFault::Postponed { until, .. } => {
                Some(now.plus_seconds(RETRY_AFTER_SECONDS_MAX).min(*until).max(retried))
            }
            _ if fault.is_refusal() => Some(refused),
            _ => Some(retried),
        };
        let refusals = refusals.saturating_add(fault.is_refusal().into());
        Self { source, fault, since, attempts: attempts.saturating_add(1), refusals, retry_at }
    }

    /// Whether the authority has asked for a pause of all orders that is not over.
    fn holds_all_orders(&self, now: Timestamp) -> bool {
        matches!(self.fault, CertificateFault::Postponed { until, holds_all: true, .. } if until > now)
            && self.retry_at > Some(now)
    }
}

impl AcmeClient {
    /// Counts a new order.
    pub(crate) fn count_order(&mut self, now: Timestamp) {
        self.refilled_at = self.refilled_at.max(now).plus_seconds(ORDER_SECONDS);
    }

    fn may_order(&self, now: Timestamp) -> bool {
        self.refilled_at < now.plus_seconds(ORDERS_BURST * ORDER_SECONDS)
    }
}

impl HostRecord {
    /// Returns the failure, unless it was that of another source.
    fn failure_of(&self, source: &CertificateSource) -> Option<&CertificateFailure> {
        self.failure.as_ref().filter(|failure| failure.source == *source)
    }

    /// Whether the host needs a certificate from `wanted`, and does not have to wait after a failure.
    fn is_due(&self, wanted: &CertificateSource, now: Timestamp) -> bool {
        let is_renewed = !matches!(wanted, CertificateSource::Secret { .. });
        let is_current = |it: &ServerCertificate| {
            it.source == *wanted && !(is_renewed && self.renew_at.map_or(it.is_due(now), |at| now >= at))
        };
        !self.certificate.as_ref().is_some_and(is_current)
            && self.failure_of(wanted).is_none_or(|failure| failure.retry_at.is_some_and(|at| at <= now))
    }

    fn work(&self, wanted: &CertificateSource, now: Timestamp) -> Option<CertificateWork> {
        let is_acme = matches!(wanted, CertificateSource::Acme { .. });
        let is_served = self.certificate.as_ref().is_some_and(|it| it.stands_in_for(wanted, now));
        let has_leftovers = (self.order.is_some() && !is_acme)
            || (self.failure.is_some() && self.failure_of(wanted).is_none());
        if matches!(wanted, CertificateSource::Secret { .. }) && self.is_due(wanted, now) {
            Some(CertificateWork::Import(wanted.clone()))
        } else if !is_served {
            Some(CertificateWork::Issue)
        } else if has_leftovers {
            Some(CertificateWork::Abandon)
        } else {
            (is_acme && self.is_due(wanted, now)).then_some(CertificateWork::Order)
        }
    }

    /// Returns the work for a host that no route has. A certificate of an authority and the wait after a refusal are kept, or an
    /// app that is removed and deployed again would use up the authority's limits.
    fn work_without_route(&self, is_full: bool, now: Timestamp) -> Option<CertificateWork> {
        let source = self.certificate.as_ref().map(|it| (&it.source, it.expires_at));
        let kept_until = match source {
            Some((CertificateSource::Secret { .. }, _)) => None,
            Some((CertificateSource::Acme { .. }, expires_at)) => Some(expires_at),
            _ => self.failure.as_ref().and_then(|failure| failure.retry_at),
        };
        if is_full || kept_until.is_none_or(|until| until <= now) {
            return Some(CertificateWork::Remove);
        }
        self.order.as_ref().map(|_| CertificateWork::Abandon)
    }
}

impl State {
    /// Returns the hosts that are served over HTTPS, sorted. Of the routes of one host, the first that names a secret decides.
    pub fn certificate_needs(&self, scope: RoutingScope) -> Vec<CertificateNeed> {
        let mut needs: BTreeMap<String, CertificateNeed> = BTreeMap::new();
        for served in self.routes(scope).filter(|it| it.obstacle.is_none() && !it.route.options.http_only) {
            let Some(host) = served.route.address.host() else { continue };
            if needs.get(host).is_none_or(|known| known.secret.is_none()) {
                let secret = served.route.options.certificate.clone();
                needs.insert(
                    host.to_owned(),
                    CertificateNeed { host: host.to_owned(), app: served.app, secret },
                );
            }
        }
        let of_apps = needs.values().filter_map(|need| match self.covering_wildcard(need, &needs) {
            Some(wildcard) if wildcard.secret.is_some() => {
                Some(CertificateNeed { host: need.host.clone(), ..wildcard.clone() })
            }
            // Ingresses fall back on the wildcard's certificate, so previews use up no rate limit.
            Some(wildcard) if self.wanted_source(wildcard) != CertificateSource::Local => None,
            _ => Some(need.clone()),
        });
        // Its app matters only for a secret.
        let of_api = self.certificates.ingress.api_host.clone().zip(AppId::parse("/api").ok());
        let mut all: Vec<_> =
            of_apps.chain(of_api.map(|(host, app)| CertificateNeed { host, app, secret: None })).collect();
        all.sort_by(|one, other| one.host.cmp(&other.host));
        all
    }

    /// Returns the wildcard of a host's group, which served it before it had a route. A host that has a certificate from ACME
    /// keeps to that.
    fn covering_wildcard<'a>(
        &self,
        need: &CertificateNeed,
        needs: &'a BTreeMap<String, CertificateNeed>,
    ) -> Option<&'a CertificateNeed> {
        let wildcard = needs.get(&wildcard_of(&need.host))?;
        let own =
            self.certificates.hosts.get(need.host.as_str()).and_then(|record| record.certificate.as_ref());
        let applies = need.secret.is_none()
            && wildcard.host != need.host
            && top_level_group(&wildcard.app) == top_level_group(&need.app)
            && !own.is_some_and(|own| matches!(own.source, CertificateSource::Acme { .. }));
        applies.then_some(wildcard)
    }

    /// Returns where the certificate of a host should come from.
    fn wanted_source(&self, need: &CertificateNeed) -> CertificateSource {
        match (&need.secret, &self.certificates.acme) {
            (Some(name), _) => CertificateSource::Secret {
                name: name.trim_start_matches('/').to_owned(),
                changed_at: self.secret_for(need.app.as_str(), name).map(|secret| secret.changed_at),
            },
            (None, Some(acme)) if acme.settings.can_order(&need.host) => {
                CertificateSource::Acme { directory: acme.settings.directory.clone() }
            }
            (None, _) => CertificateSource::Local,
        }
    }

    /// Returns what is to be done now, by host. `needs` has each host once. Orders come in the order of their urgency: those under
    /// way, then by the expiry of the certificate that they replace.
    pub fn certificate_work(
        &self,
        needs: &[CertificateNeed],
        now: Timestamp,
    ) -> Vec<(Arc<str>, CertificateWork)> {
        let (hosts, blank) = (&self.certificates.hosts, HostRecord::default());
        let mut failures = hosts.values().filter_map(|record| record.failure.as_ref());
        let may_order = self.certificates.acme.as_ref().is_some_and(|acme| acme.may_order(now))
            && !failures.any(|failure| failure.holds_all_orders(now));
        let (mut room, mut is_full) = (CERTIFICATES_MAX.saturating_sub(hosts.len()), false);
        let mut found: Vec<(Arc<str>, CertificateWork)> = Vec::new();
        for need in needs {
            let record = match hosts.get(need.host.as_str()) {
                Some(record) => &**record,
                None if room == 0 => {
                    is_full = true;
                    continue;
                }
                None => {
                    room -= 1;
                    &blank
                }
            };
            let work = record.work(&self.wanted_source(need), now);
            let work =
                work.filter(|work| *work != CertificateWork::Order || may_order || record.order.is_some());
            found.extend(work.map(|work| (need.host.as_str().into(), work)));
        }
        found.sort_by_cached_key(|(host, _)| {
            let record = hosts.get(host)?;
            Some((record.order.is_none(), record.certificate.as_ref().map(|it| it.expires_at)))
        });
        let needed: BTreeSet<&str> = needs.iter().map(|need| need.host.as_str()).collect();
        for (host, record) in hosts.iter().filter(|(host, _)| !needed.contains(&***host)) {
            found.extend(record.work_without_route(is_full, now).map(|work| (host.clone(), work)));
        }
        found
    }

    /// Returns which certificate a host has, and what is wrong with it.
    pub fn certificate_status(&self, need: &CertificateNeed, now: Timestamp) -> HostCertificateStatus {
        let Some(record) = self.certificates.hosts.get(need.host.as_str()) else {
            let is_full = self.certificates.hosts.len() >= CERTIFICATES_MAX;
            let warning = is_full.then_some(CertificateWarning::TooMany);
            return HostCertificateStatus { warning, ..HostCertificateStatus::default() };
        };
        let (wanted, certificate) = (self.wanted_source(need), record.certificate.as_ref());
        let warning = certificate.and_then(|it| match it.source {
            _ if it.expires_at <= now => Some(CertificateWarning::Expired),
            CertificateSource::Secret { .. } => (it.expires_at <= now.plus_seconds(WARNING_SECONDS))
                .then_some(CertificateWarning::ExpiresSoon),
            _ if now >= it.last_part_at(6) => Some(CertificateWarning::ExpiresSoon),
            CertificateSource::Local if wanted == CertificateSource::Local && can_be_public(&need.host) => {
                let is_wildcard = need.host.starts_with('*');
                Some(if is_wildcard { CertificateWarning::Wildcard } else { CertificateWarning::AcmeOff })
            }
            _ => None,
        });
        HostCertificateStatus {
            source: certificate.map(|it| it.source.clone()),
            expires_at: certificate.map(|it| it.expires_at),
            is_ordering: matches!(wanted, CertificateSource::Acme { .. }) && record.is_due(&wanted, now),
            failure: record.failure_of(&wanted).cloned(),
            warning,
        }
    }
}
