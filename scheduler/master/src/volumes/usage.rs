//! Has agents measure their volumes. That reads every directory, so it is done only when somebody asks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use base::limits::MANIFEST_BYTES_MAX;
use futures_util::{StreamExt, stream};
use spec::task::volumes::VolumeKey;
use tokio::time::timeout;
use transfer::{AgentCall, TransferBody};

use crate::context::MasterContext;
use crate::context::volume_activity::MeasuredVolumes;

/// How long a measurement is used.
const FRESH_TIME: Duration = Duration::from_secs(10);
/// Time for an agent to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Agents that measure at the same time.
const CALLS_MAX: usize = 16;

/// Renews the measurements that are old. Waits for at most `patience`; later answers serve the next request.
pub async fn measure(cluster: &Arc<MasterContext>, patience: Duration) {
    let (due, cluster) = (take_due(cluster), cluster.clone());
    let measuring = system::tasks::spawn(async move {
        let calls = stream::iter(due).map(|(agent, keys)| measure_on(cluster.clone(), agent, keys));
        calls.buffer_unordered(CALLS_MAX).count().await
    });
    let _later = timeout(patience, measuring).await;
}

/// Returns the agents to ask, with their volumes, and marks them as asked.
fn take_due(cluster: &MasterContext) -> BTreeMap<AgentId, Vec<VolumeKey>> {
    let mut due: BTreeMap<AgentId, Vec<VolumeKey>> = BTreeMap::new();
    for claim in cluster.state().volumes.values() {
        due.entry(claim.agent.clone()).or_default().push(claim.directory(claim.copies.number));
    }
    let mut measured = cluster.volumes.measured();
    measured.retain(|agent, _| due.contains_key(agent));
    due.retain(|agent, keys| {
        let Some(last) = measured.get_mut(agent) else {
            measured.insert(agent.clone(), MeasuredVolumes { answered_at: None, bytes: BTreeMap::new() });
            return true;
        };
        let has_new = keys.iter().any(|key| !last.bytes.contains_key(key));
        last.answered_at.take_if(|at| has_new || at.elapsed() >= FRESH_TIME).is_some()
    });
    due
}

async fn measure_on(cluster: Arc<MasterContext>, agent: AgentId, keys: Vec<VolumeKey>) {
    let asking = async {
        let answer =
            cluster.call_agent(&agent, &AgentCall::MeasureVolumes, TransferBody::json(&keys)).await.ok()?;
        answer.into_json::<Vec<Option<u64>>>(MANIFEST_BYTES_MAX).await.ok()
    };
    let bytes = timeout(ANSWER_TIMEOUT, asking).await.ok().flatten().unwrap_or_default();
    let bytes = keys.into_iter().zip(bytes.into_iter().chain(std::iter::repeat(None))).collect();
    cluster.volumes.measured().insert(agent, MeasuredVolumes { answered_at: Some(Instant::now()), bytes });
}
