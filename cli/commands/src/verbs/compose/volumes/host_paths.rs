//! Keeps a service that mounts absolute paths on the machines with their data, by a constraint. That also stops a move of its volumes,
//! which would leave the data behind.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use api::{PathLookup, VolumeInfo, VolumeList};
use client::{MasterClient, Method};
use compose::translate::definition::AppDefinition;
use compose::translate::{Translation, anchor_of, on_machines};
use spec::task::host_paths::holds_no_data;
use transfer::TransferBody;

use crate::lookups::ids::url_segment;
use crate::verbs::compose::deployed::DeployedProject;

/// The label with the chosen machines, so that the choice holds while they are down.
const LABEL: &str = "gantry.hostPaths.machines";

async fn look_up(master: &MasterClient, app: &AppDefinition, path: &str) -> anyhow::Result<PathLookup> {
    let route = format!("/v1/path-lookups{}?path={}", app.id, url_segment(path));
    Ok(master.transfer_json(Method::POST, &route, TransferBody::default).await?)
}

/// Fails if a service has data at a path that it writes to, and is to get a path without data in its place.
pub(crate) async fn refuse_empty_successors(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &Translation,
) -> anyhow::Result<()> {
    for (service, app) in &translation.apps {
        let Some(before) = deployed.definition(&app.id) else { continue };
        for old in before.mounts() {
            let (Some(old_path), target) = (old.host_path.as_deref(), old.container_path.as_str()) else {
                continue;
            };
            let mount = app.container.volumes.iter().find(|mount| mount.container_path == target);
            let Some(new_path) = mount.and_then(|mount| mount.host_path.as_ref()?.to_str()) else { continue };
            if !old.is_writable() || new_path == old_path || holds_no_data(Path::new(old_path)) {
                continue;
            }
            // If the policy forbids either, its own refusal says more.
            let (Ok(of_old), Ok(of_new)) =
                tokio::join!(look_up(master, app, old_path), look_up(master, app, new_path))
            else {
                continue;
            };
            ensure!(
                of_old.with_data.is_empty() || !of_new.with_data.is_empty(),
                "services.{service} would start with an empty {target}, because its data is in {old_path} on {}, and {new_path} has \
                 none. Stop it and move the data, or add --start-empty. Nothing was changed",
                of_old.with_data.join(" and ")
            );
        }
    }
    Ok(())
}

/// Chooses the machines of the services that name none. Changes nothing in the cluster.
pub async fn locate(
    master: &MasterClient,
    deployed: &DeployedProject,
    translation: &mut Translation,
) -> anyhow::Result<()> {
    let VolumeList { volumes, .. } = master.get("/v1/volumes").await?;
    for (service, paths) in &translation.storage.host_paths {
        let Some(app) = translation.apps.get_mut(service).filter(|app| is_ours_to_place(app)) else {
            continue;
        };
        let is_mounted = |volume: &&VolumeInfo| {
            app.shared_volumes
                .iter()
                .any(|mount| volume.owner == format!("{}/{}", deployed.group, mount.name))
        };
        let before = deployed.definition(&app.id);
        let earlier = before.and_then(|before| before.labels.get(LABEL));
        let home = volumes.iter().find(is_mounted).map(|volume| &volume.host);
        let mut hosts: Option<BTreeSet<String>> = match home.filter(|_| anchor_of(app).is_some()) {
            Some(home) => Some([home.clone()].into()),
            None => earlier.map(|hosts| hosts.split(',').map(str::to_owned).collect()),
        };
        let is_placed = home.is_some() || earlier.is_some();
        let known = match before {
            Some(before) if is_placed => before.mounts(),
            _ => Default::default(),
        };
        for path in
            paths.iter().filter(|path| known.iter().all(|mount| mount.host_path.as_ref() != Some(*path)))
        {
            let PathLookup { with_data, without_data } = look_up(master, app, path).await?;
            if with_data.is_empty() || without_data.is_empty() {
                continue;
            }
            let hosts = hosts.get_or_insert_with(|| with_data.iter().cloned().collect());
            hosts.retain(|host| with_data.contains(host));
            ensure!(
                !hosts.is_empty() && home.is_none_or(|home| hosts.contains(home)),
                "services.{service}: {path} has data on {}, but the service's other data is elsewhere. Bring them together, or choose \
                 a machine with `x-machines`. Nothing was changed",
                with_data.join(" and ")
            );
        }
        if let Some(hosts) = hosts {
            constrain(app, &Vec::from_iter(hosts).join(","));
        }
    }
    Ok(())
}

/// Narrows the choice to one machine where such a path is written.
pub async fn settle(master: &MasterClient, translation: &mut Translation) -> anyhow::Result<()> {
    for (service, mut app) in translation.apps.clone() {
        let is_open = app.labels.get(LABEL).map_or(is_ours_to_place(&app), |hosts| hosts.contains(','));
        if let Some(anchor) = anchor_of(&app).filter(|_| is_open) {
            let host = super::create(master, translation, anchor).await?.host;
            constrain(&mut app, &host);
            translation.apps.insert(service, app);
        }
    }
    Ok(())
}

fn is_ours_to_place(app: &AppDefinition) -> bool {
    app.constraints.iter().all(|[field, operator, _]| field != "hostname" || operator != "LIKE")
}

fn constrain(app: &mut AppDefinition, hosts: &str) {
    if let Some(earlier) = app.labels.insert(LABEL.to_owned(), hosts.to_owned()) {
        app.constraints.retain(|constraint| *constraint != on_machines(&earlier));
    }
    app.constraints.push(on_machines(hosts));
}
