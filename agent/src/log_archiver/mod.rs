//! Copies the output of tasks and the records of requests into the [archive](log_archive), and searches and ships that.
//!
//! Tasks write to their own logs, in Docker or in the sandbox, and never wait for anything here.
//!
//! A batch of lines carries its position in the task's own log, so a crash neither loses nor repeats one. For a search, all
//! agents scan their segments and the leader merges by time (`handlers/log_search.rs`). Shipping reads the same segments, with
//! settings that the leader repeats to agents (`leader/log_shipping.rs`).

mod follower;
mod requests;
mod shared;
mod shipper;

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::ids::TaskId;
use futures_util::future::join_all;
use log_archive::{LogQuery, LogSource, nanos};
use parking_lot::{Mutex, MutexGuard};
use spec::app::App;
use spec::task::template::ContainerRole;
use spec::wire::LogFile;
use system::clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;
use transfer::{TransferBody, TransferError, TransferResult};

use self::follower::{Follower, Stage};
use self::shared::SharedArchive;
use crate::options::{AgentOptions, IngressChoice};
use crate::sandbox::Sandboxes;
use crate::task::Runtime;

/// Searches at once. Each has a thread.
const SEARCHES_MAX: usize = 16;
/// Time for which a search or a removal waits until the latest lines are archived.
const SEARCH_WAIT: Duration = Duration::from_secs(15);
const REMOVAL_WAIT: Duration = Duration::from_secs(45);
const CALL_BYTES_MAX: usize = 1 << 20;

/// The archive with everything that works on it. All of that stops when this is dropped.
pub(crate) struct LogArchiver {
    archive: Arc<SharedArchive>,
    sandboxes: Sandboxes,
    followers: Mutex<HashMap<TaskId, [Arc<Follower>; 2]>>,
    searches: Arc<Semaphore>,
    shipping: watch::Sender<Option<Vec<u8>>>,
    /// Where the ingress leaves its records.
    ingress_dir: PathBuf,
    _loops: Vec<AbortOnDropHandle<()>>,
}

impl LogArchiver {
    /// `recovered` are the tasks that are left of the agent's last run.
    pub(crate) fn start(
        options: &AgentOptions,
        host: String,
        sandboxes: Sandboxes,
        recovered: HashSet<TaskId>,
    ) -> Self {
        let archive = Arc::new(SharedArchive::new(options, host, recovered));
        let (shipping, settings) = watch::channel(None);
        let mut loops = vec![
            system::tasks::spawn(archive.clone().trim_periodically()),
            system::tasks::spawn(shipper::run(archive.clone(), settings)),
        ];
        let ingress_dir = crate::ingress_supervisor::dir(&options.data_dir);
        if matches!(options.ingress, IngressChoice::Process(_) | IngressChoice::Embedded(_)) {
            loops.push(system::tasks::spawn(requests::collect_periodically(
                archive.clone(),
                ingress_dir.clone(),
            )));
        }
        let searches = Semaphore::new(SEARCHES_MAX).into();
        Self {
            archive,
            sandboxes,
            followers: Mutex::default(),
            searches,
            shipping,
            ingress_dir,
            _loops: loops.into_iter().map(AbortOnDropHandle::new).collect(),
        }
    }

