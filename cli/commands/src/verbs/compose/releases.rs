//! The release that `up` sends: its plan, its commit and expiry, and what is said about it.

use std::time::Duration;

use anyhow::ensure;
use api::{DeploymentResult, ReleaseDocument, ReleaseList, ReleasePlan};
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::Translation;
use serde_json::{Value, json};

use super::deployed::{DeployedProject, id_of, service_of};
use super::repository::Repository;
use super::services::{self, Service};
use super::up::QUERY;
use super::{down, local, older_masters};
use crate::args::{Expires, UpArgs};
use crate::changing::releases;
use crate::changing::uploads::images::name_all;
use crate::changing::wait::{AcceptedChange, ServiceLines};
use crate::host::git;
use crate::output::listing::parse;
use crate::output::question::confirm;
use crate::output::terminal;

/// Least time that a preview gets for its uploads.
const PREPARATION_SECONDS: u32 = 3600;

/// A project for which the cluster has all files and data, and whose release has yet to be sent.
pub struct PreparedRelease {
    pub deployed: DeployedProject,
    pub translation: Translation,
    /// Without the apps.
    pub parts: ReleaseDocument,
    /// The parameters, from a leading `&` on.
    pub query: String,
    /// Whether the masters take it as one change.
    pub is_whole: bool,
    /// The ids of the apps that have to run, including those that `--no-recreate` leaves out.
    pub selected: Vec<String>,
    /// Whether the masters start those that are stopped.
    pub starts_services: bool,
}

impl PreparedRelease {
    fn document(&self) -> Value {
        let apps = self.translation.apps.values().map(|app| json!(app)).collect();
        json!(ReleaseDocument { apps, ..self.parts.clone() })
    }

    /// Returns what it would change, as a [`ReleasePlan`].
    pub async fn plan(&self, master: &MasterClient) -> anyhow::Result<Value> {
        let query = &self.query;
        if self.is_whole {
            let path = format!("/v1/release?{QUERY}&dryRun=true{query}");
            return Ok(master.call(Method::PUT, &path, Some(&self.document())).await?);
        }
        let mut copy = Translation { apps: self.translation.apps.clone(), ..Translation::default() };
        let effects =
            older_masters::send_secrets(master, &self.deployed, &self.parts, &mut copy, true).await?;
        let apps = copy
            .apps
            .values()
            .map(|app| json!(app))
            .chain(self.removed().map(super::check::emptied))
            .collect();
        let plan = master.call(Method::POST, &format!("/v1/plan?{QUERY}{query}"), Some(&apps)).await?;
        Ok(json!(ReleasePlan { plan, effects, ..ReleasePlan::default() }))
    }

    fn removed(&self) -> impl Iterator<Item = &Value> {
        self.deployed.services.iter().filter(|app| self.parts.remove.iter().any(|id| id == id_of(app)))
    }

    pub async fn send(&mut self, master: &MasterClient) -> anyhow::Result<DeploymentResult> {
        let mut query = self.query.clone();
        if !query.is_empty() {
            query += &super::notes::parameter();
        }
        if self.is_whole {
            return Ok(master
                .call(Method::PUT, &format!("/v1/release?{QUERY}{query}"), Some(&self.document()))
                .await?);
        }
        name_all(master, &self.parts.images).await?;
        older_masters::send_secrets(master, &self.deployed, &self.parts, &mut self.translation, false)
            .await?;
        // They go first, since they may hold the ports and names that their successors need.
        down::remove(master, &self.removed().map(parse).collect::<Result<Vec<_>, _>>()?, None, false).await?;
        Ok(master
            .call(Method::PUT, &format!("/v2/apps?{QUERY}{query}"), Some(&self.document()["apps"]))
            .await?)
    }

    /// Returns the apps whose removal is a part of it. Older masters have removed them before.
    fn removed_with_it(&self) -> Vec<&Value> {
        if self.is_whole { self.removed().collect() } else { Vec::new() }
    }

    /// Returns what to wait for, once the masters have accepted it.
    pub fn change(&self, answer: &DeploymentResult, visitors: Duration) -> AcceptedChange {
        let group = &self.deployed.group;
        let apps = self
            .translation
            .apps
            .values()
            .map(|app| app.id.clone())
            .chain(self.started().map(|app| id_of(app).to_owned()));
        let removed = self.removed_with_it().into_iter().map(|app| id_of(app).to_owned()).collect();
        AcceptedChange::of_many(answer, group.clone(), apps.collect(), removed).of_project(group, visitors)
    }

    /// Returns the services that `--no-recreate` leaves out, and that it starts because they are stopped.
    fn started(&self) -> impl Iterator<Item = &Value> {
        self.deployed.services.iter().filter(|app| {
            let is_stopped = parse::<Service>(app).is_ok_and(|service| services::has_stopped(&service));
            is_stopped
                && self.selected.iter().any(|id| id == id_of(app))
                && !self.translation.apps.contains_key(service_of(app))
        })
    }

    /// Returns the lines of the services that it changes, starts or removes.
    pub fn lines(&self) -> ServiceLines {
        let others = self.started().chain(self.removed_with_it()).map(|app| (id_of(app), service_of(app)));
        ServiceLines::new(self.translation.apps.iter().map(|(name, app)| (&*app.id, &**name)).chain(others))
    }
}

/// Returns the parameters for the deployment, from a leading `&` on. If an image that was not built again lacks later commits, the
/// release keeps the commit of the `last` one.
pub fn query(project: &Project, args: &UpArgs, last: &ReleaseList, unbuilt: &[(String, String)]) -> String {
    if args.is_for_run {
        return String::new();
    }
    let mut commit = git::head(&project.directory);
    let deployed = last.releases.iter().find(|it| it.current).and_then(|it| it.origin.commit.as_ref());
    for (deployed, (image, context)) in deployed.into_iter().cycle().zip(unbuilt) {
        if git::has_changed_since(&project.directory.join(context), deployed) {
            local::warn(&format!(
                "{image} is still the build of {deployed:.10}: `up --build` deploys the commits since"
            ));
            commit = Some((deployed.clone(), true));
        }
    }
    let expires = args.expiry.expires.map(|expires| format!("&expires={expires}")).unwrap_or_default();
    releases::query_of_commit(&args.release, commit)
        + &expires
        + &Repository::around(&project.directory).parameter(last)
}

/// Warns, and asks at a terminal, before a checkout replaces newer work or repeats a release that the masters have rolled back.
pub async fn check_checkout(project: &Project, args: &UpArgs, known: &ReleaseList) -> anyhow::Result<()> {
    let (Some((commit, is_dirty)), Some(last)) = (git::head(&project.directory), known.releases.first())
    else {
        return Ok(());
    };
    let failed = known.releases.get(1).filter(|before| before.rolled_back && last.origin.by == "auto-revert");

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
pub async fn confirm_restarts(master: &MasterClient, plan: &ReleasePlan) -> anyhow::Result<()> {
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
