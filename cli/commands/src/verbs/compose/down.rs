//! `compose down` and `compose rm`: they remove services, and on request their volumes. Other apps in the group stay.
//!
//! The volumes of members belong to their app, so that stays without instances unless they are to be deleted.

use std::io::{BufRead, Read};

use anyhow::{Context, ensure};
use api::DeploymentResult;
use client::{MasterClient, Method, app_path};
use compose::Options;
use serde_json::Value;
use spec::wire::TaskControl;

use super::control;
use super::deployed::{DeployedProject, REMOVAL};
use super::services::{self, DockerState, Service, containers, state_of};
use crate::args::{DownArgs, Output, RmArgs};
use crate::changing::releases;
use crate::changing::wait::{AcceptedChange, wait_for_services};
use crate::limits::TEXT_FILE_BYTES_MAX;
use crate::lookups::backups::await_queued;
use crate::lookups::ids::url_segment;
use crate::output::question::confirm;
use crate::output::table::{print_done, print_json};
use crate::output::terminal;

pub async fn down(
    master: &MasterClient,
    output: Output,
    options: &Options,
    args: &DownArgs,
) -> anyhow::Result<()> {
    let (deployed, services) = services::read(master, options, &args.stop.services).await?;
    // As in Compose, a name without files is enough.
    let project = match compose::load(options) {
        Err(error) if args.volumes && (options.project_name.is_none() || !options.files.is_empty()) => {
            return Err(error.into());
        }
        loaded => loaded.ok(),
    };
    let is_whole = args.stop.services.is_empty();
    let removed = (!is_whole).then_some(&services);
    let is_deleted =
        |name: &str| args.volumes && compose::translate::is_deleted_by_down(project.as_ref(), name);
    if args.volumes {
        if let Some(group) = releases::known(master, &deployed.group).await.protected {
            ensure!(
                master.overrides_protection(),
                "{group} is protected, so nothing was deleted. If you mean it, add --override-protection"
            );
        }

        let (doomed, _) = sort_volumes(master, &deployed, removed, is_deleted).await?;
        let members = services.iter().filter(|it| it.definition.members).map(|it| it.definition.id.as_str());
        let ids = Vec::from_iter(doomed.iter().map(|(id, _)| id.as_str()).chain(members)).join(", ");
        let question = format!(
            "Delete {ids} from the cluster at {}, with all data and mirrors? [y/N]",
            master.base_url()
        );
        ensure!(args.yes || ids.is_empty() || confirm(&question).await?, "nothing was changed");
        await_queued(master, &deployed.group).await?;
    }
    if let timeout_seconds @ Some(_) = args.stop.timeout {
        let runs = |service: &&Service| {
            let mut tasks = containers(service).into_iter();
            service.definition.restart_in_place
                && tasks
                    .all(|task| state_of(task) != DockerState::Created && task.agent_silent_seconds.is_none())
        };
        let running = services.iter().filter(runs).cloned().collect();
        control::apply(master, running, &TaskControl::Stop { timeout_seconds }).await?;
    }
    let keeps_apps =
        deployed.has_other_apps || services.iter().any(|it| it.definition.members && !args.volumes);
    let group = (is_whole && !keeps_apps).then_some(&*deployed.group);
    print_results(output, remove(master, &services, group, args.volumes).await?)?;
    delete_volumes(master, &deployed, removed, is_deleted).await?;
    if let Some(which) = &args.rmi {
        super::images::remove(master, &deployed, &args.stop.services, which == "all").await?;
    }
    Ok(())
}

pub async fn rm(
    master: &MasterClient,
    output: Output,
    options: &Options,
    args: &RmArgs,
) -> anyhow::Result<()> {
    let (deployed, mut services) = services::read(master, options, &args.services).await?;
    services.retain(|service| args.stop || has_exited(service));
    if !args.force && !services.is_empty() {
        let ids = Vec::from_iter(services.iter().map(|service| &*service.definition.id));
        terminal::print_error(&format!("Remove {}? [y/N]", ids.join(", ")));
        let input = std::io::stdin().lock().take(TEXT_FILE_BYTES_MAX as u64);
        let answer = input.lines().next().transpose()?.unwrap_or_default();
        if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
            return print_done(output, "nothing was removed; --force does not ask");
        }
    }
    print_results(output, remove(master, &services, None, false).await?)?;
    delete_volumes(master, &deployed, Some(&services), |name| args.volumes && name.starts_with("anonymous."))
        .await
}

