//! Changes the certificates of routes and the ACME account.

use std::sync::Arc;

use base::time::Timestamp;

use crate::apply::ApplyContext;
use crate::limits::CERTIFICATES_MAX;
use crate::model::{
    AcmeClient, AcmeSettings, CertificateCommand, CertificateFailure, CertificateFault, CertificateSource,
    CertificateStore, HostRecord, Outcome,
};

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_certificate_command(&mut self, command: CertificateCommand) -> Outcome {
        let now = self.state.now;
        let store = Arc::make_mut(&mut self.state.certificates);
        match command {
            CertificateCommand::SetAcme(settings) => set_acme(store, settings, now),
            CertificateCommand::SetIngress(settings) => store.ingress = settings,
            CertificateCommand::PlanRenewal { host, obtained_at, at } => {
                let certificate = store.hosts.get(&host).and_then(|record| record.certificate.as_ref());
                if certificate.is_some_and(|certificate| certificate.obtained_at == obtained_at) {
                    change(store, host, |record| record.renew_at = Some(at));
                }
            }
            CertificateCommand::Reset { local_ca } => {
                store.local_ca = Some(local_ca);
                store.hosts.clear();
                store.acme = store.acme.take().map(|acme| AcmeClient { sealed_account: None, ..acme });
            }
            CertificateCommand::SetAccount { directory, sealed } => {
                if let Some(acme) = client_of(store, &directory) {
                    acme.sealed_account = sealed;
                    change_all(store, |record| record.order = None);
                }
            }
            CertificateCommand::SetOrder { directory, host, order } => {
                let known = store.hosts.get(&host).and_then(|record| record.order.as_ref());
                let is_new = known.is_none_or(|known| known.url != order.url);
                if let Some(acme) = client_of(store, &directory) {
                    if is_new {
                        acme.count_order(now);
                    }
                    change(store, host, |record| record.order = Some(order));
                }
            }
            CertificateCommand::Store { host, certificate } => change(store, host, |record| {
                // A certificate of the local CA stands in for the wanted one, whose order or failure goes on.
                if certificate.source != CertificateSource::Local {
                    *record = HostRecord::default();
                }
                record.certificate = Some(certificate);
                record.renew_at = None;
            }),
            CertificateCommand::Fail { host, source, fault } => change(store, host, |record| {
                if fault.is_refusal() {
                    record.order = None;
                }
                record.failure = Some(CertificateFailure::after(record.failure.take(), source, fault, now));
            }),
            CertificateCommand::Forget { host, certificate: true } => drop(store.hosts.remove(&host)),
            CertificateCommand::Forget { host, certificate: false } => change(store, host, |record| {
                (record.order, record.failure) = (None, None);
            }),
        }
        Outcome::Done
    }
}

fn set_acme(store: &mut CertificateStore, settings: Option<AcmeSettings>, now: Timestamp) {
    let before = store.acme.take();
    store.acme = settings.map(|settings| {
        let is_same_account = |it: &AcmeClient| {
            let bound_to = it.settings.binding.as_ref().map(|binding| &binding.key_id);
            it.settings.directory == settings.directory
                && it.settings.email == settings.email
                && settings.binding.as_ref().is_none_or(|binding| bound_to == Some(&binding.key_id))
        };
        match before.filter(is_same_account) {
            Some(client) => AcmeClient { settings, ..client },
            None => AcmeClient { settings, sealed_account: None, refilled_at: Timestamp::default() },
        }
    });
    let has_account = store.acme.as_ref().is_some_and(|acme| acme.sealed_account.is_some());
    change_all(store, |record| {
        if !has_account {
            record.order = None;
        }
        if let Some(failure) = &mut record.failure
            && !matches!(failure.fault, CertificateFault::RateLimited { .. })
        {
            failure.retry_at = failure.retry_at.map(|at| at.min(now));
        }
    });
}

fn client_of<'s>(store: &'s mut CertificateStore, directory: &str) -> Option<&'s mut AcmeClient> {
    store.acme.as_mut().filter(|acme| acme.settings.directory == directory)
}

/// Changes the record of a host, which is added if there is room.
fn change(store: &mut CertificateStore, host: Arc<str>, edit: impl FnOnce(&mut HostRecord)) {
    if store.hosts.len() < CERTIFICATES_MAX || store.hosts.contains_key(&host) {
        edit(Arc::make_mut(store.hosts.entry(host).or_default()));
    }
}

/// Changes the records that have an order or a failure.
fn change_all(store: &mut CertificateStore, edit: impl Fn(&mut HostRecord)) {
    for (host, record) in store.hosts.clone() {
        if record.order.is_some() || record.failure.is_some() {
            change(store, host, &edit);
        }
    }
}
