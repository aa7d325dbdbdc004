//! Kills and removes every task of an agent, for clusters that have to leave nothing behind.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use spec::app::KILL_GRACE_MILLIS;
use spec::task::runtime::RuntimeKind;
use tracing::{info, warn};

use super::{AgentError, RuntimeRegistry, open};
use crate::options::AgentOptions;
use crate::storage::data_dir::DataDir;
use crate::task::{ObservedTask, RunStatus, Runtime, Signal};
use crate::{ingress_supervisor, network, standby};

/// Time between SIGTERM and SIGKILL, whatever `taskKillGracePeriodSeconds` says: `clusterctl dev` waits for it
/// when it ends.
const GRACE: Duration = Duration::from_millis(KILL_GRACE_MILLIS);
/// Maximum number of tasks that are removed at the same time.
const AT_ONCE: usize = 32;

/// Kills and removes every task of the agent whose data directory is in `options`. The agent must not be
/// running. Returns an error if tasks may be left, because the directory is needed to find them again.
pub async fn remove_everything(options: AgentOptions) -> Result<(), AgentError> {
    let (disk, identity) = open(&options.data_dir, true).await?;
    standby::end_process(disk.root());
    ingress_supervisor::stop(disk.root()).await;
    let registry = RuntimeRegistry::detect(&options, &identity.data_dir_id.to_string(), disk.root()).await;
    if remove_all_tasks(&registry, &disk).await && !has_missing_runtime(&registry, &disk)? {
        network::remove(&options, registry.get(RuntimeKind::Docker)).await;
        return Ok(());
    }
    Err(AgentError::TasksLeft(disk.root().to_owned()))
}

/// Whether there are tasks of a runtime that is unavailable now.
fn has_missing_runtime(registry: &RuntimeRegistry, disk: &DataDir) -> Result<bool, AgentError> {
    let checkpoints = disk.checkpoints()?;
    Ok(checkpoints
        .iter()
        .filter_map(|checkpoint| checkpoint.runtime)
        .any(|kind| registry.get(kind).is_none()))
}

/// Kills and removes every task that the runtimes report, with its checkpoint; returns whether all were
/// removed.
pub(super) async fn remove_all_tasks(registry: &RuntimeRegistry, disk: &Arc<DataDir>) -> bool {
    let mut all_gone = true;
    for runtime in registry.all() {
        match runtime.list().await {
            Ok(observed) => all_gone &= remove_runtime_tasks(runtime, observed, disk).await,
            Err(error) => {
                all_gone = false;
                warn!(runtime = %runtime.kind(), %error, "listing tasks failed, so none were removed");
            }
        }
    }
    all_gone
}

async fn remove_runtime_tasks(
    runtime: &Arc<dyn Runtime>,
    observed: Vec<ObservedTask>,
    disk: &Arc<DataDir>,
) -> bool {
    if !observed.is_empty() {
        info!(runtime = %runtime.kind(), tasks = observed.len(), "removing all tasks");
    }
    let removals = stream::iter(observed)
        .map(|observed| stop_and_remove(&**runtime, observed, disk))
        .buffer_unordered(AT_ONCE);
    // All removals run to their end, also after one has failed.
    removals.fold(true, |all, gone| async move { all && gone }).await
}

async fn stop_and_remove(runtime: &dyn Runtime, observed: ObservedTask, disk: &DataDir) -> bool {
    let task = observed.task;
    if observed.status == RunStatus::Running && runtime.signal(&task, Signal::Term).await.is_ok() {
        let _ = tokio::time::timeout(GRACE, runtime.wait(&task)).await;
    }
    match runtime.remove(&task).await {
        Ok(()) => {
            let _ = disk.remove_checkpoint(&task);
            if task.container() != 0 {
                let _ = disk.remove_checkpoint(&task.of_container(0));
            }
            true
        }
        Err(error) => {
            warn!(%task, %error, "removing a task failed");
            false
        }
    }
}
