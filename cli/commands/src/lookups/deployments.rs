//! Reads the running deployments and the queue.

use api::{AppOutline, DeploymentInfo, QueueItem, QueueList, WaitInfo, WaitKind};
use client::{ClientError, MasterClient};

/// An app whose tasks wait to be started.
pub(crate) type QueuedApp = QueueItem<AppOutline>;

/// Returns the deployments that run or wait.
pub async fn running_deployments(master: &MasterClient) -> Result<Vec<DeploymentInfo>, ClientError> {
    master.get("/v2/deployments").await
}

/// Returns the apps that a deployment has created, and that its revert removes.
pub fn created_apps(deployment: &DeploymentInfo) -> Vec<String> {
    let actions = deployment.steps.iter().flat_map(|step| &step.actions);
    actions.filter(|action| action.action == "StartApplication").map(|action| action.app.clone()).collect()
}

/// Returns the failure for which a deployment has stopped until a person decides, as the deployment lists it among its waits.
pub(crate) fn stopping_failure(deployment: &DeploymentInfo) -> Option<&WaitInfo> {
    deployment.waits.iter().flatten().find(|wait| wait.cause() == WaitKind::Failure && wait.needs_person)
}

/// Path of the launch queue, including the agents that could not take a task and what they lacked.
pub(crate) const QUEUE_PATH: &str = "/v2/queue?embed=lastUnusedOffers&embed=lastUnusedOffers.detail";

/// Returns the items of the launch queue: apps whose tasks wait to be started.
pub(crate) async fn queue_items(master: &MasterClient) -> anyhow::Result<Vec<QueuedApp>> {
    Ok(master.get::<QueueList<AppOutline>>(QUEUE_PATH).await?.queue)
}
