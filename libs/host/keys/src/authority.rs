//! The CA of a cluster: a key that certifies the keys of masters and agents.
//!
//! Certificates of masters and agents are valid for 90 days, and are renewed after half of that time. The CA itself does not
//! expire: it is replaced when its key may be known to others. Then the old CA certifies the new one, so that nodes which know
//! only the old CA accept the certificates of masters.

use std::time::Duration;

use base::ids::KeyId;
use base::time::Timestamp;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber, date_time_ymd,
};
use serde::{Deserialize, Serialize};

use crate::cluster_key::{ClusterKey, random_bytes};
use crate::node_key::{NodeKey, PublicKey};
use crate::{IdentityError, NodeRole};

/// Time for which a certificate of a master or an agent is valid, as in Docker Swarm.
pub const CERTIFICATE_SECONDS: u64 = 90 * 24 * 3600;
/// A certificate is valid from this long before it is issued, for machines whose clocks are behind. So browsers and Prometheus
/// also accept a master that has started with its clock ahead by a time zone, as soon as the clock is corrected.
const BACKDATE_SECONDS: u64 = 24 * 3600;
/// Number of earlier CAs whose nodes still accept the masters. Nodes that were away for longer join again.
pub const EARLIER_MAX: usize = 4;
/// The name under which the cluster key encrypts the key of the CA.
const SEALED_KEY: &str = "ca-key";

/// The CA as the replicated state keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityRecord {
    /// The certificate that the CA has signed itself (DER).
    pub certificate: Vec<u8>,
    /// The id of its key.
    pub key: KeyId,
    /// Its private key, encrypted with the cluster key. Empty in backups.
    pub sealed_key: Vec<u8>,
    /// Certificates that lead from this CA to earlier ones. Each earlier CA, the latest first, has two here: its certificate for
    /// the CA after it, and the one that it has signed for itself.
    pub links: Vec<Vec<u8>>,
}

impl AuthorityRecord {
    /// Returns whether the other CA is an earlier one of the same cluster.
    pub fn follows(&self, other: &Self) -> bool {
        self.links.contains(&other.certificate)
    }

    /// Returns the certificate of the CA before this one (DER); `None` for the first one.
    pub fn previous(&self) -> Option<&[u8]> {
        self.links.get(1).map(Vec::as_slice)
    }

    /// Returns what masters send after their own certificate. First come the certificates with which each CA certifies the next
    /// CA: OpenSSL tries only the first certificate of each issuer, and so reaches an earlier CA that its user knows. Then come
    /// the certificates that the CAs have signed for themselves: a new node looks among them for the CA of its token.
    fn chain(&self) -> impl Iterator<Item = Vec<u8>> {
        let (links, earlier) = (self.links.iter().step_by(2), self.links.iter().skip(1).step_by(2));
        links.chain([&self.certificate]).chain(earlier).cloned()
    }
}

/// What a certificate says about its owner, as a URI among its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeName {
    /// A master with this number in the replicated group; 0 if it has not joined yet.
    Master(u64),
    /// An agent. Its key says which agent it is.
    Agent,
}

impl NodeName {
    /// Returns the URI.
    fn to_uri(self) -> String {
        match self {
            Self::Master(id) => format!("gantry://master/{id}"),
            Self::Agent => "gantry://agent".to_owned(),
        }
    }

    /// Reads a URI.
    pub fn from_uri(uri: &str) -> Option<Self> {
        match uri.strip_prefix("gantry://")? {
            "agent" => Some(Self::Agent),
            rest => rest.strip_prefix("master/")?.parse().ok().map(Self::Master),
        }
    }

    /// Returns whether it names a master or an agent.
    pub fn role(self) -> NodeRole {
        match self {
            Self::Master(_) => NodeRole::Master,
            Self::Agent => NodeRole::Agent,
        }
    }
}

/// A certificate and the time in which it is valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The certificate, and those that lead from it to the CA and to earlier CAs (DER).
    pub chain: Vec<Vec<u8>>,
    /// The certificate of the CA (DER).
    pub root: Vec<u8>,
    /// When it was issued.
    pub issued_at: Timestamp,
    /// When it ends.
    pub expires_at: Timestamp,
}

impl IssuedCertificate {
    /// Returns whether the certificate is to be renewed: after half of its time, and up to a tenth later, so that not all
    /// nodes do it at once. `spread` is the same for each call, from 0 to 255. One that a wrong clock has issued, so that it is
    /// not valid yet, is renewed as well.
    pub fn is_renewal_due(&self, spread: u8, now: Timestamp) -> bool {
        let lifetime = self.expires_at.millis_since(self.issued_at);
        let after = lifetime / 2 + lifetime / 10 * u64::from(spread) / 255;
        now >= self.issued_at.plus_millis(after) || now.plus_seconds(BACKDATE_SECONDS) < self.issued_at
    }
}

