//! One order of a certificate through ACME (RFC 8555). The account, the order and the challenge are replicated before they are
//! used, and each step follows from the order's status at the authority. So the next leader can continue at any point.

use std::sync::Arc;
use std::time::Duration;

use base::time::Timestamp;
use identity::key_file::{from_pem, to_pem};
use identity::{ClusterKey, NodeKey};
use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, ChallengeStatus, ChallengeType, Error,
    ExternalAccountKey, Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use state::{
    AcmeClient, CertificateCommand, CertificateFault, CertificateSource, HostRecord, HttpChallenge,
    PendingOrder, ServerCertificate,
};
use system::clock;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::dns_job::ChallengeRecord;
use super::https::{AuthorityClient, has_type};
use super::renewal_info::identifier;
use super::stored::{KEY_LABEL, commit, key_purpose, seal};
use crate::context::MasterContext;
use crate::limits::ACME_TEXT_BYTES_MAX;

/// What the credentials of the account are encrypted for.
const ACCOUNT_PURPOSE: &str = "acme-account";
/// The same for the key of an external account binding.
pub(super) const BINDING_PURPOSE: &str = "acme-binding";
/// Time for all ingresses to confirm a challenge.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the authority to validate a host or to issue a certificate. After that the order is continued later.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// Shortest time between two questions about a validation.
const VALIDATION_PAUSE: Duration = Duration::from_secs(2);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(STEP_TIMEOUT);

/// Why an order has stopped.
#[derive(Debug)]
pub(super) enum OrderError {
    Acme(Error),
    Fault(CertificateFault),
}

impl From<Error> for OrderError {
    fn from(error: Error) -> Self {
        Self::Acme(error)
    }
}

fn unusable(error: impl ToString) -> OrderError {
    OrderError::Fault(CertificateFault::Unusable { detail: shortened(&error.to_string()) })
}

fn detail_of(problem: &Problem) -> String {
    shortened(problem.detail.as_deref().or(problem.r#type.as_deref()).unwrap_or("it gave no reason"))
}

/// Returns a text of the authority as one line of limited length.
fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(ACME_TEXT_BYTES_MAX)].replace(char::is_control, " ")
}

impl OrderError {
    /// Returns the fault. `retry_after` is what the last response asked for.
    pub(super) fn into_fault(self, retry_after: Option<Timestamp>) -> CertificateFault {
        match self {
            Self::Fault(fault) => fault,
            Self::Acme(Error::Api(problem)) => {
                let detail = detail_of(&problem);
                if has_type(&problem, "rateLimited") {
                    CertificateFault::RateLimited { detail, until: retry_after }
                } else if has_type(&problem, "badNonce") {
                    CertificateFault::Unreachable { detail }
                } else {
                    CertificateFault::Refused { detail }
                }
            }
            Self::Acme(error @ (Error::Other(_) | Error::Timeout(_))) => {
                let detail = shortened(&error.to_string());
                // An authority that is merely slow with one order takes others.
                let holds_all = matches!(error, Error::Other(_));
                match retry_after {
                    None => CertificateFault::Unreachable { detail },
                    Some(until) => CertificateFault::Postponed { detail, until, holds_all },
                }
            }
            Self::Acme(error) => CertificateFault::Refused { detail: shortened(&error.to_string()) },
        }
    }
}

/// Gets the certificate of one host.
pub(super) struct OrderTask {
    cluster: Arc<MasterContext>,
    key: ClusterKey,
    acme: AcmeClient,
    host: Arc<str>,
    http: AuthorityClient,
    dns_turn: Arc<Mutex<()>>,
}

impl OrderTask {
    pub(super) fn new(
        cluster: Arc<MasterContext>,
        key: ClusterKey,
        acme: AcmeClient,
        host: Arc<str>,
        dns_turn: Arc<Mutex<()>>,
    ) -> Self {
        Self { http: AuthorityClient::new(&acme.settings), cluster, key, acme, host, dns_turn }
    }

    /// Continues the `pending` order or begins one, and records the result.
    pub(super) async fn run(self, pending: Option<PendingOrder>) {
        let host = self.host.clone();
        let command = match self.obtain(pending).await {
            Ok(certificate) => {
                info!(host = &*host, "the certificate authority has issued a certificate");
                CertificateCommand::Store { host, certificate }
            }
            Err(error) => {
                if matches!(&error, OrderError::Acme(Error::Api(it)) if has_type(it, "accountDoesNotExist")) {
                    self.store_account(None).await;
                }
                let fault = error.into_fault(self.http.asked_time());
                warn!(host = &*host, reason = %fault, "the order of a certificate failed");
                CertificateCommand::Fail { host, source: self.source(), fault }
            }
        };
        // Before the result, which drops the order and so the record's value.
        if !matches!(&command, CertificateCommand::Fail { fault, .. } if !fault.is_refusal())
            && let Some(value) = self.stored().order.as_ref().and_then(|order| order.dns_value.as_ref())
            && let Some(record) = self.dns_record(value)
            && let Err(error) = record.clean_up().await
        {
            warn!(host = &*self.host, error, "the TXT record of a challenge is left behind");
        }
        commit(&self.cluster, command).await;
    }

