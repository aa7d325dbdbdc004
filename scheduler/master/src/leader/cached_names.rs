//! Finds out for how long clients may have cached the tasks that have just left DNS, so that they wait no longer than that.
//!
//! Two kinds of servers give out the addresses of tasks. Every master answers for the zone. On the cluster network, agents answer the
//! short names; most of these lead to lasting addresses, but `tasks.NAME` and the names of replicas can lead to single tasks. All of
//! them are asked. If an agent does not reply, the tasks wait for a whole TTL. If a master does not, nothing is found out.
//!
//! Clients that read tasks or events from the REST API, such as Traefik, count as if they had asked for every name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use base::ids::{AgentId, AppId};
use futures_util::future::join_all;
use planner::control::CachedNames;
use state::{Command, KillReason, State};
use tokio::time::{Instant, sleep, timeout};
use transfer::{AgentCall, TransferBody};

use crate::context::MasterContext;
use crate::quorum::peers::Peers;

/// Time for all servers to stop giving out the tasks. It is a part of the second that every task waits anyway.
const SETTLE_TIME: Duration = Duration::from_millis(700);
const NETWORK_TTL: Duration = Duration::from_secs(dns::NETWORK_TTL_SECONDS as u64);
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);
/// In a larger cluster, asking all agents would cost more than the wait, and their tables of service addresses may need over a second.
const AGENTS_MAX: usize = 64;
const ANSWER_BYTES_MAX: usize = 64;

/// Returns the apps of which these commands take tasks out of DNS, and whose delay may be shortened.
pub(super) fn leaving_apps(state: &State, commands: &[Command]) -> BTreeSet<AppId> {
    let tasks = commands.iter().flat_map(|command| match command {
        Command::DelayKill { tasks } => &tasks[..],
        _ => &[],
    });
    let apps: BTreeSet<&AppId> = tasks.filter_map(|task| task.app()).collect();
    let has_default =
        |app: &&AppId| state.app(app).is_some_and(|entry| entry.app.task_kill_delay_seconds.is_none());
    apps.into_iter().filter(has_default).cloned().collect()
}

/// Asks about apps whose tasks have left in `state`.
pub(super) async fn inquire(
    cluster: Arc<MasterContext>,
    peers: Arc<Peers>,
    state: Arc<State>,
    apps: BTreeSet<AppId>,
) -> Vec<(AppId, CachedNames)> {
    let began = Instant::now();
    let (index, left_by) = (state.index, state.now);
    let agents = Vec::from_iter(state.agents.keys().cloned());
    let addresses_of =
        |app: &AppId| if agents.len() > AGENTS_MAX { None } else { network_addresses(&state, app) };
    let leaving = BTreeMap::from_iter(apps.iter().map(|app| (app.clone(), addresses_of(app))));
    drop(state);
    sleep(SETTLE_TIME).await;

    // One call to each agent serves all apps.
    let addresses = Vec::from_iter(leaving.values().flatten().flatten().copied());
    let (masters, age_on_agents) =
        tokio::join!(peers.dns_answers(index), last_answer_of_agents(&cluster, agents, addresses));
    let Some(masters) = masters else { return Vec::new() };

    let elapsed = began.elapsed();
    let mut found = Vec::new();
    for (app, addresses) in leaving {
        let by_masters =
            masters.iter().map(|master| master.cached_for(&app, elapsed)).max().unwrap_or_default();
        let by_agents = match (addresses, age_on_agents) {
            (Some(addresses), _) if addresses.is_empty() => Duration::ZERO,
            (Some(_), Some(age)) => (elapsed + NETWORK_TTL).saturating_sub(age),
            _ => Duration::from_secs(cluster.options.zone.ttl.into()),
        };
        let cached = by_masters.max(by_agents);
        found.push((app, CachedNames { left_by, cached_millis: cached.as_millis() as u64 }));
    }
    found
}

/// Returns the addresses that the leaving tasks of an app have on the cluster network. `None` if replicas become fewer: then a
/// lasting address goes too, which every client gets.
fn network_addresses(state: &State, app: &AppId) -> Option<Vec<Ipv4Addr>> {
    let mut addresses = Vec::new();
    for task in state.unsettled_tasks(app).into_iter().filter(|task| task.kill_delayed) {
        if task.app.cluster_network().is_none() {
            continue;
        }
        if !matches!(state.ending_cause(task), Some(KillReason::Outdated | KillReason::Drained))
            || task.app.instances > state.app(app)?.app.instances
        {
            return None;
        }
        addresses.extend(task.addresses.iter().filter_map(|address| match address {
            IpAddr::V4(address) => Some(*address),
            IpAddr::V6(_) => None,
        }));
    }
    Some(addresses)
}

/// Returns how long ago any agent last gave out one of these addresses. `None` if one of them does not say it.
async fn last_answer_of_agents(
    cluster: &MasterContext,
    agents: Vec<AgentId>,
    addresses: Vec<Ipv4Addr>,
) -> Option<Duration> {
    if addresses.is_empty() {
        return None;
    }
    let call = &AgentCall::AnswerAge(addresses);
    let asking = agents.into_iter().map(|agent| async move {
        let answer = cluster.call_agent(&agent, call, TransferBody::default()).await.ok()?;
        answer.into_json::<u64>(ANSWER_BYTES_MAX).await.ok()
    });
    let answers: Option<Vec<u64>> =
        timeout(AGENT_TIMEOUT, join_all(asking)).await.ok()?.into_iter().collect();
    answers?.into_iter().min().map(Duration::from_millis)
}
