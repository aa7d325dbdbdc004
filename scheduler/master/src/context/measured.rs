//! What agents report and only the leader keeps: their conditions, usage and ingresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::AgentId;
use diagnosis::measured::ingresses::IngressSummaries;
use diagnosis::measured::usage::{UsageReport, UsageUpdate};
use state::agent_condition::{AgentConditions, ObservedConditions};
use tokio::sync::watch;

use super::MasterContext;

impl MasterContext {
    /// Watches what keeps new tasks away from agents. Empty on a master that does not lead.
    pub fn agent_conditions(&self) -> watch::Receiver<Arc<AgentConditions>> {
        self.agent_conditions.subscribe()
    }

    /// Records that [`Self::agent_conditions`] are those that the leader of `term` has observed; 0 while this master does not
    /// lead. Only the agent server calls this.
    pub(crate) fn set_conditions_term(&self, term: u64) {
        self.conditions_term.send_if_modified(|known| std::mem::replace(known, term) != term);
    }

    /// Waits until [`Self::agent_conditions`] are those that the leader of `term` has observed. Before that, it does not
    /// know which agents have a session with it.
    pub(crate) async fn conditions_known(&self, term: u64) {
        let mut known = self.conditions_term.subscribe();
        // This handle has the sender, so that waiting cannot fail.
        let _known = known.wait_for(|known| *known == term).await;
    }

    /// Returns what keeps new tasks away from agents now.
    pub fn observed_conditions(&self) -> ObservedConditions {
        ObservedConditions::new(self.agent_conditions.borrow().clone(), self.elapsed())
    }

    /// Publishes what keeps new tasks away from agents. Only the agent server calls this.
    pub fn set_agent_conditions(&self, conditions: AgentConditions) {
        self.agent_conditions.send_if_modified(|current| {
            let changed = **current != conditions;
            if changed {
                *current = Arc::new(conditions);
            }
            changed
        });
    }

    /// Waits until every connected ingress has the routing table of this log index or a later one. Returns their number.
    pub(crate) async fn ingresses_reached(&self, index: u64) -> usize {
        let mut reached = self.ingress_index.subscribe();
        // This handle has the sender, so that waiting cannot fail.
        let _reached = reached.wait_for(|reached| reached.is_none_or(|reached| reached >= index)).await;
        self.ingresses.load().values().filter(|report| !report.is_on_demand).count()
    }

    /// Returns the ingresses without their traffic.
    pub fn ingress_summaries(&self) -> IngressSummaries {
        self.ingresses.load().iter().map(|(agent, report)| (agent.clone(), (&**report).into())).collect()
    }

    /// Returns the latest measured usage of each agent.
    pub fn usage(&self) -> BTreeMap<AgentId, Arc<UsageReport>> {
        self.usage.read().all().clone()
    }

    /// Records what an agent has measured. Only the agent server calls this.
    pub fn record_usage(&self, agent: &AgentId, update: UsageUpdate) {
        self.usage.write().record(agent, update);
    }

    /// Removes the usage of an agent whose session has ended. Only the agent server calls this.
    pub(crate) fn forget_usage(&self, agent: &AgentId) {
        self.usage.write().forget(agent);
    }
}
