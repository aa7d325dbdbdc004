//! What a node sends before a master knows it: certificates, and requests for certificates.

use std::sync::LazyLock;

use base::ids::KeyId;
use base::time::Timestamp;
use identity::request::CertificateRequest;
use identity::{
    CertificateAuthority, CertificateDer, ClusterKey, JoinToken, NodeKey, NodeName, NodeRole,
    PresentedCertificate,
};

static AUTHORITY: LazyLock<CertificateAuthority> =
    LazyLock::new(|| CertificateAuthority::generate(&ClusterKey::generate()).expect("a CA is created"));

/// Reads the input as a certificate, as a request, and as a join token.
pub fn of_node(input: &[u8]) {
    let certificate = CertificateDer::from(input);
    let _ = PresentedCertificate::read(&[certificate.clone(), certificate], &AUTHORITY.record().certificate);
    if let Ok(request) = postcard::from_bytes::<CertificateRequest>(input) {
        let written = postcard::to_allocvec(&request).expect("a request is written");
        assert_eq!(postcard::from_bytes(&written), Ok(request));
    }
    let token = std::str::from_utf8(input).ok().and_then(|text| text.parse::<JoinToken>().ok());
    if let Some(token) = token {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
}

/// Returns certificates of an agent and of a master, requests, and a token.
pub fn examples() -> Vec<Vec<u8>> {
    let (key, now) = (NodeKey::generate(), Timestamp::from_millis(1_800_000_000_000));
    let names = [NodeName::Agent, NodeName::Master(3)];
    let issued = names.map(|name| AUTHORITY.issue(&key.public_key(), name, &["m1".to_owned()], now));
    let mut examples: Vec<Vec<u8>> =
        issued.into_iter().flat_map(|issued| issued.expect("a certificate is issued").chain).collect();
    let token = JoinToken::generate(NodeRole::Agent, KeyId([7; 16])).to_string();
    let requests = [CertificateRequest::JoinAgent { token: token.clone() }, CertificateRequest::Renew];
    examples.extend(requests.map(|request| postcard::to_allocvec(&request).expect("a request is written")));
    examples.push(token.into_bytes());
    examples
}
