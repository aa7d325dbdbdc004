//! The certificates of routes. The leader carries out what [`State::certificate_work`] decides: it issues certificates with the
//! local CA, takes them from secrets, and orders them through ACME.

mod dns_job;
mod host_lookups;
mod https;
mod order;
mod renewal_info;
mod service;
mod stored;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::Uri;
use identity::key_file::to_pem;
use identity::limits::CERTIFICATE_CHAIN_BYTES_MAX;
use identity::public_tls::roots_from_pem;
use spec::app::routing::is_host;
use state::{AccountBinding, AcmeSettings, State};

use crate::limits::{ACME_TEXT_BYTES_MAX, INGRESS_LIST_MAX};

pub use service::run;
pub(crate) use stored::add_to_table;

use crate::context::MasterContext;

const NO_KEY: &str = "The keys of certificates are encrypted with the key of the cluster, which this master does not have: \
    `clusterctl ca init` creates one for a cluster without it";

/// Returns the certificate of the local CA in PEM format; `None` until an ingress has had a route with HTTPS.
pub fn local_ca_pem(state: &State) -> Option<String> {
    state.certificates.local_ca.as_ref().map(|authority| to_pem("CERTIFICATE", &authority.certificate))
}

/// Checks that ACME can be turned on with these settings, without contacting the authority. An error is a sentence for people.
pub fn check_settings(cluster: &MasterContext, settings: &AcmeSettings) -> Result<(), String> {
    let AcmeSettings { email, directory, ca, dns_job, dns_zones, binding: _ } = settings;
    match dns_job {
        Some(job) if cluster.state().job(job).is_none() => {
            return Err(format!("There is no job '{job}': save it first"));
        }
        None if !dns_zones.is_empty() => return Err("DNS zones need a DNS job".to_owned()),
        _ => {}
    }
    if dns_zones.len() > INGRESS_LIST_MAX
        || dns_zones.iter().any(|zone| !is_host(zone) || zone.starts_with('*'))
    {
        return Err(format!("The DNS zones must be at most {INGRESS_LIST_MAX} domains, such as example.com"));
    }
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_graphic() && !b"@,?:".contains(&byte))
    };
    let is_address = email.split_once('@').is_some_and(|(user, domain)| is_part(user) && is_part(domain));
    if !is_address || email.len() > ACME_TEXT_BYTES_MAX {
        return Err("The email must be one address, such as ops@example.com".to_owned());
    }
    let is_url = directory.parse::<Uri>().is_ok_and(|url| https::server_of(&url).is_some());
    if !is_url || directory.len() > ACME_TEXT_BYTES_MAX {
        return Err(format!("The directory must be an https:// URL, such as {}", state::LETS_ENCRYPT));
    }
    // It is stored unencrypted.
    if let Some(ca) = ca
        && (ca.len() > CERTIFICATE_CHAIN_BYTES_MAX
            || ca.contains("PRIVATE KEY")
            || roots_from_pem(ca).is_none())
    {
        return Err(format!(
            "The CA must be certificates in PEM format, of at most {CERTIFICATE_CHAIN_BYTES_MAX} bytes and without a key"
        ));
    }
    cluster.tls.cluster_key().ok_or(NO_KEY)?;
    Ok(())
}

/// Checks an external account binding, and encrypts its key. Authorities print that in either alphabet of base64.
pub fn seal_binding(
    cluster: &MasterContext,
    key_id: String,
    hmac_key: &str,
) -> Result<AccountBinding, String> {
    let text = hmac_key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
    if [key.len(), key_id.len()].iter().any(|length| !(1..=ACME_TEXT_BYTES_MAX).contains(length)) {
        return Err("An external account binding needs a key id, and an HMAC key in base64".to_owned());
    }
    let sealed_key = cluster.tls.cluster_key().ok_or(NO_KEY)?.seal(order::BINDING_PURPOSE, &key);
    Ok(AccountBinding { key_id, sealed_key })
}