    fn stored(&self) -> Arc<HostRecord> {
        self.cluster.state().certificates.hosts.get(&self.host).cloned().unwrap_or_default()
    }

    fn uses_dns(&self) -> bool {
        self.acme.settings.dns_job_for(&self.host).is_some()
    }

    fn dns_record<'a>(&'a self, value: &'a str) -> Option<ChallengeRecord<'a>> {
        let job = self.acme.settings.dns_job_for(&self.host)?;
        Some(ChallengeRecord { cluster: &self.cluster, turn: &self.dns_turn, job, host: &self.host, value })
    }

    fn directory(&self) -> String {
        self.acme.settings.directory.clone()
    }

    fn source(&self) -> CertificateSource {
        CertificateSource::Acme { directory: self.directory() }
    }

    async fn obtain(&self, pending: Option<PendingOrder>) -> Result<ServerCertificate, OrderError> {
        let account = self.account().await?;
        let (mut order, pending) = match pending {
            Some(pending) => (account.order(pending.url.clone()).await?, pending),
            None => self.begin(&account).await?,
        };
        let private_key = self.key.open(&key_purpose(&self.host), &pending.sealed_key);
        let private_key = private_key.and_then(|text| String::from_utf8(text).ok()).unwrap_or_default();
        if order.state().status == OrderStatus::Pending {
            self.answer_challenge(&mut order, pending).await?;
        }
        if matches!(order.state().status, OrderStatus::Pending | OrderStatus::Invalid) {
            timeout(STEP_TIMEOUT, wait_for_validation(&mut order, &self.http, self.uses_dns()))
                .await
                .or(Err(Error::Timeout(None)))??;
            order.poll_ready(&POLLING).await?;
        }
        if order.state().status == OrderStatus::Ready {
            let signer = NodeKey::from_pkcs8(&from_pem(KEY_LABEL, &private_key).unwrap_or_default());
            let request = signer.and_then(|signer| signer.signing_request(&self.host)).map_err(unusable)?;
            order.finalize_csr(&request).await?;
        }
        if order.state().status == OrderStatus::Processing {
            // The polling below heeds only the responses that it gets itself.
            wait_as_asked(&self.http, Duration::ZERO).await?;
        }
        let chain = order.poll_certificate(&POLLING).await?;
        let text = format!("{private_key}{chain}");
        seal(&self.key, &self.host, self.source(), text.as_bytes(), clock::now()).map_err(unusable)
    }

    async fn account(&self) -> Result<Account, OrderError> {
        let builder = Account::builder_with_http(Box::new(self.http.clone()));
        let stored = self.acme.sealed_account.as_ref().and_then(|it| self.key.open(ACCOUNT_PURPOSE, it));
        if let Some(credentials) =
            stored.and_then(|it| serde_json::from_slice::<AccountCredentials>(&it).ok())
        {
            return Ok(builder.from_credentials(credentials).await?);
        }
        let email = format!("mailto:{}", self.acme.settings.email);
        let contact = [email.as_str()];
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let binding = self.acme.settings.binding.as_ref().and_then(|binding| {
            let key = self.key.open(BINDING_PURPOSE, &binding.sealed_key)?;
            Some(ExternalAccountKey::new(binding.key_id.clone(), &key))
        });
        let (account, credentials) = builder.create(&new, self.directory(), binding.as_ref()).await?;
        check_length(account.id())?;
        let credentials = serde_json::to_vec(&credentials).map_err(Error::Json)?;
        self.store_account(Some(self.key.seal(ACCOUNT_PURPOSE, &credentials))).await;
        Ok(account)
    }

    async fn store_account(&self, sealed: Option<Vec<u8>>) {
        commit(&self.cluster, CertificateCommand::SetAccount { directory: self.directory(), sealed }).await;
    }

    async fn store_order(&self, order: PendingOrder) {
        let (directory, host) = (self.directory(), self.host.clone());
        commit(&self.cluster, CertificateCommand::SetOrder { directory, host, order }).await;
    }

