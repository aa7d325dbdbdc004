//! The release that `up` sends: its plan, its commit and expiry, and what is said about it.

use std::time::Duration;

use anyhow::ensure;
use api::{DeploymentResult, ReleaseDocument, ReleaseList, ReleasePlan};
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::Translation;
use serde_json::{Value, json};

use super::deployed::DeployedProject;
use super::repository::Repository;
use super::services::{self, ServiceOutline};
use super::up::QUERY;
use super::{local, notes};
use crate::args::{Expires, UpArgs};
use crate::changing::releases;
use crate::changing::wait::{AcceptedChange, ServiceLines};
use crate::host::git;
use crate::output::question::confirm;
use crate::output::terminal;

/// Least time that a preview gets for its uploads.
const PREPARATION_SECONDS: u32 = 3600;

/// A project for which the cluster has all files and data, and whose release has yet to be sent.
pub(crate) struct PreparedRelease {
    pub deployed: DeployedProject,
    pub translation: Translation,
    /// Without the apps.
    pub parts: ReleaseDocument,
    /// The parameters, from a leading `&` on.
    pub query: String,
    /// The ids of the apps that have to run, including those that `--no-recreate` leaves out.
    pub selected: Vec<String>,
}

impl PreparedRelease {
    fn document(&self) -> Value {
        let apps = self.translation.apps.values().map(|app| json!(app)).collect();
        json!(ReleaseDocument { apps, ..self.parts.clone() })
    }

    /// Returns what it would change, as a [`ReleasePlan`].
    pub async fn plan(&self, master: &MasterClient) -> anyhow::Result<Value> {
        let path = format!("/v1/release?{QUERY}&dryRun=true{}", self.query);
        Ok(master.call(Method::PUT, &path, Some(&self.document())).await?)
    }

    fn removed(&self) -> impl Iterator<Item = &ServiceOutline> {
        self.deployed.definitions().filter(|app| self.parts.remove.contains(&app.id))
    }

    pub async fn send(&self, master: &MasterClient) -> anyhow::Result<DeploymentResult> {
        let mut query = self.query.clone();
        if !query.is_empty() {
            query += &notes::parameter();
        }
        Ok(master.call(Method::PUT, &format!("/v1/release?{QUERY}{query}"), Some(&self.document())).await?)
    }

    /// Returns what to wait for, once the masters have accepted it.
    pub fn change(&self, answer: &DeploymentResult, visitors: Duration) -> AcceptedChange {
        let group = &self.deployed.group;
        let apps = self
            .translation
            .apps
            .values()
            .map(|app| app.id.clone())
            .chain(self.started().map(|app| app.id.clone()));
        let removed = self.removed().map(|app| app.id.clone()).collect();
        AcceptedChange::of_many(answer, group.clone(), apps.collect(), removed).of_project(group, visitors)
    }

    /// Returns the services that `--no-recreate` leaves out, and that it starts because they are stopped.
    fn started(&self) -> impl Iterator<Item = &ServiceOutline> {
        let stopped = self.deployed.services.iter().filter(|service| services::has_stopped(service));
        let is_left_out = |app: &&ServiceOutline| {
            self.selected.contains(&app.id) && !self.translation.apps.contains_key(app.name())
        };
        stopped.map(|service| &service.definition).filter(is_left_out)
    }

    /// Returns the lines of the services that it changes, starts or removes.
    pub fn lines(&self) -> ServiceLines {
        let others = self.started().chain(self.removed()).map(|app| (&*app.id, app.name()));
        ServiceLines::new(self.translation.apps.iter().map(|(name, app)| (&*app.id, &**name)).chain(others))
    }
}

/// Returns the parameters for the deployment, from a leading `&` on.
pub fn query(project: &Project, args: &UpArgs, last: &ReleaseList, unbuilt: &[(String, String)]) -> String {
    if args.is_for_run {
        return String::new();
    }
    let commit = git::head(&project.directory);
    if let Some((head, _)) = &commit {
        note_old_builds(project, head, last, unbuilt);
    }
    let expires = args.expiry.expires.map(|expires| format!("&expires={expires}")).unwrap_or_default();
    releases::query_of_commit(&args.release, commit)
        + &expires
        + &Repository::around(&project.directory).parameter(last)
}

