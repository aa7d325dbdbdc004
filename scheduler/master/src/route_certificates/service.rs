//! The leader's loop, which keeps a certificate for every host that is served over HTTPS.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::time::Timestamp;
use futures_util::future::join_all;
use identity::{CertificateAuthority, ClusterKey, IdentityError};
use state::{AcmeSettings, CertificateCommand, CertificateWork, State};
use system::clock;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::order::OrderTask;
use super::stored::{self, commit};
use super::{host_lookups, renewal_info};
use crate::context::MasterContext;

/// Time between two rounds, in which renewals and retries become due. With many routes and no orders it is up to ten times as long.
const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest pause between two rounds.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// With many routes a round takes longer. The pause is this many times as long, so that rounds cost little.
const PAUSE_FACTOR: u32 = 10;
/// Commands of one round.
const COMMANDS_MAX: usize = 100;
/// Orders at the same time.
const ORDERS_MAX: usize = 4;
/// A new leader orders nothing for this long, so that all ingresses have reconnected and get its challenges.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    cluster
        .in_each_led_term(&shutdown, |_| async {
            tokio::join!(run_term(&cluster), renewal_info::follow(&cluster), host_lookups::follow(&cluster));
        })
        .await;
}

async fn run_term(cluster: &Arc<MasterContext>) {
    let (elected_at, mut orders, mut last_error) = (Instant::now(), RunningOrders::default(), None);
    loop {
        // Before the state is read, which then has the results of these orders.
        orders.by_host.retain(|_, order| !order.is_finished());
        let (mut entries, state, begun) = (cluster.subscribe(), cluster.state(), Instant::now());
        let is_used = !state.certificates.hosts.is_empty() || !cluster.ingresses.load().is_empty();
        if !is_used {
            drop((entries, state));
            sleep(INTERVAL).await;
            continue;
        }
        let planning = {
            let (cluster, state) = (cluster.clone(), state.clone());
            system::tasks::spawn_blocking(move || plan_round(&cluster, &state, clock::now()))
        };
        let CertificateRound { commands, mut due, error } = planning.await.unwrap_or_default();
        let pause = PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR);
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            warn!(%error, "the local CA cannot issue a certificate");
        }
        last_error = error;
        let has_http = cluster.ingresses.load().values().any(|report| report.serves_http());
        if !has_http || elected_at.elapsed() < RECONNECT_TIME {
            let uses_dns = |host: &str| {
                state.certificates.acme.iter().any(|acme| acme.settings.dns_job_for(host).is_some())
            };
            due.retain(|host| orders.by_host.contains_key(host) || uses_dns(host));
        }
        orders.follow(cluster, &state, &due);
        let (seen, interval) = (
            inputs(&state),
            if due.is_empty() { (pause * 10).clamp(INTERVAL, INTERVAL * 10) } else { INTERVAL },
        );
        drop(state);
        join_all(commands.into_iter().map(|command| commit(cluster, command))).await;
        sleep(pause).await;
        let changed = async {
            while inputs(&cluster.state()) == seen {
                let _any = entries.recv().await;
                entries = entries.resubscribe();
                sleep(PAUSE_MIN).await;
            }
        };
        let _either = timeout(interval, changed).await;
    }
}

/// Returns the parts of the state whose changes are answered at once. Comparing them costs as much as has changed.
fn inputs(state: &State) -> impl PartialEq + use<> {
    (state.routing.clone(), state.certificates.clone(), state.access.secrets.clone(), state.apps.len())
}

/// What is to be done now.
#[derive(Debug, Default)]
pub(super) struct CertificateRound {
    pub(super) commands: Vec<CertificateCommand>,
    /// The hosts whose order is due or under way, the most urgent first.
    pub(super) due: Vec<Arc<str>>,
    pub(super) error: Option<IdentityError>,
}

/// Decides what to do, and creates the keys and certificates that need no authority.
pub(super) fn plan_round(cluster: &MasterContext, state: &State, now: Timestamp) -> CertificateRound {
    let mut round = CertificateRound::default();
    let needs = state.certificate_needs(cluster.options.routing_scope);
    if needs.is_empty() && state.certificates.hosts.is_empty() {
        return round;
    }
    let Some(key) = cluster.tls.certificates_key(state) else { return round };
    let Some(authority) = local_authority(state, &key) else {
        match CertificateAuthority::generate(&key) {
            Ok(new) => round.commands.push(CertificateCommand::Reset { local_ca: new.record().clone() }),
            Err(error) => round.error = Some(error),
        }
        return round;
    };
    for (host, work) in state.certificate_work(&needs, now) {
        match work {
            CertificateWork::Order if state.is_rehearsal() => {}
            CertificateWork::Order => round.due.push(host),
            _ if round.commands.len() >= COMMANDS_MAX => {}
            CertificateWork::Issue => match stored::issue(&authority, &key, host, now) {
                Ok(command) => round.commands.push(command),
                Err(error) => round.error = Some(error),
            },
            CertificateWork::Import(source) => {
                round.commands.extend(stored::import(state, &key, host, source, now))
            }
            CertificateWork::Abandon => {
                round.commands.push(CertificateCommand::Forget { host, certificate: false })
            }
            CertificateWork::Remove => {
                round.commands.push(CertificateCommand::Forget { host, certificate: true })
            }
        }
    }
    round
}

/// Returns the local CA, unless there is none or it was encrypted with another key, as after a restore without the keys.
fn local_authority(state: &State, key: &ClusterKey) -> Option<CertificateAuthority> {
    CertificateAuthority::open(state.certificates.local_ca.clone()?, key).ok()
}

/// The orders that this leader works on.
#[derive(Default)]
struct RunningOrders {
    /// The settings with which they were started.
    settings: Option<AcmeSettings>,
    by_host: BTreeMap<Arc<str>, AbortOnDropHandle<()>>,
    /// Held by the order that runs the DNS job.
    dns_turn: Arc<tokio::sync::Mutex<()>>,
}

impl RunningOrders {
    /// Stops the orders that are no longer due, and starts others.
    fn follow(&mut self, cluster: &Arc<MasterContext>, state: &State, due: &[Arc<str>]) {
        let acme = state.certificates.acme.as_ref();
        let settings = acme.map(|acme| &acme.settings);
        if self.settings.as_ref() != settings {
            self.by_host.clear();
            self.settings = settings.cloned();
        }
        self.by_host.retain(|host, _| due.contains(host));
        let (Some(acme), Some(key)) = (acme, cluster.tls.cluster_key()) else { return };
        // The first order creates the account.
        let orders_max = if acme.sealed_account.is_some() { ORDERS_MAX } else { 1 };
        for host in due {
            if self.by_host.len() < orders_max && !self.by_host.contains_key(host) {
                let pending = state.certificates.hosts.get(host).and_then(|record| record.order.clone());
                let task = OrderTask::new(
                    cluster.clone(),
                    key.clone(),
                    acme.clone(),
                    host.clone(),
                    self.dns_turn.clone(),
                );
                self.by_host
                    .insert(host.clone(), AbortOnDropHandle::new(system::tasks::spawn(task.run(pending))));
            }
        }
    }
}