/// A CA with its private key.
#[derive(Debug)]
pub struct CertificateAuthority {
    key: NodeKey,
    record: AuthorityRecord,
}

impl CertificateAuthority {
    /// Creates the first CA of a cluster.
    pub fn generate(cluster_key: &ClusterKey) -> Result<Self, IdentityError> {
        Self::with_links(cluster_key, |_| Ok(Vec::new()))
    }

    /// Creates the CA that follows this one.
    pub fn successor(&self, cluster_key: &ClusterKey) -> Result<Self, IdentityError> {
        Self::with_links(cluster_key, |key| {
            let mut params = authority_params(key);
            // Python 3.13 refuses a chain in which a certificate lacks it, but for the last one.
            params.use_authority_key_identifier_extension = true;
            let link = params.signed_by(key.signer(), &self.issuer())?;
            let own = [der(&link), self.record.certificate.clone()];
            Ok(own.into_iter().chain(self.record.links.iter().cloned()).take(2 * EARLIER_MAX).collect())
        })
    }

    fn with_links(
        cluster_key: &ClusterKey,
        links: impl FnOnce(&NodeKey) -> Result<Vec<Vec<u8>>, IdentityError>,
    ) -> Result<Self, IdentityError> {
        let key = NodeKey::generate();
        let certificate = der(&authority_params(&key).self_signed(key.signer())?);
        let sealed_key = cluster_key.seal(SEALED_KEY, &key.to_pkcs8());
        let record = AuthorityRecord { certificate, key: key.id(), sealed_key, links: links(&key)? };
        Ok(Self { key, record })
    }

    /// Decrypts the private key of a CA.
    pub fn open(record: AuthorityRecord, cluster_key: &ClusterKey) -> Result<Self, IdentityError> {
        let opened = cluster_key.open(SEALED_KEY, &record.sealed_key);
        let key = NodeKey::from_pkcs8(&opened.ok_or(IdentityError::WrongClusterKey)?)?;
        Ok(Self { key, record })
    }

    /// Returns the CA as the replicated state keeps it.
    pub fn record(&self) -> &AuthorityRecord {
        &self.record
    }

    /// Certifies that a public key (`SubjectPublicKeyInfo`) belongs to this master or agent. `hosts` are IP addresses and
    /// host names at which clients such as browsers reach it.
    pub fn issue(
        &self,
        public_key: &[u8],
        name: NodeName,
        hosts: &[String],
        now: Timestamp,
    ) -> Result<IssuedCertificate, IdentityError> {
        let expires_at = now.plus_seconds(CERTIFICATE_SECONDS);
        let mut params = leaf_params(hosts, now)?;
        params.subject_alt_names.push(SanType::URI(name.to_uri().try_into()?));
        params.distinguished_name = distinguished_name(&name.to_uri());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if name.role() == NodeRole::Master {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = params.signed_by(&PublicKey::new(public_key)?, &self.issuer())?;
        let mut chain = vec![der(&certificate)];
        if name.role() == NodeRole::Master {
            chain.extend(self.record.chain());
        }
        Ok(IssuedCertificate { chain, root: self.record.certificate.clone(), issued_at: now, expires_at })
    }

    /// Returns a server's certificate (DER) for a host name or an IP address. It names no master or agent.
    pub fn issue_for_host(
        &self,
        key: &NodeKey,
        host: &str,
        now: Timestamp,
    ) -> Result<Vec<u8>, IdentityError> {
        let mut params = leaf_params(&[host.to_owned()], now)?;
        // A host name can be too long for a common name.
        params.distinguished_name = distinguished_name("Gantry ingress");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(der(&params.signed_by(key.signer(), &self.issuer())?))
    }

    fn issuer(&self) -> Issuer<'static, &KeyPair> {
        Issuer::new(authority_params(&self.key), self.key.signer())
    }
}

/// Returns what the certificates of nodes and of hosts have in common.
fn leaf_params(hosts: &[String], now: Timestamp) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::new(hosts)?;
    let at = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    params.not_before = at((now.millis() / 1000).saturating_sub(BACKDATE_SECONDS));
    params.not_after = at(now.plus_seconds(CERTIFICATE_SECONDS).millis() / 1000);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    // Browsers refuse two certificates with one number. The first bit would make it negative.
    let mut serial: [u8; 16] = random_bytes();
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

