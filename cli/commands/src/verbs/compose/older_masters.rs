//! Does for older masters what they don't. Those of 0.6 neither return projects nor start stopped services with a release. Those of
//! 0.5, also during an upgrade that is still held, get the parts of a release one by one.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use api::{AppInfo, AppList, OneApp, ProjectInfo, ServiceInfo};
use api::{ReleaseDocument, ReleaseEffects, ReleasedSecret, SecretOutcome};
use base::time::Timestamp;
use base64::prelude::{BASE64_STANDARD, Engine};
use client::app_path;
use client::{MasterClient, Method};
use compose::translate::Translation;
use compose::translate::{PROJECT_LABEL, SERVICE_LABEL};
use serde_json::Value;
use spec::wire::TaskControl;

use super::control;
use super::deployed::id_of;
use super::deployed::{self, DeployedProject};
use super::services::{self, ServiceOutline};
use crate::lookups::apps::below;
use crate::lookups::ids::url_segment;
use crate::output::listing::{parse, take_field};

/// See `SECRETS_LABEL` of the state, which newer masters set themselves.
const CHANGED_LABEL: &str = "gantry.secrets.changedAt";

/// Returns the project in a group, by the labels of its apps.
pub async fn project(master: &MasterClient, group: &str) -> anyhow::Result<ProjectInfo> {
    let listed = master.get_optional(&format!("{}?embed=apps.counts&embed=apps.tasks", below(group))).await?;
    let apps: Vec<AppInfo> = parse(&take_field(listed.unwrap_or_default(), "*"))?;
    Ok(project_of(group, apps))
}

pub async fn projects(master: &MasterClient) -> anyhow::Result<Vec<ProjectInfo>> {
    let path = format!("/v2/apps?label={PROJECT_LABEL}&embed=apps.tasks&embed=apps.counts");
    let mut by_group = BTreeMap::<String, Vec<AppInfo>>::new();
    for app in master.get::<AppList>(&path).await?.apps {
        by_group.entry(group_of(&app).to_owned()).or_default().push(app);
    }
    Ok(by_group.into_iter().map(|(group, apps)| project_of(&group, apps)).collect())
}

fn group_of(app: &AppInfo) -> &str {
    id_of(&app.definition).rsplit_once('/').unwrap_or_default().0
}

fn project_of(group: &str, apps: Vec<AppInfo>) -> ProjectInfo {
    let mut info = ProjectInfo { group: group.to_owned(), ..ProjectInfo::default() };
    for app in apps {
        let label = |name: &str| app.definition["labels"][name].as_str().map(str::to_owned);
        match label(PROJECT_LABEL) {
            Some(project) if group_of(&app) == group => {
                let name = label(SERVICE_LABEL).unwrap_or_default();
                info.services.push(ServiceInfo {
                    name,
                    project,
                    one_off: app.definition["startOnAttach"] == true,
                    app,
                });
            }
            _ => info.other_apps.push(id_of(&app.definition).to_owned()),
        }
    }
    info
}

/// Starts those of the `selected` services that were stopped before a release, and that it has left as they are.
pub async fn start_stopped(
    master: &MasterClient,
    before: &DeployedProject,
    selected: &[String],
    timeout: Duration,
) -> anyhow::Result<()> {
    let mut stopped = Vec::new();
    for service in services::all_of(before)?.into_iter().filter(|it| selected.contains(&it.definition.id)) {
        if !services::has_stopped(&service) {
            continue;
        }
        let OneApp::<ServiceOutline> { app } = master.get(&app_path(&service.definition.id)).await?;
        if app.definition.version == service.definition.version {
            stopped.push(service);
        }
    }
    control::apply_within(master, stopped, &TaskControl::Start, false, timeout).await
}

/// Takes out what masters of 0.5 do not know.
pub fn adapt(translation: &mut Translation) -> anyhow::Result<()> {
    for (service, app) in &mut translation.apps {
        ensure!(
            app.schedule.is_none() && !app.members && app.primary_check.is_none(),
            "services.{service}: x-schedule, x-members and x-primary-check need masters of 0.6 or later. Nothing was changed"
        );
        app.keep_exited = false;
        if std::mem::take(&mut app.shares_machine) {
            super::local::warn(
                "services that need each other's machine may run apart until the masters are upgraded to 0.6",
            );
        }
    }
    Ok(())
}

/// Stores the secrets, unless this is a dry run, and labels the apps that use them.
pub async fn send_secrets(
    master: &MasterClient,
    deployed: &DeployedProject,
    release: &ReleaseDocument,
    translation: &mut Translation,
    is_dry: bool,
) -> anyhow::Result<ReleaseEffects> {
    let mut effects = ReleaseEffects::default();
    for ReleasedSecret { name, value, age_millis, force } in release.secrets.iter().flatten() {
        let age = age_millis.map(|age| format!("&ageMillis={age}")).unwrap_or_default();
        let seen = last_seen(&deployed.services, name).unwrap_or_default();
        let path = format!("/v1/secrets/{}?dryRun={is_dry}&seen={seen}{age}", url_segment(name));
        let method = if *force && !is_dry { Method::PUT } else { Method::POST };
        let outcome: Option<SecretOutcome> =
            master.call_with_bytes(method, &path, BASE64_STANDARD.decode(value)?).await?;
        match outcome.unwrap_or_default() {
            SecretOutcome { created: true, .. } => effects.created_secrets.push(name.clone()),
            SecretOutcome { outdated: true, .. } if !force => effects.outdated_secrets.push(name.clone()),
            SecretOutcome { changed: false, outdated: false, .. } => {}
            _ => effects.changed_secrets.push(name.clone()),
        }
    }
    let stored = deployed::secrets(master).await?.secrets;
    for app in translation.apps.values_mut() {
        app.remove_secrets(|name| is_dry && stored.iter().all(|secret| secret.name != name));
        let used =
            stored.iter().filter(|secret| app.secrets.values().any(|mounted| mounted.source == secret.name));
        app.labels.extend(
            used.map(|secret| secret.changed_at).max().map(|at| (CHANGED_LABEL.to_owned(), at.to_string())),
        );
    }
    Ok(effects)
}

/// Returns up to which time the deployed `apps` know the changes of a secret.
fn last_seen(apps: &[Value], name: &str) -> Option<Timestamp> {
    let uses = |app: &&Value| {
        app["secrets"].as_object().into_iter().flatten().any(|(_, secret)| secret["source"] == name)
    };
    apps.iter().filter(uses).filter_map(|app| app["labels"][CHANGED_LABEL].as_str()?.parse().ok()).max()
}
