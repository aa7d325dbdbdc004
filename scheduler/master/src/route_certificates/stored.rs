//! Puts certificates into the replicated state with their keys encrypted, and takes them out for an ingress.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base::time::Timestamp;
use identity::key_file::to_pem;
use identity::server_pem::{ServerPem, ServerPemError};
use identity::{CertificateAuthority, ClusterKey, IdentityError, NodeKey};
use routes::{PemCertificate, RoutingTable};
use state::{
    CertificateCommand, CertificateFault, CertificateSource, Command, ServerCertificate, State,
    secret_purpose,
};
use tracing::debug;

use crate::context::MasterContext;

/// The PEM label of a key in PKCS #8 form.
pub(super) const KEY_LABEL: &str = "PRIVATE KEY";
/// Pause before a command is proposed again.
const PROPOSAL_PAUSE: Duration = Duration::from_secs(1);

/// Returns what the key of a host is encrypted for.
pub(super) fn key_purpose(host: &str) -> String {
    format!("certificate {host}")
}

/// Proposes a command until it is applied: what an authority has answered must not be lost. The caller is cancelled when this
/// master stops leading.
pub(super) async fn commit(cluster: &MasterContext, command: CertificateCommand) {
    while let Err(error) = cluster.propose(Command::Certificates(command.clone())).await {
        debug!(%error, "a change of certificates was not confirmed; trying again");
        tokio::time::sleep(PROPOSAL_PAUSE).await;
    }
}

/// Checks a certificate and its key, which are one PEM text, and encrypts the key.
pub(super) fn seal(
    key: &ClusterKey,
    host: &str,
    source: CertificateSource,
    text: &[u8],
    now: Timestamp,
) -> Result<ServerCertificate, ServerPemError> {
    let ServerPem { chain, key: private_key, expires_at } = ServerPem::read(text, host, now)?;
    let sealed_key = key.seal(&key_purpose(host), private_key.as_bytes());
    Ok(ServerCertificate { source, chain, sealed_key, obtained_at: now, expires_at })
}

/// Returns the command that gives a host a new certificate of the local CA.
pub(super) fn issue(
    authority: &CertificateAuthority,
    key: &ClusterKey,
    host: Arc<str>,
    now: Timestamp,
) -> Result<CertificateCommand, IdentityError> {
    let private_key = NodeKey::generate();
    let certificate = ServerCertificate {
        source: CertificateSource::Local,
        chain: to_pem("CERTIFICATE", &authority.issue_for_host(&private_key, &host, now)?),
        sealed_key: key.seal(&key_purpose(&host), to_pem(KEY_LABEL, &private_key.to_pkcs8()).as_bytes()),
        obtained_at: now,
        expires_at: now.plus_seconds(identity::authority::CERTIFICATE_SECONDS),
    };
    Ok(CertificateCommand::Store { host, certificate })
}

/// Returns the command that stores the certificate in a secret, or that records why it cannot be used.
pub(super) fn import(
    state: &State,
    key: &ClusterKey,
    host: Arc<str>,
    source: CertificateSource,
    now: Timestamp,
) -> Option<CertificateCommand> {
    let CertificateSource::Secret { name, changed_at } = &source else { return None };
    let bad = |detail: String| CertificateFault::BadSecret { name: name.clone(), detail };
    // Without a time, the secret may exist for another group.
    let imported = match changed_at.and(state.access.secrets.get(name.as_str())) {
        None => Err(CertificateFault::NoSecret { name: name.clone() }),
        Some(secret) => match key.open(&secret_purpose(name), &secret.sealed) {
            None => Err(bad("it was encrypted with another cluster key".to_owned())),
            Some(text) => {
                seal(key, &host, source.clone(), &text, now).map_err(|error| bad(error.to_string()))
            }
        },
    };
    Some(match imported {
        Ok(certificate) => CertificateCommand::Store { host, certificate },
        Err(fault) => CertificateCommand::Fail { host, source, fault },
    })
}

/// Adds the certificates and challenges of the hosts that a table serves over HTTPS.
pub(crate) fn add_to_table(table: &mut RoutingTable, cluster: &MasterContext, state: &State) {
    if state.certificates.hosts.is_empty() {
        return;
    }
    let Some(key) = cluster.tls.certificates_key(state) else { return };
    for host in table.routes.iter().filter(|route| !route.http_only).flat_map(|route| &route.hosts) {
        let Some(record) = state.certificates.hosts.get(host.as_str()) else { continue };
        if let Some(challenge) = record.order.as_ref().and_then(|order| order.challenge.as_ref()) {
            table.challenges.insert(challenge.token.clone(), challenge.key_authorization.clone());
        }
        let Some(certificate) = &record.certificate else { continue };
        let opened = key.open(&key_purpose(host), &certificate.sealed_key);
        let Some(private_key) = opened.and_then(|text| String::from_utf8(text).ok()) else { continue };
        // A client that connects to an IP address sends no server name.
        let name = if host.parse::<IpAddr>().is_ok() { "*" } else { host.as_str() };
        let pem = PemCertificate { chain: certificate.chain.clone(), key: private_key };
        table.certificates.entry(name.to_owned()).or_insert(pem);
    }
}
