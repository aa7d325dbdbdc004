//! Asks the authority when to renew each certificate (RFC 9773). It names an early time before it revokes one.

use std::collections::BTreeMap;
use std::time::Duration;

use base::time::Timestamp;
use identity::key_file::from_pem;
use instant_acme::CertificateIdentifier;
use serde_json::Value;
use state::{CertificateCommand, CertificateSource, ServerCertificate};
use system::clock;
use tokio::time::sleep;

use super::https::AuthorityClient;
use super::stored::commit;
use crate::context::MasterContext;

/// Time between two searches for certificates to ask about.
const INTERVAL: Duration = Duration::from_secs(5);
/// The wait without a `Retry-After`, and the bounds for one (section 4.3).
const WAIT_SECONDS: u64 = 6 * 3600;
const WAIT_SECONDS_MIN: u64 = 60;
const WAIT_SECONDS_MAX: u64 = 24 * 3600;
/// 2.5.29.35 in DER.
const AUTHORITY_KEY_OID: [u8; 5] = [6, 3, 0x55, 0x1d, 0x23];

/// Runs while this master leads. Without an answer, a certificate keeps the time that it has.
pub(super) async fn follow(cluster: &MasterContext) {
    let mut next_checks = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let store = cluster.state().certificates.clone();
        let Some(acme) = &store.acme else {
            continue;
        };
        let directory = &acme.settings.directory;
        let source = CertificateSource::Acme { directory: directory.clone() };
        let now = clock::now();
        next_checks.retain(|_, at| *at > now);
        for (host, record) in &store.hosts {
            let Some(certificate) = &record.certificate else { continue };
            let obtained_at = certificate.obtained_at;
            let key = (host.clone(), obtained_at);
            if certificate.source != source || certificate.expires_at <= now || next_checks.contains_key(&key)
            {
                continue;
            }
            let http = AuthorityClient::new(&acme.settings);
            let suggested = suggested_time(&http, directory, certificate).await;
            if let Some(at) = suggested.filter(|_| suggested != record.renew_at) {
                commit(cluster, CertificateCommand::PlanRenewal { host: host.clone(), obtained_at, at })
                    .await;
            }
            let asked = http.asked_time().unwrap_or(now.plus_seconds(WAIT_SECONDS));
            next_checks.insert(
                key,
                asked.clamp(now.plus_seconds(WAIT_SECONDS_MIN), now.plus_seconds(WAIT_SECONDS_MAX)),
            );
        }
    }
}

async fn suggested_time(
    http: &AuthorityClient,
    directory: &str,
    certificate: &ServerCertificate,
) -> Option<Timestamp> {
    let id = identifier(&certificate.chain)?;
    let directory = http.get(directory).await?;
    let info =
        http.get(&format!("{}/{id}", directory["renewalInfo"].as_str()?.trim_end_matches('/'))).await?;
    let time = |value: &Value| value.as_str()?.parse().ok();
    certificate.renewal_time(time(&info["suggestedWindow"]["start"])?, time(&info["suggestedWindow"]["end"])?)
}

/// Returns the id of the issuer's key and the serial number of the first certificate (RFC 5280, section 4.1).
pub(super) fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let items =
        |der: &[u8]| yasna::parse_der(der, |list| list.collect_sequence_of(|item| item.read_der())).ok();
    let content =
        |der: &[u8]| Some(yasna::parse_der(der, |item| item.read_tagged_der()).ok()?.value().to_vec());
    let fields = items(items(&from_pem("CERTIFICATE", chain)?)?.first()?)?;
    let mut extensions =
        items(&content(fields.last()?)?)?.into_iter().filter_map(|extension| items(&extension));
    let extension = extensions.find(|parts| parts.first().is_some_and(|oid| *oid == AUTHORITY_KEY_OID))?;
    let key_id = content(items(&content(extension.last()?)?)?.first()?)?;
    Some(CertificateIdentifier::new(key_id.into(), content(fields.get(1)?)?.into()))
}