/// Says once for each commit which images were not built again although their sources have changed, and has the release remember
/// the commit that they are from.
fn note_old_builds(project: &Project, head: &str, last: &ReleaseList, unbuilt: &[(String, String)]) {
    let released = || last.releases.iter().find_map(|release| release.origin.commit.as_deref());
    let built = notes::built_commit(&last.notices).or_else(released).unwrap_or(head);
    let old =
        unbuilt.iter().filter(|(_, context)| git::has_changed_since(&project.directory.join(context), built));
    let old = Vec::from_iter(old.map(|(image, _)| image.as_str()));

    notes::record_built_commit(if old.is_empty() { head } else { built });
    if !old.is_empty() {
        let is = if old.len() == 1 { "is still the build" } else { "are still the builds" };
        notes::warn(&format!(
            "{} {is} of {built:.10}: `up --build` deploys the commits up to {head:.10}",
            old.join(", ")
        ));
    }
}

/// Says whose changes a release replaces that were made without the project's files, as by `scale` or `curl`.
pub(super) fn report_replaced(known: &ReleaseList, plan: &ReleasePlan) {
    let is_changed =
        |id: &&String| plan.plan.apps.iter().any(|app| app.app == **id && !app.changes.is_empty());
    for release in known.releases.iter().take_while(|release| release.implicit) {
        let apps = Vec::from_iter(release.changed.iter().filter(is_changed).map(String::as_str));
        if !apps.is_empty() {
            let origin = releases::origin(&release.origin);
            local::warn(&format!(
                "this replaces {origin}, which has changed {} without these files",
                apps.join(", ")
            ));
        }
    }
}

/// Warns, and asks at a terminal, before a checkout replaces newer work or repeats a release that the masters have rolled back.
pub(crate) async fn check_checkout(
    project: &Project,
    args: &UpArgs,
    known: &ReleaseList,
) -> anyhow::Result<()> {
    let mut releases = known.releases.iter().filter(|release| !release.implicit);
    let (Some((commit, is_dirty)), Some(last)) = (git::head(&project.directory), releases.next()) else {
        return Ok(());
    };
    let failed = releases.next().filter(|before| before.rolled_back && last.origin.by == "auto-revert");

    let warning = if let Some(failed) = failed
        && failed.origin.commit.as_ref() == Some(&commit)
        && !is_dirty
    {
        format!(
            "release {} had this commit too, and was rolled back by {}",
            failed.origin.number,
            releases::origin(&last.origin)
        )
    } else if last.origin.commit.as_ref().is_some_and(|deployed| git::is_behind(&project.directory, deployed))
    {
        format!(
            "this checkout lacks what is deployed, {}. Did you forget `git pull`?",
            releases::origin(&last.origin)
        )
    } else {
        return Ok(());
    };

    local::warn(&warning);
    ensure!(args.yes || args.plan || confirm("Deploy it anyway? [y/N]").await?, "nothing was changed");
    Ok(())
}

/// Asks at a terminal before a service loses members, or one that has data restarts for anything but a new image or new files.
pub(crate) async fn confirm_restarts(master: &MasterClient, plan: &ReleasePlan) -> anyhow::Result<()> {
    for warning in &plan.effects.fewer_members {
        ensure!(confirm(&format!("{warning}. Go on? [y/N]")).await?, "nothing was changed");
    }
    for app in &plan.effects.removed_members {
        let question = format!("Remove {app}, and set the data of its members aside? [y/N]");
        ensure!(confirm(&question).await?, "nothing was changed");
    }

    for app in plan.plan.apps.iter().filter(|app| plan.effects.restarted_with_data.contains(&app.app)) {
        let is_expected = |field: &str| {
            [
                "container.docker.image",
                "pushedImages",
                "pinnedImages",
                "files",
                "labels.gantry.recreatedAt",
                "labels.gantry.folders",
            ]
            .iter()
            .any(|expected| field.starts_with(expected))
        };
        let fields = Vec::from_iter(
            app.changes.iter().map(|change| &*change.field).filter(|field| !is_expected(field)),
        );
        let question = format!(
            "Restart {} at {}, which has data, to change {}? [y/N]",
            app.app,
            master.base_url(),
            fields.join(", ").replace("labels.gantry.secrets.changedAt", "its secrets")
        );
        ensure!(fields.is_empty() || confirm(&question).await?, "nothing was changed");
    }
    Ok(())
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
