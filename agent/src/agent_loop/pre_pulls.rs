//! Pre-pulls: pulls the images of tasks that the leader will place on this machine as soon as older ones have ended. These
//! run on meanwhile.

use std::sync::Arc;

use base::ids::{InstanceId, TaskId};
use spec::app::App;
use spec::task::template::TemplateContainer;
use spec::wire::{PrePull, TaskRights};
use transfer::{ImageCall, TransferBody};
use uuid::Uuid;

use super::sandbox_collector::{SandboxChange, with_room};
use super::task_trees::fetch_image;
use super::{AgentLoop, logs};
use crate::core::{LaunchRequest, select_runtime};
use crate::sandbox::FetchRules;
use crate::storage::data_dir::DataDir;
use crate::task::task_key::task_key;
use crate::task::{LaunchSpec, ProgressFn, Runtime, RuntimeError};
use crate::trees::TreeCache;

/// A pre-pull, as the launch of a task that is never started.
pub(super) struct PrePullLaunch {
    runtime: Arc<dyn Runtime>,
    launch: LaunchSpec,
    disk: Arc<DataDir>,
    rules: FetchRules,
    trees: TreeCache,
    artifact_bytes_max: u64,
    collector: Option<std::sync::mpsc::Sender<SandboxChange>>,
}

impl AgentLoop {
    /// Carries out a pre-pull. The stream ends when all images are on this machine, or with the reason why one is not.
    pub(super) fn pre_pull(&mut self, request: PrePull) {
        let PrePull { stream, app, rights } = request;
        let launch = |container: TemplateContainer<'_>| {
            self.pre_pull_launch(container.definition().into_owned(), rights.clone())
        };
        let launches: Result<Vec<_>, _> = app.0.template().containers().map(launch).collect();
        self.start_task_stream(stream, None, |sender| async move {
            let pulling = async {
                for launch in launches? {
                    launch.pull().await?;
                }
                Ok(())
            };
            sender.end(pulling.await.map_err(|error| logs::stream_error(&error))).await;
        });
    }

    pub(super) fn pre_pull_launch(
        &self,
        mut app: App,
        rights: Option<Box<TaskRights>>,
    ) -> Result<PrePullLaunch, RuntimeError> {
        let runtime = select_runtime(&app, &self.registry.offered());
        let runtime = runtime.map_err(|rejection| RuntimeError::Unavailable(rejection.message))?;
        // What only a task needs: its data is in use, and its secrets were not sent.
        app.env.clear();
        app.secrets.clear();
        app.shared_volumes.clear();
        app.container.iter_mut().for_each(|container| container.volumes.clear());
        let instance = InstanceId { owner: app.id.clone().into(), uuid: Uuid::new_v4() };
        let request = LaunchRequest {
            task: TaskId { instance, incarnation: 1 },
            runtime,
            app: Arc::new(app),
            host_ports: Vec::new(),
            rights,
            identity: None,
            peers: None,
            devices: Vec::new(),
            volumes: None,
            has_data: false,
            shared_volumes: Vec::new(),
            image: None,
            instance: None,
        };
        let rules = self.fetch_rules(&request);
        let (runtime, launch, _) = self.launch_spec(request)?;
        let artifact_bytes_max = self.artifact_bytes_max(&launch.app);
        let (disk, collector) = (self.disk.clone(), self.collector.clone());
        Ok(PrePullLaunch {
            runtime,
            launch,
            disk,
            rules,
            trees: self.trees.clone(),
            artifact_bytes_max,
            collector,
        })
    }
}

impl PrePullLaunch {
    /// Answers the call for whose definition this launch was made.
    pub(super) async fn describe(&self, call: &ImageCall) -> Result<TransferBody, RuntimeError> {
        match call.app.image().filter(|_| call.fetches) {
            Some(_) if call.app.pushed_image().is_none() => {
                self.runtime.pull_for_lookup(&self.launch).await?
            }
            Some(_) => self.pull().await?,
            None => {}
        }
        let found = super::machine_checks::ask_docker(self.runtime.find_images(call)).await;
        Ok(TransferBody::json(&found.map_err(RuntimeError::Unavailable)?))
    }

    async fn pull(&self) -> Result<(), RuntimeError> {
        let dir = self.runtime.storage_dirs().first().map(AsRef::as_ref);
        with_room(self.collector.as_ref(), dir, || self.run()).await
    }

    async fn run(&self) -> Result<(), RuntimeError> {
        let Self { runtime, launch, disk, rules, trees, artifact_bytes_max, .. } = self;
        let progress: ProgressFn = Arc::new(|_: &str| {});
        let pulled = fetch_image(&**runtime, launch, trees, &progress).await;
        if launch.app.fetch.is_empty()
            || launch.app.pushed_image().is_some()
            || !matches!(pulled, Err(RuntimeError::Pull { .. } | RuntimeError::Failed(_)))
        {
            return pulled;
        }
        // A login for the registry may be among the artifacts. They are not fetched for images that need none.
        super::launching::fetch_artifacts(&**runtime, launch, disk, rules, *artifact_bytes_max).await?;
        runtime.fetch(launch, &progress).await
    }
}

impl Drop for PrePullLaunch {
    /// Removes the artifacts, also of a pull that was cancelled.
    fn drop(&mut self) {
        if !self.launch.app.fetch.is_empty()
            && let Err(error) = self.disk.sandboxes().remove(&task_key(&self.launch.task))
        {
            tracing::debug!(%error, "removing the artifacts of a pre-pull failed");
        }
    }
}
