//! Keeps services with `x-members` from starting empty while they have data somewhere else.

use std::collections::BTreeSet;

use api::VolumeCopyList;
use client::MasterClient;
use compose::translate::Translation;

use super::super::deployed::DeployedProject;
use super::super::local;
use crate::args::DataArgs;

/// Fails if a service would become members, or cease to be, or if new members would miss data that exists.
pub(crate) async fn check_members(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &Translation,
    args: &DataArgs,
) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for (service, app) in &translation.apps {
        let own = app.member_volumes().map(String::as_str).collect::<BTreeSet<_>>();
        let problem = match deployed.definition(&app.id) {
            Some(before) if before.members => {
                let volumes = before.mounts().iter().filter(|mount| mount.is_persistent());
                let kept = volumes.map(|mount| mount.container_path.as_str());
                (kept.collect::<BTreeSet<_>>() != own).then(|| {
                    "its members have data, but this file lacks x-members or names other volumes. Is it out of date? To change those, \
                     add a service of another name, and load a dump there".to_owned()
                })
            }
            Some(_) if app.members => Some(format!(
                "it runs without x-members, and members start empty. To move in: dump the data, run `clusterctl compose down \
                 {service}`, which keeps its volumes, run `up`, and load the dump"
            )),
            None if app.members && !args.start_empty => {
                missed_data(master, translation, &app.id, &own).await?
            }
            _ => None,
        };
        errors.extend(problem.map(|problem| format!("services.{service}: {problem}")));
    }
    if errors.is_empty() { Ok(()) } else { Err(local::refusal(&errors, &[])) }
}

async fn missed_data(
    master: &MasterClient,
    translation: &Translation,
    app: &str,
    volumes: &BTreeSet<&str>,
) -> anyhow::Result<Option<String>> {
    let VolumeCopyList { copies } = master.get("/v1/volume-copies").await?;
    let mut copies = copies.iter().filter(|copy| copy.owner == app && copy.expires_at.is_none());
    // The copy of a member's whole directory names no paths.
    let is_of_members = |copy: &&api::VolumeCopyInfo| {
        copy.paths.is_empty() || copy.paths.iter().any(|path| volumes.contains(path.as_str()))
    };
    if let Some(copy) = copies.find(is_of_members) {
        return Ok(Some(format!(
            "earlier members have left data, such as {0}. Add --start-empty, and the copies stay for `clusterctl volumes use {0}`",
            copy.id
        )));
    }
    let local = super::docker::volumes().await.unwrap_or_default();
    let mut sources = volumes.iter().filter_map(|name| translation.storage.docker_names.get(*name));
    Ok(sources.find(|source| local.contains(source)).map(|source| {
        format!("the local Docker has the volume {source}, which members cannot take over. Dump it, add --start-empty, and load the dump")
    }))
}
