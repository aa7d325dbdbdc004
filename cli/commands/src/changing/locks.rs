//! Lets a change take the place of the deployments that lock its apps, if the masters say that nothing is lost with them. Marathon's
//! clients have to send `force=true` then. Here a person has to say `--force` only where a deployment does well so far, or concerns
//! other apps too.

use api::{AppStatus, BlockingDeployment, DeploymentInfo, DeploymentResult};
use client::{ClientError, MasterClient, Method, deployment_ids};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::lookups::apps::status_path;
use crate::lookups::deployments::{created_apps, running_deployments, stopping_failure};
use crate::output::listing::parse;
use crate::output::terminal;

/// Number of apps of a deployment that are named.
const APPS_NAMED_MAX: usize = 5;

/// Sends a change of apps or groups, and again with `force=true` if only deployments are in its way that it may replace.
/// `path` contains `force=false`, which is replaced then.
pub async fn change<T: DeserializeOwned + Default>(
    master: &MasterClient,
    method: Method,
    path: &mut String,
    body: Option<&Value>,
) -> anyhow::Result<T> {
    let answer = change_or_replace(master, method, path, body).await?;
    if path.contains("force=true") && !is_plan(path) {
        name_followers(master, &parse::<DeploymentResult>(&answer)?.deployment_id).await;
    }
    Ok(parse(&answer)?)
}

/// Says which deployments go on after this one, and so keep the locks of their apps. The change does not name these apps.
async fn name_followers(master: &MasterClient, deployment: &String) {
    // The change is accepted, whether or not the masters answer now.
    let listed = running_deployments(master).await.unwrap_or_default();
    for follower in listed {
        if follower.after.contains(deployment) {
            let (id, apps) = (follower.id, named(&follower.affected_apps));
            terminal::print_error(&format!(
                "deployment {id} continues with {apps} after this change, and keeps the lock until it finishes"
            ));
        }
    }
}

async fn change_or_replace(
    master: &MasterClient,
    method: Method,
    path: &mut String,
    body: Option<&Value>,
) -> Result<Value, ClientError> {
    let mut refused = match master.call(method.clone(), path, body).await {
        Err(ClientError::Refused(refused)) => refused,
        answer => return answer,
    };
    if refused.locks.is_empty() || refused.locks.iter().any(|lock| lock.replaceable != Some(true)) {
        if let Some(message) = explain_lock(master, &refused.locks).await {
            refused.message = message;
        }
        return Err(ClientError::Refused(refused));
    }
    *path = path.replace("force=false", "force=true");
    let answer = master.call(method, path, body).await?;
    let takes = if is_plan(path) { "would take" } else { "takes" };
    let replaced = deployment_ids(&refused.locks);
    terminal::print_error(&format!("this change {takes} the place of deployment {replaced}"));
    Ok(answer)
}

/// Says why a change does not take the place of a deployment that changes other apps too, or that a failure has stopped, and
/// what a person can do; `None` if there is no such deployment.
async fn explain_lock(master: &MasterClient, locks: &[BlockingDeployment]) -> Option<String> {
    let kept = || locks.iter().filter(|lock| lock.replaceable != Some(true));
    let others = |lock: &BlockingDeployment| lock.other_apps.clone().unwrap_or_default();
    let lock = kept().find(|lock| !others(lock).is_empty()).or_else(|| kept().next())?;
    let listed = running_deployments(master).await.ok()?;
    let deployment = listed.iter().find(|deployment| deployment.id == lock.id)?;
    if !others(lock).is_empty() {
        return Some(lock_with_others(deployment, &others(lock)));
    }
    let app = &stopping_failure(deployment)?.app;
    let status: AppStatus = master.get(&status_path(app)).await.unwrap_or_default();
    Some(lock_of_stopped(&lock.id, app, status.rollback.is_some()))
}

/// Whether a request only asks what a change would do.
fn is_plan(path: &str) -> bool {
    path.contains("dryRun=true") || path.starts_with("/v1/plan")
}

/// Names some of these apps, and says how many others there are.
fn named(apps: &[String]) -> String {
    let names = apps.iter().take(APPS_NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match apps.len().saturating_sub(APPS_NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

/// Says that a deployment locks the app and also changes `others`, and how all of them roll back.
fn lock_with_others(deployment: &DeploymentInfo, others: &[String]) -> String {
    let (id, names) = (&deployment.id, named(others));
    let removes = if created_apps(deployment).is_empty() { "" } else { ", and removes those that are new" };
    let way_out = match deployment.reverts.is_some() {
        true => {
            "it is rolling back an earlier change of all of them, so wait until it is complete".to_owned()
        }
        false => format!("`clusterctl deployments cancel {id}` rolls all of them back{removes}"),
    };
    format!(
        "the app is locked by deployment {id}, which also changes {names}: {way_out}. --force makes this change first, and the \
         deployment continues with the others after it, or stays stopped if one of them has failed"
    )
}

/// Says that a stopped deployment locks the app, and what a person can do. `can_go_back`: an earlier version has worked.
fn lock_of_stopped(id: &str, app: &str, can_go_back: bool) -> String {
    let way_back = match can_go_back {
        true => format!("`clusterctl rollback {app}` rolls back to the last version that worked, "),
        false => String::new(),
    };
    format!(
        "the app is locked by deployment {id}, which a failure has stopped: {way_back}`clusterctl deployments retry {id}` \
         tries the release again; --force gives up the failed release, and may change the version that runs"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_change_of_one_app_is_told_how_all_apps_of_the_deployment_go_back() {
        let refusal = |action: &str| {
            let steps = json!([{"actions": [{"action": action, "app": "/r/web"}]}]);
            lock_with_others(&typed!({"id": "d1", "steps": steps}), &["/r/web".to_owned()])
        };
        let changed = refusal("RestartApplication");
        let expected = "d1, which also changes /r/web: `clusterctl deployments cancel d1` rolls all of them back. --force";
        assert!(changed.contains(expected), "{changed}");
        let created = refusal("StartApplication");
        assert!(created.contains("back, and removes those that are new. --force"), "{created}");
    }
}