/// Returns what the certificate of a CA says. It depends on the key only, so it can be computed again.
fn authority_params(key: &NodeKey) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(&format!("Gantry CA {}", key.id()));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = date_time_ymd(2020, 1, 1);
    // The value for certificates that do not expire (RFC 5280, section 4.1.2.5).
    params.not_after = date_time_ymd(9999, 12, 31);
    params
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn der(certificate: &Certificate) -> Vec<u8> {
    certificate.der().to_vec()
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::CertificateDer;
    use webpki::EndEntityCert;

    use super::*;

    /// Returns the names of the issuer and of the owner of a certificate.
    fn names(certificate: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let certificate = CertificateDer::from(certificate);
        let read = EndEntityCert::try_from(&certificate).unwrap();
        (read.issuer().to_vec(), read.subject().to_vec())
    }

    /// Returns whether a program with OpenSSL that knows one CA trusts the owner of the first certificate. OpenSSL takes the
    /// first certificate of each issuer, and ends at a certificate that its owner has signed.
    fn is_trusted_by_openssl(chain: &[Vec<u8>], known: &AuthorityRecord) -> bool {
        let (mut issuer, _) = names(&chain[0]);
        let (known, _) = names(&known.certificate);
        let mut others: Vec<(Vec<u8>, Vec<u8>)> = chain[1..].iter().map(|other| names(other)).collect();
        while issuer != known {
            let Some(place) = others.iter().position(|(_, owner)| *owner == issuer) else { return false };
            let (next, owner) = others.remove(place);
            if next == owner {
                return false;
            }
            issuer = next;
        }
        true
    }

    #[test]
    fn programs_that_know_an_earlier_ca_trust_the_masters_of_the_new_one() {
        let cluster_key = ClusterKey::generate();
        let mut authorities = vec![CertificateAuthority::generate(&cluster_key).unwrap()];
        for _ in 0..EARLIER_MAX + 1 {
            authorities.push(authorities[authorities.len() - 1].successor(&cluster_key).unwrap());
        }
        let (first, later) = authorities.split_first().unwrap();
        let newest = later.last().unwrap();
        let key = NodeKey::generate();
        let issued = newest.issue(&key.public_key(), NodeName::Master(1), &[], Timestamp::default()).unwrap();
        for (number, known) in later.iter().enumerate() {
            assert!(is_trusted_by_openssl(&issued.chain, known.record()), "CA {number}");
        }
        assert!(!is_trusted_by_openssl(&issued.chain, first.record()), "it was too long ago");
    }

    #[test]
    fn a_certificate_that_is_not_valid_yet_is_renewed() {
        let issued_at = Timestamp::default().plus_seconds(BACKDATE_SECONDS + 1);
        let expires_at = issued_at.plus_seconds(CERTIFICATE_SECONDS);
        let certificate = IssuedCertificate { chain: Vec::new(), root: Vec::new(), issued_at, expires_at };
        let is_due = |millis| certificate.is_renewal_due(0, Timestamp::from_millis(millis));
        assert!(is_due(999) && !is_due(1_000));
    }

    #[test]
    fn a_certificate_is_renewed_between_half_and_three_fifths_of_its_time() {
        let (issued_at, expires_at) = (Timestamp::from_millis(1_000), Timestamp::from_millis(101_000));
        let certificate = IssuedCertificate { chain: Vec::new(), root: Vec::new(), issued_at, expires_at };
        for (spread, due) in [(0, 51_000), (255, 61_000)] {
            let is_due = |millis| certificate.is_renewal_due(spread, Timestamp::from_millis(millis));
            assert!(!is_due(due - 1) && is_due(due) && is_due(1_000_000), "{spread}");
        }
    }

    #[test]
    fn the_key_of_a_ca_is_opened_with_its_cluster_key_only() {
        let (key, other) = (ClusterKey::generate(), ClusterKey::generate());
        let authority = CertificateAuthority::generate(&key).unwrap();
        let record = authority.record().clone();
        assert_eq!(CertificateAuthority::open(record.clone(), &key).unwrap().key.id(), record.key);
        let wrong = CertificateAuthority::open(record, &other).unwrap_err();
        assert_eq!(wrong, IdentityError::WrongClusterKey);
    }

    #[test]
    fn a_ca_keeps_the_links_to_its_latest_predecessors() {
        let key = ClusterKey::generate();
        let mut authority = CertificateAuthority::generate(&key).unwrap();
        for links in [2, 4, 6, 8, 8] {
            let successor = authority.successor(&key).unwrap();
            assert!(
                successor.record().follows(authority.record())
                    && !authority.record().follows(successor.record())
            );
            assert_eq!(successor.record().previous(), Some(&*authority.record().certificate));
            authority = successor;
            assert_eq!(authority.record().links.len(), links);
            // The object identifier of the extension that names the key of the issuer (RFC 5280, section 4.2.1.1).
            let names_issuer = |link: &Vec<u8>| link.windows(5).any(|part| part == [6, 3, 0x55, 0x1d, 0x23]);
            assert!(authority.record().links.iter().step_by(2).all(names_issuer));
        }
    }

    #[test]
    fn names_are_read_from_their_uri() {
        for name in [NodeName::Master(0), NodeName::Master(7), NodeName::Agent] {
            assert_eq!(NodeName::from_uri(&name.to_uri()), Some(name));
        }
        for wrong in ["", "gantry://master", "gantry://master/x", "gantry://agent/1", "spiffe://agent"] {
            assert_eq!(NodeName::from_uri(wrong), None, "{wrong}");
        }
    }
}
