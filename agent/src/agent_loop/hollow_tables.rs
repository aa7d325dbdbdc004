//! A hollow agent's part in the feed of tables. It receives and confirms updates without reading them, because a thousand
//! copies of the tables would not fit into one process.

use routes::IngressReport;
use spec::wire::AgentMessage;
use spec::wire::network::NetworkReport;
use tokio::sync::mpsc;

use crate::options::HollowOptions;

/// The state of one session.
#[derive(Default)]
pub(super) struct HollowTables {
    pub(super) received: u64,
    confirmed: Option<u64>,
}

impl HollowTables {
    /// Subscribes, or confirms the last routing table. If the channel is full, a later call does.
    pub(super) fn report(
        &mut self,
        options: &HollowOptions,
        leader: &mpsc::Sender<AgentMessage>,
    ) -> Option<()> {
        if self.confirmed.is_none() {
            let mut key = [0; 32];
            fastrand::Rng::with_seed(options.seed).fill(&mut key);
            let report = NetworkReport { key: Some(key), is_ready: true, ..NetworkReport::default() };
            leader.try_send(AgentMessage::Network(serde_json::to_vec(&report).ok()?)).ok()?;
        }
        if self.confirmed != Some(self.received) {
            let report = IngressReport {
                version: self.received,
                is_on_demand: options.ingresses == Some(0),
                ..IngressReport::default()
            };
            leader.try_send(AgentMessage::Ingress(serde_json::to_vec(&report).ok()?)).ok()?;
        }
        self.confirmed = Some(self.received);
        Some(())
    }
}
