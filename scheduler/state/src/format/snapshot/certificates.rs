//! The records of the certificates of routes: a header, and one record for each host.

use std::sync::Arc;

use keys::AuthorityRecord;
use serde::{Deserialize, Serialize};

use crate::model::{AcmeClient, CertificateStore, HostRecord, IngressSettings};

/// One record. The header comes first; none is written if there is nothing.
#[derive(Serialize, Deserialize)]
pub(super) enum CertificatesRecord {
    Header { acme: Option<Box<AcmeClient>>, local_ca: Option<AuthorityRecord>, hosts: usize },
    Host(Arc<str>, Arc<HostRecord>),
    Ingress(IngressSettings),
}

/// Returns all records, created on demand.
pub(super) fn records(store: &CertificateStore) -> impl Iterator<Item = CertificatesRecord> + Send + use<> {
    let CertificateStore { acme, local_ca, hosts, ingress } = store.clone();
    let ingress = (ingress != IngressSettings::default()).then_some(CertificatesRecord::Ingress(ingress));
    let header = CertificatesRecord::Header { acme: acme.map(Box::new), local_ca, hosts: hosts.len() };
    let header = (*store != CertificateStore::default()).then_some(header);
    header
        .into_iter()
        .chain(ingress)
        .chain(hosts.into_iter().map(|(host, record)| CertificatesRecord::Host(host, record)))
}

/// Adds what a record contains. A header returns the number of records that follow it.
pub(super) fn restore(store: &mut Arc<CertificateStore>, record: CertificatesRecord) -> Option<usize> {
    let store = Arc::make_mut(store);
    match record {
        CertificatesRecord::Header { acme, local_ca, hosts } => {
            (store.acme, store.local_ca) = (acme.map(|acme| *acme), local_ca);
            Some(hosts)
        }
        CertificatesRecord::Ingress(settings) => {
            store.ingress = settings;
            None
        }
        CertificatesRecord::Host(host, record) => {
            store.hosts.insert(host, record);
            None
        }
    }
}
