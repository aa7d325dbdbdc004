//! Reads apps and groups, explains those that are missing, and guards their data.

use anyhow::ensure;
use api::{AppList, AppOutline, ListedApp};
use client::{ClientError, MasterClient, StatusCode, app_path};
use serde::de::DeserializeOwned;
use serde_json::Value;
use spec::validation::violation::similar_path;

use super::ids::is_short;
use crate::connection::has_status;

/// Number of apps that are compared with an id that none has.
const APPS_COMPARED_MAX: usize = 1000;

/// Returns whether a deployment changes an app.
pub fn is_deploying(app: &ListedApp) -> bool {
    app.deployments.as_ref().is_some_and(|list| !list.is_empty())
}

/// Refuses the id of the root group: its path is also the path of the list of apps.
pub(crate) fn require_app(id: &str) -> anyhow::Result<()> {
    ensure!(!id.trim_matches('/').is_empty(), "name an app, such as /shop/web: / is the group of all apps");
    Ok(())
}

/// Returns the ids of those apps that have persistent volumes.
pub fn with_data(apps: &[ListedApp]) -> Vec<String> {
    let apps = apps.iter().map(|app| &app.definition);
    apps.filter(|app| has_persistent(&app.container["volumes"])).map(|app| app.id.clone()).collect()
}

/// Whether one of these volumes is persistent.
pub(crate) fn has_persistent(volumes: &Value) -> bool {
    volumes.as_array().into_iter().flatten().any(|volume| volume["persistent"].is_object())
}

/// Returns the end of a query that has the data of removed apps and jobs deleted, and not set aside.
pub(crate) fn wipe_parameter(wipe: bool) -> &'static str {
    if wipe { "&wipe=true" } else { "" }
}

/// Refuses to remove apps or jobs with persistent volumes unless `wipe` is set: their data is deleted with them.
pub(crate) fn require_wipe(with_data: &[String], wipe: bool) -> anyhow::Result<()> {
    let app = match with_data {
        // The id of a job has no slash.
        [app] if app.starts_with('/') => app.as_str(),
        _ => "APP",
    };
    ensure!(
        wipe || with_data.is_empty(),
        "the data in the persistent volumes of {} would be deleted, so nothing is changed. To delete it: add --wipe. To \
         stop the tasks of an app and keep its data: clusterctl scale {app} 0",
        with_data.join(", ")
    );
    Ok(())
}

/// Returns the path of the list of all apps in a group.
pub fn below(group: &str) -> String {
    format!("{}/*", app_path(group))
}

/// Asks for an app, or for what belongs to it. If there is no such app, the error says what else has the id.
pub(crate) async fn get_of_app<T: DeserializeOwned>(
    master: &MasterClient,
    id: &str,
    path: &str,
) -> anyhow::Result<T> {
    require_app(id)?;
    let error = match master.get(path).await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => error,
        answer => return Ok(answer?),
    };
    ensure!(
        !exists(master, &format!("/v1/jobs/{id}")).await,
        "{id} is a job: `clusterctl runs {id}` lists its runs, and `clusterctl logs {id}` prints the output of the \
         last one"
    );
    if exists(master, &below(id)).await {
        return Err(IsGroup(id.to_owned()).into());
    }
    Err(with_similar_app(master, id, error).await)
}

/// Adds to the error for an app that does not exist which one was probably meant.
pub(crate) async fn with_similar_app(
    master: &MasterClient,
    id: &str,
    mut error: ClientError,
) -> anyhow::Error {
    // It may be the id of a task, for which the caller looks.
    if is_short(id) {
        return error.into();
    }
    let listed: AppList<AppOutline> =
        master.get(&format!("/v2/apps?limit={APPS_COMPARED_MAX}")).await.unwrap_or_default();
    let id = format!("/{}", id.trim_matches('/'));
    let meant = similar_path(&id, listed.apps.iter().map(|app| app.definition.id.as_str()));
    if let (Some(meant), ClientError::Refused(missing)) = (meant, &mut error) {
        missing.message = format!("App '{id}' does not exist; did you mean {meant}?");
    }
    error.into()
}

/// The error for the id of a group in the place of the id of an app.
#[derive(Debug, thiserror::Error)]
#[error("{0} is a group: `clusterctl status {0}` lists the apps in it; name one of them")]
pub(crate) struct IsGroup(String);

pub async fn exists(master: &MasterClient, path: &str) -> bool {
    master.get_optional::<Value>(path).await.is_ok_and(|found| found.is_some())
}

/// Returns whether a master has answered that something does not exist.
pub fn is_missing(error: &anyhow::Error) -> bool {
    has_status(error, StatusCode::NOT_FOUND)
}

/// Returns the path of the status of an app.
pub(crate) fn status_path(app: &str) -> String {
    format!("/v1/status/{}", app.trim_matches('/'))
}

/// Returns the status of an app, as the masters give it.
pub async fn app_status<T: DeserializeOwned>(master: &MasterClient, app: &str) -> anyhow::Result<T> {
    get_of_app(master, app, &status_path(app)).await
}
