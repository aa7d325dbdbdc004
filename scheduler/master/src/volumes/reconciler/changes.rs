//! Finds the claims about which a decision may differ from that of the reconciler's last step. Pure.
//!
//! Two states share what has not changed, so comparing their maps costs as much as the changes between them.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::ids::AgentId;
use base::time::Timestamp;
use diagnosis::measured::volume_copies::Inventories;
use mutants::Mutant;
use spec::task::volumes::VolumeKey;
use state::{Agent, State, VolumeClaim};

use super::Observed;

/// What the last step has seen.
#[derive(Debug, Default)]
pub(super) struct Seen {
    state: State,
    inventories: Arc<Inventories>,
    /// The agents that don't answer, and those with a dead disk.
    failing: Vec<(AgentId, bool)>,
}

/// What has changed since.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) claims: BTreeSet<VolumeKey>,
    /// Whether other copies may be set aside now.
    pub(super) concerns_copies: bool,
    pub(super) failovers: Vec<(String, [Timestamp; 2])>,
}

impl Seen {
    pub(super) fn update(&mut self, observed: Observed<'_>) -> Changes {
        let Observed { state, agents, inventories, .. } = observed;
        let failing = agents
            .of_agents()
            .iter()
            .filter(|(id, found)| found.is_silent_or_disconnected() || agents.is_disk_dead(id));
        let failing = failing.map(|(id, _)| (id.clone(), agents.is_disk_dead(id))).collect();
        let before =
            std::mem::replace(self, Self { state: state.clone(), inventories: inventories.clone(), failing });
        let mut changes = Changes {
            concerns_copies: !Arc::ptr_eq(&before.inventories, inventories)
                || !before.state.released_volumes.ptr_eq(&state.released_volumes),
            ..Changes::default()
        };
        if state.volumes.is_empty()
            && before.state.volumes.is_empty()
            && inventories.values().all(|listed| listed.copies.is_empty())
        {
            return changes;
        }
        let (earlier, both) = (&before.state, [&before.state, state]);
        for key in state::changed_keys(&earlier.volumes, &state.volumes) {
            // A snapshot changes only the time of a replica.
            let places = |claim: &Arc<VolumeClaim>| {
                Vec::from_iter(claim.replicas().into_iter().map(|it| (it.role, it.copy)))
            };
            changes.concerns_copies |=
                earlier.volumes.get(key).map(places) != state.volumes.get(key).map(places);
            changes.claims.insert(key.clone());
            if let Some((was, claim)) = earlier.volumes.get(key).zip(state.volumes.get(key))
                && was.current_copy() != claim.current_copy()
                && let Some(period) =
                    claim.copies.mirror.lost_period.filter(|now| Some(*now) != was.copies.mirror.lost_period)
                && !mutants::is_enabled(Mutant::SilentFailover)
            {
                changes.failovers.push((claim.path(), period));
            }
        }
        let read = |agent: &Arc<Agent>| (agent.presence, agent.is_draining(), agent.info.clone());
        let mut changed_agents = state::changed_keys(&earlier.agents, &state.agents);
        if before.failing != self.failing
            || earlier.feature_level() != state.feature_level()
            || changed_agents.any(|id| earlier.agents.get(id).map(read) != state.agents.get(id).map(read))
        {
            changes.claims.extend(state.volumes.keys().cloned());
            return Changes { concerns_copies: true, ..changes };
        }
        for id in state::changed_keys(&earlier.apps, &state.apps)
            .filter(|_| !mutants::is_enabled(Mutant::MissAppChanges))
        {
            let entries = both.into_iter().filter_map(|then| then.apps.get(id));
            let shared = entries.flat_map(|entry| state.shared_claims(&entry.app));
            changes.claims.extend(shared.chain(state.volume_claims(id)).map(|claim| claim.key()));
        }
        for id in state::changed_keys(&earlier.tasks, &state.tasks) {
            let tasks = both.into_iter().filter_map(|then| then.tasks.get(id)).take(1);
            let claims = tasks.flat_map(|task| state.shared_claims(&task.app).chain(state.claim_of(task)));
            changes.claims.extend(claims.map(|claim| claim.key()));
        }
        changes
    }
}
