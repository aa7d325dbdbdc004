//! Tells agents where to ship logs. They keep that in memory only, and for a few minutes, so it is repeated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::AgentId;
use futures_util::{StreamExt, stream};
use state::{Agent, Presence, secret_purpose};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use transfer::AgentCall;

use crate::context::MasterContext;

/// The secret with the settings. It has a group of its own, since every app may read a secret of the root.
pub const SECRET: &str = "system.gantry/log-shipping";

const INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CALLS_MAX: usize = 64;

/// Returns the settings as JSON: `None` if shipping is off, and empty if they cannot be decrypted.
pub fn settings(cluster: &MasterContext) -> Option<Vec<u8>> {
    let secret = cluster.state().access.secrets.get(SECRET)?.clone();
    Some(
        cluster
            .tls
            .cluster_key()
            .and_then(|key| key.open(&secret_purpose(SECRET), &secret.sealed))
            .unwrap_or_default(),
    )
}

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    cluster.in_each_led_term(&shutdown, |_| tell_agents(&cluster)).await;
}

async fn tell_agents(cluster: &MasterContext) {
    if cluster.state().is_rehearsal() {
        return std::future::pending().await;
    }
    let mut last = settings(cluster);
    let mut told = BTreeMap::<AgentId, Instant>::new();
    loop {
        sleep(INTERVAL).await;
        let current = &settings(cluster);
        if current.is_none() && last.is_none() {
            continue;
        }
        told.retain(|_, at| *current == last && at.elapsed() < RENEWAL);
        last.clone_from(current);
        let is_due = |agent: &Agent| {
            agent.presence == Presence::NotLost
                && !agent.info.runtimes.hollow
                && !told.contains_key(&agent.id)
        };
        let tell = |agent: AgentId| async move {
            let call = AgentCall::ShipLogs(current.is_some());
            let calling = cluster.call_agent(&agent, &call, current.clone().unwrap_or_default().into());
            timeout(CALL_TIMEOUT, calling).await.ok()?.ok()?;
            Some((agent, Instant::now()))
        };
        let calls: Vec<_> = cluster
            .state()
            .agents
            .values()
            .filter(|agent| is_due(agent))
            .map(|agent| tell(agent.id.clone()))
            .collect();
        let answers: Vec<_> = stream::iter(calls).buffer_unordered(CALLS_MAX).collect().await;
        told.extend(answers.into_iter().flatten());
    }
}
