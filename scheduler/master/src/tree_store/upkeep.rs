//! The leader's loop, which has trees copied and checked, and forgets unused ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use base::ids::{AgentId, TreeKey};
use state::{Command, State, StoreCommand, TreeRecord};
use system::clock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};
use transfer::TransferError;

use super::agent_requests::sources;
use super::holders;
use crate::context::MasterContext;

/// Shortest time between two looks at the trees, unless a copy ends.
const INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two searches for unused trees.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(300);
/// Both take longer in a large cluster. Their pauses are this many times as long, so that they cost little.
const PAUSE_FACTOR: u32 = 100;
/// Trees that are copied or checked at once. More would take disks and networks from tasks.
const COPIES_MAX: usize = 4;
/// The first and the longest pause before a tree that still lacks copies is tried again.
const RETRIES: Backoff = Backoff::from_secs(2, 1800);
/// Trees that one command forgets.
const FORGOTTEN_MAX: usize = 500;

/// Runs until `shutdown`.
pub async fn run(cluster: Arc<MasterContext>, shutdown: CancellationToken) {
    let cluster = &cluster;
    let work = |term| async move {
        tokio::join!(keep_copies(cluster, term), forget_unused(cluster));
    };
    cluster.in_each_led_term(&shutdown, work).await;
}

async fn forget_unused(cluster: &MasterContext) {
    let mut pause = COLLECTION_INTERVAL;
    loop {
        sleep(pause).await;
        let (state, begun) = (cluster.state(), Instant::now());
        if state.store.trees.is_empty() {
            continue;
        }
        let unused =
            system::tasks::spawn_blocking(move || state.unused_trees(clock::now())).await.unwrap_or_default();
        pause = COLLECTION_INTERVAL.max(begun.elapsed() * PAUSE_FACTOR);
        for trees in unused.chunks(FORGOTTEN_MAX) {
            propose(cluster, StoreCommand::Forget { trees: trees.to_vec() }).await;
        }
    }
}

/// When a tree was last tried, and how long the next attempt waits after that.
#[derive(Clone, Copy, Debug)]
struct CopyAttempt {
    at: Instant,
    repeats: u32,
}

async fn keep_copies(cluster: &Arc<MasterContext>, term: u64) {
    cluster.conditions_known(term).await;
    let (mut copying, mut running) = (JoinSet::new(), BTreeSet::new());
    let (mut attempts, mut known_agents) = (BTreeMap::<TreeKey, CopyAttempt>::new(), 0);
    loop {
        let (state, begun) = (cluster.state(), Instant::now());
        if !state.store.trees.is_empty() {
            let conditions = cluster.observed_conditions();
            let is_away = |id: &AgentId| {
                conditions.of_agents().get(id).is_some_and(|it| it.is_silent_or_disconnected())
            };
            // What has failed may succeed with other agents.
            let agents = state
                .agents
                .values()
                .filter(|it| it.can_hold_trees() && !it.is_draining() && !is_away(&it.id))
                .count();
            let has_changed = std::mem::replace(&mut known_agents, agents) != agents;
            let due = state.trees_to_replicate(clock::now());
            let is_due: BTreeSet<&TreeKey> = due.iter().copied().collect();
            attempts.retain(|key, _| !has_changed && is_due.contains(key));
            for key in due {
                if running.len() >= COPIES_MAX {
                    break;
                }
                let last = attempts.get(key).copied();
                // A holder that is away for a moment is not replaced. It comes back, or is declared lost.
                let is_awaited =
                    |id: &AgentId| is_away(id) && state.agents.get(id).is_some_and(|it| it.can_hold_trees());
                let waits = last.is_some_and(|last| last.at.elapsed() < RETRIES.after(last.repeats))
                    || state.store.trees[key].holders.iter().any(is_awaited);
                if !waits && running.insert(key.clone()) {
                    let repeats = last.map_or(0, |last| last.repeats + 1);
                    attempts.insert(key.clone(), CopyAttempt { at: begun, repeats });
                    let plan =
                        CopyPlan::of(&state, key, state.holder_candidates(key, conditions.of_agents()));
                    copying.spawn(plan.carry_out(cluster.clone()));
                }
            }
        }
        drop(state);
        tokio::select! {
            () = sleep(INTERVAL.max(begun.elapsed() * PAUSE_FACTOR)) => {}
            Some(Ok(key)) = copying.join_next() => {
                running.remove(&key);
            }
        }
    }
}

/// How one tree gets its copies.
struct CopyPlan {
    key: TreeKey,
    record: Arc<TreeRecord>,
    wanted: usize,
    /// The agents to try, each with those from which it gets what it lacks.
    candidates: Vec<(AgentId, Vec<AgentId>)>,
}

impl CopyPlan {
    fn of(state: &State, key: &TreeKey, candidates: Vec<AgentId>) -> Self {
        let candidates =
            candidates.into_iter().map(|agent| (agent.clone(), sources(state, key, &agent))).collect();
        let (record, wanted) = (state.store.trees[key].clone(), state.wanted_copies().all);
        Self { key: key.clone(), record, wanted, candidates }
    }

    async fn carry_out(self, cluster: Arc<MasterContext>) -> TreeKey {
        if let Some(holders) = self.find_holders(&cluster).await {
            let checked_at = self.record.checked_at;
            propose(&cluster, StoreCommand::SetHolders { key: self.key.clone(), checked_at, holders }).await;
        }
        self.key
    }

    /// Returns the agents that have an intact copy now; `None` if that is not known.
    async fn find_holders(&self, cluster: &MasterContext) -> Option<Vec<AgentId>> {
        let (Self { key, record, wanted, .. }, mut found, mut is_certain) = (self, Vec::new(), true);
        for (agent, sources) in &self.candidates {
            if found.len() == *wanted {
                break;
            }
            match holders::hold(cluster, agent, key, sources.clone()).await {
                Ok(_) => found.push(agent.clone()),
                Err(error) => {
                    warn!(tree = %key.tree, group = %key.group, %error, "an agent cannot hold a tree");
                    is_certain &=
                        !(matches!(error, TransferError::Unavailable(_)) && record.holders.contains(agent));
                }
            }
        }
        for agent in &found {
            holders::confirm(cluster, agent, key).await.ok()?;
        }
        (*wanted > 0 && (is_certain || found.len() == *wanted)).then_some(found)
    }
}

/// Proposes a change. One that fails is still due in the next round.
async fn propose(cluster: &MasterContext, command: StoreCommand) {
    if let Err(error) = cluster.propose(Command::Store(command)).await {
        debug!(%error, "a change of the store was not confirmed");
    }
}