fn has_exited(service: &Service) -> bool {
    let tasks = containers(service);
    service.scheduled_runs.is_none()
        && tasks.iter().all(|task| state_of(task) == DockerState::Exited)
        && (service.finished.is_some() || !tasks.is_empty())
}

fn print_results(output: Output, results: Vec<Value>) -> anyhow::Result<()> {
    match (&results[..], output) {
        ([], _) => print_done(output, "the project has no services to remove"),
        (_, Output::Table) => Ok(()),
        ([result], Output::Json) => print_json(result),
        (_, Output::Json) => print_json(&results.into()),
    }
}

/// Removes services, at once if they are all that is in a `group`. Returns the results of the deployments.
pub async fn remove(
    master: &MasterClient,
    services: &[Service],
    group: Option<&str>,
    wipes_members: bool,
) -> anyhow::Result<Vec<Value>> {
    let (kept, services): (Vec<_>, Vec<_>) =
        services.iter().cloned().partition(|it| it.definition.members && !wipes_members);
    let mut changes = Vec::new();
    // They come first, since a protected project refuses this.
    if !kept.is_empty() {
        let ids = Vec::from_iter(kept.iter().map(|service| service.definition.id.clone()));
        let suspended = Value::from_iter(ids.iter().map(|id| serde_json::json!({"id": id, "instances": 0})));
        let answer: DeploymentResult =
            master.call(Method::PUT, "/v2/apps?force=true", Some(&suspended)).await?;
        terminal::print_error(&format!(
            "these services are stopped, and keep the data of their members: {}",
            ids.join(", ")
        ));
        changes.push((&[][..], AcceptedChange::of_many(&answer, ids.join(", "), ids, Vec::new())));
    }
    for part in services.chunks(if group.is_some() { usize::MAX } else { 1 }) {
        let ids: Vec<String> = part.iter().map(|service| service.definition.id.clone()).collect();
        let path = group.map_or_else(|| app_path(&ids[0]), |group| format!("/v2/groups{group}"));
        let wipe = if part.iter().any(|service| service.definition.members) { "&wipe=true" } else { "" };
        let answer: DeploymentResult =
            master.call(Method::DELETE, &format!("{path}?force=true{wipe}"), None).await?;
        changes.push((part, AcceptedChange::of_many(&answer, ids.join(", "), Vec::new(), ids)));
    }
    let mut results = Vec::new();
    for (part, change) in changes {
        let report = wait_for_services(master, change, super::services::lines_of(part), &REMOVAL, 0).await?;
        ensure!(report.has_succeeded(), "the removal is not complete");
        results.push(report.json());
    }
    Ok(results)
}

/// Looks at the volumes of the project, or at those that only the `removed` services have mounted. Returns the ids and keys of those
/// to delete, and the ids of the others.
async fn sort_volumes(
    master: &MasterClient,
    deployed: &DeployedProject,
    removed: Option<&Vec<Service>>,
    is_deleted: impl Fn(&str) -> bool,
) -> anyhow::Result<(Vec<(String, String)>, Vec<String>)> {
    let all = deployed.with_one_offs();
    let (mut doomed, mut kept) = (Vec::new(), Vec::new());
    for (name, key) in deployed.volumes(master).await? {
        let mounts =
            |service: &&Service| service.definition.shared_volumes.iter().any(|mount| mount.name == name);
        let users = all.iter().filter(mounts).count();
        if removed.is_some_and(|removed| removed.iter().filter(mounts).count() < users.max(1)) {
            continue;
        }
        let id = format!("{}/{name}", deployed.group);
        // Compose finds anonymous volumes only through their containers.
        if !is_deleted(&name) || users == 0 && name.starts_with("anonymous.") {
            kept.push(id);
        } else {
            doomed.push((id, key));
        }
    }
    Ok((doomed, kept))
}

async fn delete_volumes(
    master: &MasterClient,
    deployed: &DeployedProject,
    removed: Option<&Vec<Service>>,
    is_deleted: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let (doomed, kept) = sort_volumes(master, deployed, removed, is_deleted).await?;
    for (id, key) in doomed {
        let deleted =
            master.execute(Method::DELETE, &format!("/v1/volumes/{}", url_segment(&key)), None).await;
        deleted.with_context(|| format!("the volume {id} is not deleted"))?;
        terminal::print_error(&format!("the volume {id} is deleted"));
    }
    if !kept.is_empty() {
        terminal::print_error(&format!("these volumes are kept: {}", kept.join(", ")));
    }
    Ok(())
}
