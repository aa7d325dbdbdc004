//! Tries the cluster's registry logins now and then, so that one that has expired is a problem before a pull needs it.

use std::sync::Arc;
use std::time::Duration;

use diagnosis::measured::rejected_logins::RejectedLogins;
use spec::task::registry::{RegistryLogin, registry_of_secret};
use state::{Presence, secret_purpose};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use transfer::{AgentCall, LoginVerdict, TransferBody};

use crate::context::MasterContext;

/// Time in which agents connect to a new leader.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Time for an agent to try a login. It is below the time for which clients wait for an answer.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(8);
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    cluster.in_each_led_term(&shutdown, |_| lead(&cluster)).await;
}

async fn lead(cluster: &MasterContext) {
    sleep(FIRST_PAUSE).await;
    loop {
        cluster.rejected_logins.store(Arc::new(try_all(cluster).await));
        sleep(INTERVAL).await;
    }
}

async fn try_all(cluster: &MasterContext) -> RejectedLogins {
    let (secrets, earlier) = (cluster.state().access.secrets.clone(), cluster.rejected_logins.load_full());
    let mut rejected = RejectedLogins::new();
    for (name, secret) in &secrets {
        let Some(registry) = registry_of_secret(name) else { continue };
        let text = cluster.tls.cluster_key().and_then(|key| key.open(&secret_purpose(name), &secret.sealed));
        let Some(login) = text.and_then(|text| serde_json::from_slice(&text).ok()) else { continue };

        let is_rejected = match try_login(cluster, &registry, login).await {
            LoginVerdict::Accepted => false,
            LoginVerdict::Rejected(_) => true,
            LoginVerdict::Unknown(_) => earlier.get(&name[..]) == Some(&secret.changed_at),
        };
        if is_rejected {
            rejected.insert(name.to_string(), secret.changed_at);
        }
    }
    rejected
}

/// Has the Docker of an agent try a login, since that is what will use it: with its certificates, proxies and insecure registries.
pub async fn try_login(cluster: &MasterContext, registry: &str, login: RegistryLogin) -> LoginVerdict {
    let (state, conditions) = (cluster.state(), cluster.agent_conditions().borrow().clone());
    let able = state.agents.values().find(|agent| {
        agent.presence == Presence::NotLost
            && agent.info.runtimes.docker.is_none()
            && conditions.get(&agent.id).is_none_or(|found| !found.is_silent_or_disconnected())
    });
    let Some(agent) = able else {
        return LoginVerdict::Unknown("no agent with Docker is connected".to_owned());
    };

    let call = AgentCall::TryLogin(registry.to_owned(), Box::new(login));
    let trying = async {
        let answer = cluster.call_agent(&agent.id, &call, TransferBody::default()).await?;
        answer.into_json(ANSWER_BYTES_MAX).await
    };
    match timeout(TRIAL_TIMEOUT, trying).await {
        Ok(Ok(verdict)) => verdict,
        Ok(Err(error)) => LoginVerdict::Unknown(error.to_string()),
        Err(_) => LoginVerdict::Unknown(format!("{registry} has not answered {}", agent.info.hostname)),
    }
}