    async fn begin(&self, account: &Account) -> Result<(Order, PendingOrder), OrderError> {
        let names = [Identifier::Dns(self.host.to_string())];
        let stored = self.stored();
        let replaced = stored
            .certificate
            .as_ref()
            .filter(|old| stored.renew_at.is_some() && old.source == self.source());
        // Naming it exempts the order from rate limits. The authority refuses that if an earlier order has named it already.
        let renewal = match replaced.and_then(|old| identifier(&old.chain)) {
            Some(id) => Some(account.new_order(&NewOrder::new(&names).replaces(id)).await),
            None => None,
        };
        let order = match renewal.filter(|result| result.is_ok() || self.http.asked_time().is_some()) {
            Some(result) => result?,
            None => account.new_order(&NewOrder::new(&names)).await?,
        };
        check_length(order.url())?;
        let private_key = to_pem(KEY_LABEL, &NodeKey::generate().to_pkcs8());
        let sealed_key = self.key.seal(&key_purpose(&self.host), private_key.as_bytes());
        let pending =
            PendingOrder { url: order.url().to_owned(), sealed_key, challenge: None, dns_value: None };
        self.store_order(pending.clone()).await;
        Ok((order, pending))
    }

    /// Gives the challenge to the ingresses or the DNS job, and then asks the authority to validate it.
    async fn answer_challenge(&self, order: &mut Order, pending: PendingOrder) -> Result<(), OrderError> {
        let mut authorizations = order.authorizations();
        let Some(authorization) = authorizations.next().await else { return Ok(()) };
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(());
        }
        let mut challenge = match self.uses_dns() {
            true => authorization
                .challenge(ChallengeType::Dns01)
                .ok_or(Error::Unsupported("the DNS-01 challenge"))?,
            false => authorization
                .challenge(ChallengeType::Http01)
                .ok_or(Error::Unsupported("the HTTP-01 challenge"))?,
        };
        if challenge.status != ChallengeStatus::Pending {
            return Ok(());
        }
        let value = challenge.key_authorization().dns_value();
        if let Some(record) = self.dns_record(&value) {
            self.store_order(PendingOrder { dns_value: Some(value.clone()), ..pending }).await;
            let fault =
                |error: String| OrderError::Fault(CertificateFault::DnsJob { detail: shortened(&error) });
            record.present().await.map_err(fault)?;
            return Ok(challenge.set_ready().await?);
        }
        let token = challenge.token.clone();
        check_length(&token)?;
        let key_authorization = challenge.key_authorization().as_str().to_owned();
        let answer = HttpChallenge { token, key_authorization };
        self.store_order(PendingOrder { challenge: Some(answer), ..pending }).await;
        let reached = self.cluster.ingresses_reached(self.cluster.state().index);
        if timeout(CHALLENGE_TIMEOUT, reached).await.unwrap_or(0) == 0 {
            return Err(OrderError::Fault(CertificateFault::NoIngress));
        }
        Ok(challenge.set_ready().await?)
    }
}

/// Refuses what is too long for the replicated state.
fn check_length(text: &str) -> Result<(), OrderError> {
    if text.len() <= ACME_TEXT_BYTES_MAX {
        return Ok(());
    }
    let detail = format!("it sent a URL or a token of more than {ACME_TEXT_BYTES_MAX} bytes");
    Err(OrderError::Fault(CertificateFault::Refused { detail }))
}

/// Waits for the `Retry-After` of the last response, and at least for `pause`. A longer wait than a step may take is an error.
pub(super) async fn wait_as_asked(http: &AuthorityClient, pause: Duration) -> Result<(), Error> {
    let asked = Duration::from_millis(http.asked_time().map_or(0, |time| time.millis_since(clock::now())));
    if asked > STEP_TIMEOUT {
        return Err(Error::Timeout(None));
    }
    sleep(asked.max(pause)).await;
    Ok(())
}

/// Waits until the authority has validated the host. The reason of a failure is in the challenge, and not always in the order.
async fn wait_for_validation(
    order: &mut Order,
    http: &AuthorityClient,
    uses_dns: bool,
) -> Result<(), OrderError> {
    let mut authorizations = order.authorizations();
    let Some(authorization) = authorizations.next().await else { return Ok(()) };
    let mut authorization = authorization?;
    while authorization.status == AuthorizationStatus::Pending {
        wait_as_asked(http, VALIDATION_PAUSE).await?;
        authorization.refresh().await?;
    }
    if authorization.status == AuthorizationStatus::Valid {
        return Ok(());
    }
    let problem = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref());
    let detail = problem.map_or_else(|| "the authorization is no longer valid".to_owned(), detail_of);
    Err(OrderError::Fault(match uses_dns {
        true => CertificateFault::NoDnsRecord { detail },
        false => CertificateFault::Unvalidated { detail },
    }))
}
