//! Finds everything for which the masters would reject a project, before anything changes.

use std::collections::BTreeSet;

use anyhow::anyhow;
use api::NetworkStatus;
use client::{ClientError, ErrorResponse, MasterClient, Method, StatusCode};
use compose::Project;
use compose::translate::Translation;
use compose::translate::definition::AppDefinition;
use serde_json::{Value, json};
use spec::app::NetworkMode;

use super::deployed;
use super::grants::Needs;
use super::local;
use super::up::{QUERY, place};
use crate::args::UpArgs;

/// Fails with everything for which the masters would reject the project once the orphans are removed, unless an administrator
/// grants it now.
pub async fn check(
    master: &MasterClient,
    project: &Project,
    translation: &Translation,
    orphans: &[String],
    args: &UpArgs,
) -> anyhow::Result<()> {
    let stored: BTreeSet<String> =
        deployed::secrets(master).await?.secrets.into_iter().map(|it| it.name).collect();
    let (mut apps, group) = (translation.apps.clone(), compose::translate::group_id(&project.name));
    let mut errors = Vec::new();
    // Without the right to ask, the deployment itself says what it waits for.
    let is_off = master.get("/v1/network").await.is_ok_and(|it: NetworkStatus| !it.enabled && !it.on_demand);
    if is_off
        && apps.values().flat_map(|app| &app.networks).any(|network| network.mode == NetworkMode::Container)
    {
        errors
            .push("its services need the cluster network: `clusterctl network enable` sets it up".to_owned());
    }
    let mut needs = Some(Needs { network: !errors.is_empty(), grants: Vec::new() });
    for (service, app) in &mut apps {
        for name in
            app.secret_names().filter(|it| !stored.contains(*it) && !translation.secrets.contains_key(*it))
        {
            needs = None;
            let is_foreign = name.rsplit_once('/').is_some_and(|(of, _)| !group[1..].eq(of));
            let problem = match is_foreign {
                true => format!(
                    "{name} is a secret of another group. Declare it under `secrets`, so that each project has its own, or leave it \
                     out with an override file"
                ),
                false => format!("its external secret is missing: clusterctl secrets put {name}"),
            };
            errors.push(format!("{}: {problem}", place(project, service)));
        }
        app.remove_secrets(|name| !stored.contains(name));
    }
    if let Some(refusal) = refusal_of(master, apps.values().cloned().collect(), orphans).await? {
        // The masters do not say which app breaks a policy, and judge none while another one is not valid.
        let known = errors.len();
        for (service, mut app) in apps {
            app.dependencies.clear();
            app.dependency_conditions = None;
            let Some(refusal) = refusal_of(master, vec![app], orphans).await? else { continue };
            errors
                .extend(refusal.message.lines().map(|line| format!("{}: {line}", place(project, &service))));
        }
        if errors.len() == known {
            errors.extend(refusal.message.lines().map(str::to_owned));
        }
        needs = needs
            .filter(|_| !refusal.grants.is_empty())
            .map(|needs| Needs { grants: refusal.grants, ..needs });
    }
    match needs {
        _ if errors.is_empty() => Ok(()),
        Some(needs) => needs.grant(master, &errors, args).await,
        None => Err(local::refusal(&errors, &[])),
    }
}

async fn refusal_of(
    master: &MasterClient,
    apps: Vec<AppDefinition>,
    orphans: &[String],
) -> anyhow::Result<Option<ErrorResponse>> {
    let apps = apps.iter().map(|app| json!(app));
    let planned = if !orphans.is_empty() {
        let remove = orphans.to_vec();
        let release = json!(api::ReleaseDocument { apps: apps.collect(), remove, ..Default::default() });
        master.execute(Method::PUT, &format!("/v1/release?{QUERY}&dryRun=true"), Some(&release)).await
    } else {
        let document: Value = apps.collect();
        master.execute(Method::POST, &format!("/v1/plan?{QUERY}"), Some(&document)).await
    };

    match planned {
        Ok(()) => Ok(None),
        Err(ClientError::Refused(
            refusal @ ErrorResponse {
                status: StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY, ..
            },
        )) => Ok(Some(refusal)),
        // These definitions lack their pins and labels, so only the plan of the release tells what a protected project refuses.
        Err(error) if error.has_status(StatusCode::CONFLICT) => Ok(None),
        Err(error) => Err(anyhow!(error)),
    }
}
