//! Kills and removes every task of an agent, for an agent that ends together with its tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use futures_util::{StreamExt, stream};
use spec::app::KILL_GRACE_MILLIS;
use spec::task::runtime::RuntimeKind;
use tracing::{info, warn};

use super::task_writes::save_volumes;
use super::{AgentError, RuntimeRegistry, open};
use crate::options::AgentOptions;
use crate::storage::data_dir::DataDir;
use crate::storage::volumes::copy_calls::on_disk;
use crate::task::{ObservedTask, RunStatus, Runtime, Signal};
use crate::{ingress_supervisor, network, standby};

/// Time between SIGTERM and SIGKILL for a task that has no data to save, whatever `taskKillGracePeriodSeconds` says:
/// `clusterctl dev` waits for it when it ends.
const GRACE: Duration = Duration::from_millis(KILL_GRACE_MILLIS);
/// Maximum number of tasks that are removed at the same time.
const AT_ONCE: usize = 32;

/// What becomes of the data directory of an agent whose tasks are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Afterwards {
    /// A person has asked to delete it, with all that tasks have written.
    Deleted,
    /// It stays, with what tasks have written.
    Kept,
    /// The same, and the agent may start again. It then reports that its tasks have ended, as after a reboot.
    Resumed,
}

/// Kills and removes every task of the agent whose data directory is in `options`. The agent must not be
/// running. Returns whether the directory has volumes or copies with data, and an error if tasks may be left, because the
/// directory is needed to find them again.
pub async fn remove_everything(options: AgentOptions, afterwards: Afterwards) -> Result<bool, AgentError> {
    let (disk, identity) = open(&options.data_dir, true).await?;
    standby::end_process(disk.root());
    ingress_supervisor::stop(disk.root()).await;
    let registry = RuntimeRegistry::detect(&options, &identity.data_dir_id.to_string(), disk.root()).await;
    if !remove_all_tasks(&registry, &disk, afterwards).await || has_missing_runtime(&registry, &disk)? {
        return Err(AgentError::TasksLeft(disk.root().to_owned()));
    }
    network::firewall::remove(disk.root(), identity.data_dir_id);
    network::remove(&options, registry.get(RuntimeKind::Docker)).await;
    let has_data = on_disk(&disk, move |disk| {
        if afterwards != Afterwards::Deleted {
            for task in disk.volumes().watched_tasks() {
                disk.volumes().review_files(&task, true, options.docker_socket.as_deref())?;
            }
        }
        disk.volumes().has_data()
    });
    // What cannot be read may be data.
    Ok(has_data.await.unwrap_or(true))
}

/// Whether there are tasks of a runtime that is unavailable now.
fn has_missing_runtime(registry: &RuntimeRegistry, disk: &DataDir) -> Result<bool, AgentError> {
    let checkpoints = disk.checkpoints()?;
    Ok(checkpoints
        .iter()
        .filter_map(|checkpoint| checkpoint.runtime)
        .any(|kind| registry.get(kind).is_none()))
}

/// Kills and removes every task that the runtimes report; returns whether all were removed.
pub(super) async fn remove_all_tasks(
    registry: &RuntimeRegistry,
    disk: &Arc<DataDir>,
    afterwards: Afterwards,
) -> bool {
    let mut all_gone = true;
    for runtime in registry.all() {
        match runtime.list().await {
            Ok(observed) => all_gone &= remove_runtime_tasks(runtime, observed, disk, afterwards).await,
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
    afterwards: Afterwards,
) -> bool {
    if !observed.is_empty() {
        info!(runtime = %runtime.kind(), tasks = observed.len(), "removing all tasks");
    }
    let graces = if afterwards == Afterwards::Deleted { BTreeMap::new() } else { graces_to_save(disk) };
    let removals = stream::iter(observed)
        .map(|observed| {
            let grace = graces.get(&observed.task.of_container(0)).copied().unwrap_or(GRACE);
            stop_and_remove(&**runtime, observed, grace, disk, afterwards)
        })
        .buffer_unordered(AT_ONCE);
    // All removals run to their end, also after one has failed.
    removals.fold(true, |all, gone| async move { all && gone }).await
}

/// Returns the grace periods of the tasks that have volumes, since many programs save their data when they are told to stop.
fn graces_to_save(disk: &DataDir) -> BTreeMap<TaskId, Duration> {
    let mut graces = BTreeMap::new();
    for checkpoint in disk.checkpoints().unwrap_or_default() {
        if let Some(app) = &checkpoint.app
            && app.has_writable_volume()
        {
            graces.insert(checkpoint.task.clone(), Duration::from_millis(app.kill_grace_millis()));
        }
    }
    graces
}

async fn stop_and_remove(
    runtime: &dyn Runtime,
    observed: ObservedTask,
    grace: Duration,
    disk: &Arc<DataDir>,
    afterwards: Afterwards,
) -> bool {
    let task = observed.task;
    let mut has_ended = observed.status != RunStatus::Running;
    if !has_ended && runtime.signal(&task, Signal::Term).await.is_ok() {
        has_ended = tokio::time::timeout(grace, runtime.wait(&task)).await.is_ok();
    }
    if afterwards != Afterwards::Deleted {
        // Nothing may write while its volumes are copied.
        if !has_ended && runtime.signal(&task, Signal::Kill).await.is_ok() {
            let _ = tokio::time::timeout(GRACE, runtime.wait(&task)).await;
        }
        if let Err(error) = save_volumes(runtime, disk, &task).await {
            warn!(%task, %error, "saving a volume failed, so its container stays");
            return false;
        }
    }
    match runtime.remove(&task).await {
        Ok(()) if afterwards == Afterwards::Resumed => true,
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