    fn followers(&self) -> MutexGuard<'_, HashMap<TaskId, [Arc<Follower>; 2]>> {
        self.followers.lock()
    }

    /// Begins to archive a task's output, unless it does already. `app` is the definition of the whole task.
    pub(crate) fn add(&self, task: &TaskId, app: Option<&App>, runtime: &Arc<dyn Runtime>) {
        let containers = || app.into_iter().flat_map(|app| app.template().containers());
        let own = containers().find(|container| container.number == task.container());
        let main = containers().find(|container| container.role == ContainerRole::Main);
        let start = |file| {
            let source = LogSource {
                task: task.clone(),
                file,
                version: app.map(|app| app.template().version()).unwrap_or_default(),
                container: own.as_ref().map(|own| own.name.to_owned()).unwrap_or_default(),
                is_main: main.as_ref().is_none_or(|main| main.number == task.container()),
            };
            Arc::new(Follower::start(source, runtime.clone(), self.sandboxes.clone(), self.archive.clone()))
        };
        self.followers().entry(task.clone()).or_insert_with(|| LogFile::ALL.map(start));
    }

    /// Records that a task has started or exited.
    pub(crate) fn set_running(&self, task: &TaskId, is_running: bool) {
        let stage = if is_running { Stage::Running } else { Stage::Exited };
        self.followers().get(task).into_iter().flatten().for_each(|follower| follower.enter(stage));
    }

    /// Records that a process has written to its logs.
    pub(crate) fn on_output(&self, task: &TaskId) {
        self.followers().get(task).into_iter().flatten().for_each(|follower| _ = follower.wake());
    }

    /// Archives the rest of a task's output before its removal, or records a gap. `is_saved`: the sandbox has all of it.
    pub(crate) async fn finish(&self, task: &TaskId, is_saved: bool) {
        let followers = self.followers().get(task).cloned();
        join_all(followers.into_iter().flatten().map(|follower| async move {
            follower.enter(Stage::Removing { is_saved });
            if let Err(error) = follower.catch_up(REMOVAL_WAIT).await {
                tracing::info!(%task, error, "the end of a log was not archived");
                let source = follower.source.clone();
                let _reported =
                    self.archive.with(move |archive| archive.abandon(&source, nanos(clock::now()))).await;
            }
        }))
        .await;
    }

    /// Drops what belongs to a task that was removed.
    pub(crate) fn forget(&self, task: &TaskId) {
        if let Some((task, _)) = self.followers().remove_entry(task) {
            let archive = self.archive.clone();
            system::tasks::spawn(async move { archive.in_memory(|archive| archive.forget(&task)).await });
        }
    }

    /// Says why logs are not archived or shipped.
    pub(crate) fn problem(&self) -> Option<String> {
        self.archive.problem()
    }

    fn admit_search(&self) -> Result<OwnedSemaphorePermit, TransferError> {
        let busy = |_| TransferError::Unavailable(format!("it runs {SEARCHES_MAX} searches already"));
        self.searches.clone().try_acquire_owned().map_err(busy)
    }

    /// Answers [`transfer::AgentCall::SearchLogs`].
    pub(crate) async fn search(&self, body: TransferBody) -> TransferResult {
        let query: LogQuery = body.into_json(CALL_BYTES_MAX).await?;
        let permit = self.admit_search()?;
        let mut followers: Vec<_> = self.followers().values().flatten().cloned().collect();
        followers.retain(|follower| query.selects(&follower.source));
        let results = join_all(followers.iter().map(|follower| follower.catch_up(SEARCH_WAIT))).await;
        let host = self.archive.host.clone();
        let preparing = self.archive.with(move |archive| {
            let mut search = archive.search(&query, &host)?;
            for (follower, result) in followers.iter().zip(results) {
                let (source, Err(cause)) = (&follower.source, result) else { continue };
                let times = archive.cursor(source).time.max(nanos(source.version))..nanos(clock::now());
                let cause = format!("its {} is not archived: {cause}", source.file.name());
                search.add_gap("unread", &format!("lines of {}", source.task), times, &cause);
            }
            Ok(search)
        });
        let search = preparing.await?;
        Ok(TransferBody::written_by(move |out| search.write(out)).holding(permit))
    }

    /// Answers [`transfer::AgentCall::ShipLogs`].
    pub(crate) async fn ship(&self, is_on: bool, body: TransferBody) -> TransferResult {
        let settings = body.into_bytes(CALL_BYTES_MAX).await?;
        self.shipping.send_replace(is_on.then_some(settings));
        Ok(TransferBody::default())
    }
}
