//! Makes `up` a release, and sets the expiry of a preview.

use api::{DeploymentResult, ReleaseList};
use client::{MasterClient, Method};
use compose::Project;
use serde_json::{Value, json};

use super::deployed::DeployedProject;
use crate::args::{Expires, UpArgs};
use crate::output::terminal;
use crate::verbs::changes::releases;

/// Least time that a preview gets for its uploads.
const PREPARATION_SECONDS: u32 = 3600;

/// Returns the parameters for the deployment, from a leading `&` on.
pub fn query(project: &Project, args: &UpArgs) -> String {
    if args.is_for_run {
        return String::new();
    }
    let expires = args.expiry.expires.map(|expires| format!("&expires={expires}")).unwrap_or_default();
    releases::query(&args.release, Some(&project.directory)) + &expires
}

/// Sets the expiry before anything is sent: a permanent project is refused in time, and what a failed `up` leaves is deleted too.
pub async fn begin(master: &MasterClient, group: &str, args: &UpArgs) -> anyhow::Result<()> {
    let expires = match args.expiry.expires.filter(|_| !args.plan) {
        Some(Expires::AfterSeconds(seconds)) => Expires::AfterSeconds(seconds.max(PREPARATION_SECONDS)),
        Some(Expires::Never) => Expires::Never,
        None => return Ok(()),
    };
    Ok(master.execute(Method::PUT, &format!("/v1/expiries{group}?expires={expires}"), None).await?)
}

/// Says when the project expires, and adds that, the release and the URLs to the `result` of `up`.
pub async fn report(
    master: &MasterClient,
    deployed: &DeployedProject,
    answer: &DeploymentResult,
    result: &mut Value,
) -> anyhow::Result<()> {
    let mut routes = deployed.routes(master).await?;
    routes.retain(|route| route.problem.is_none());
    let ReleaseList { releases, expiries, .. } = releases::known(master, &deployed.group).await;
    expiries.iter().for_each(|expiry| terminal::print_error(&releases::expiry_line(expiry, master.now())));
    let release = releases.iter().find(|release| release.version <= answer.version);
    result["release"] = json!(release.map(|release| release.origin.number));
    result["expiresAt"] = json!(expiries.first().and_then(|expiry| expiry.expires_at));
    result["urls"] = routes.iter().map(|route| route.url.as_str()).collect();
    result["routes"] = routes.iter().map(|route| json!({"app": route.app, "url": route.url})).collect();
    Ok(())
}
