//! Brings the data of a project into its volumes: what Compose has left in Docker, local folders, and later edits of those.

mod databases;
mod docker;
mod folder;
mod host_paths;
mod members;
mod merge;
mod run_output;
mod task_copies;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};

use anyhow::Context;
use api::{VolumeInfo, VolumeList};
use client::{MasterClient, Method};
use compose::Project;
use compose::translate::definition::{AppDefinition, Files, SharedMount};
use compose::translate::{KeptFolder, LocalPath, PROJECT_LABEL, Translation, nested_volume};
use spec::wire::TaskControl;
use transfer::TransferBody;

use self::docker::DockerData;
use self::folder::FolderUpdate;
use super::deployed::DeployedProject;
use super::services::{self, DockerState, Service};
use super::{control, local};
use crate::args::DataArgs;
use crate::lookups::cluster::path_of;
use crate::lookups::ids::url_segment;
use crate::output::question::confirm;
use crate::output::terminal;
use crate::output::transfer_progress::TransferProgress;

pub(crate) use self::members::check_members;
pub(crate) use self::run_output::fetch_output;
pub(crate) use self::task_copies::refuse_changed_files;

/// The label whose change replaces the tasks of an app after an edit of its folders.
const EDITS_LABEL: &str = "gantry.folders.revision";

/// What is to be copied.
#[derive(Default)]
pub struct DataPlan {
    /// The names of new volumes, each with the one in Docker that fills it.
    taken_over: Vec<(String, String)>,
    folders: Vec<FolderUpdate>,
}

/// Returns the shared volumes that have data: those of `group` by their names, and others by their ids.
async fn existing(master: &MasterClient, group: &str) -> anyhow::Result<BTreeMap<String, VolumeInfo>> {
    let volumes = master.get::<VolumeList>("/v1/volumes").await?.volumes.into_iter();
    let named = volumes.filter(|volume| volume.has_data == Some(true)).map(|volume| {
        let own = volume.owner.rsplit_once('/').filter(|(of, _)| *of == group);
        (own.map_or(&*volume.owner, |(_, name)| name).to_owned(), volume)
    });
    Ok(named.collect())
}

/// Returns what a translation has to know of the cluster's volumes.
pub async fn names(master: &MasterClient, group: &str) -> anyhow::Result<BTreeSet<String>> {
    let VolumeList { granted, .. } = master.get("/v1/volumes").await?;
    Ok(existing(master, group).await?.into_keys().chain(granted).collect())
}

/// Lets definitions that are deployed without `up` fill their volumes from the local folders.
pub(crate) fn name_sources(translation: &mut Translation) {
    // Only a directory can fill a volume.
    for app in translation.apps.values_mut() {
        for mount in std::mem::take(&mut app.shared_volumes) {
            match translation
                .storage
                .folders
                .get(&mount.name)
                .and_then(|it| Some(it.path.join(it.only.as_ref()?)))
            {
                None => app.shared_volumes.push(mount),
                source => app.files.push(Files {
                    source,
                    target: mount.target,
                    read_only: mount.read_only,
                    ..Files::default()
                }),
            }
        }
    }
    for mount in translation.apps.values_mut().flat_map(|app| &mut app.shared_volumes) {
        let folder = translation.storage.folders.get(&mount.name);
        mount.source =
            folder.filter(|folder| folder.found == LocalPath::Directory).map(|folder| folder.path.clone());
    }
}

/// Finds out what has to be copied, and fails if data would be lost. Changes nothing in the cluster.
pub async fn plan(
    master: &MasterClient,
    project: &Project,
    deployed: &DeployedProject,
    translation: &mut Translation,
    args: &DataArgs,
    only_plans: bool,
) -> anyhow::Result<DataPlan> {
    let existing = existing(master, &deployed.group).await?;
    if !args.start_empty {
        host_paths::refuse_empty_successors(master, deployed, translation).await?;
    }
    host_paths::locate(master, deployed, translation).await?;
    let comparison = Comparison { master, project, deployed, translation, args, existing: &existing };
    let (folders, mut errors) = comparison.run(only_plans).await?;
    let taken_over = offer_take_over(translation, &existing, args, only_plans, &mut errors).await?;

    for (name, folder) in mounted_folders(translation) {
        if folder.found == LocalPath::Absent && name.starts_with("dir.") {
            note(&format!(
                "what is written to {} stays in the cluster: `clusterctl volumes backup {}/{name} {name}.tar --live` fetches it",
                folder.shown, deployed.group
            ));
        }
    }
    if only_plans {
        folders
            .iter()
            .filter_map(FolderUpdate::summary)
            .for_each(|summary| note(&format!("would copy {summary}")));
    }
    if !errors.is_empty() {
        return Err(local::refusal(&errors, &[]));
    }
    folders.iter().for_each(|folder| folder.note_unsent(args));
    for app in translation.apps.values_mut() {
        let revisions = app
            .shared_volumes
            .iter()
            .flat_map(|mount| folders.iter().map(|folder| folder.revision_of(mount)));
        let revision: u64 = revisions.sum();
        app.labels.extend((revision > 0).then(|| (EDITS_LABEL.to_owned(), revision.to_string())));
    }
    note_ties(translation);
    Ok(DataPlan { taken_over, folders })
}

/// Fails if a release would lose what containers have written. Asks and prints nothing.
pub async fn check(
    master: &MasterClient,
    project: &Project,
    deployed: &DeployedProject,
    translation: &Translation,
    args: &DataArgs,
) -> anyhow::Result<()> {
    if deployed.services.is_empty() {
        return Ok(());
    }
    let existing = existing(master, &deployed.group).await?;
    let comparison = Comparison { master, project, deployed, translation, args, existing: &existing };
    let (_, errors) = comparison.run(false).await?;
    if errors.is_empty() { Ok(()) } else { Err(local::refusal(&errors, &[])) }
}

/// Compares the folders of a checkout with the data that the cluster has.
struct Comparison<'a> {
    master: &'a MasterClient,
    project: &'a Project,
    deployed: &'a DeployedProject,
    translation: &'a Translation,
    args: &'a DataArgs,
    existing: &'a BTreeMap<String, VolumeInfo>,
}

impl Comparison<'_> {
    /// Returns what each folder needs, and what keeps the release from being sent.
    async fn run(&self, only_plans: bool) -> anyhow::Result<(Vec<FolderUpdate>, Vec<String>)> {
        let Self { master, project, deployed, translation, args, existing } = *self;
        let mut errors = task_copies::unsaved(master, deployed, translation, args).await?;

        let before = Vec::from_iter(deployed.definitions().flat_map(|app| &app.shared_volumes));
        for (name, part) in before.iter().filter_map(|mount| Some((&mount.name, mount.sub_path.as_ref()?))) {
            if let Some(older) = existing.get(&nested_volume(name, part)) {
                errors.push(format!(
                    "{part} in {name} is in use, and {0} has earlier data of the same folder: back that up, and then `clusterctl \
                     volumes remove {0}`",
                    older.owner
                ));
            }
        }

        let mut folders = Vec::new();
        for (name, folder) in mounted_folders(translation) {
            let seed = before.iter().filter(|mount| mount.name == **name).find_map(|mount| mount.tree);
            let update =
                FolderUpdate::plan(master, project, name, folder, existing.get(name), seed, args).await;
            let update =
                update.with_context(|| format!("cannot compare {} with the cluster", folder.shown))?;
            errors.extend(update.obstacles(project, only_plans).await);
            folders.push(update);
        }
        Ok((folders, errors))
    }
}

/// Returns the folders that the selected services mount. Inner ones come first: once an outer volume exists, they would count as parts
/// of it.
fn mounted_folders(translation: &Translation) -> Vec<(&String, &KeptFolder)> {
    let mut kept =
        Vec::from_iter(translation.storage.folders.iter().filter(|(name, _)| is_mounted(translation, name)));
    kept.sort_by(|(_, one), (_, other)| other.path.cmp(&one.path));
    kept
}

/// Whether one of the selected services mounts a volume.
fn is_mounted(translation: &Translation, name: &str) -> bool {
    translation.apps.values().any(|app| mounts(app, name))
}

fn mounts(app: &AppDefinition, name: &str) -> bool {
    app.shared_volumes.iter().any(|mount| mount.name == name)
}

fn note(text: &str) {
    terminal::print_error(&format!("note: {text}"));
}

fn note_ties(translation: &Translation) {
    let shown = |mount: &SharedMount| match translation.storage.folders.get(&mount.name) {
        Some(folder) => folder.shown.clone(),
        None if mount.per_instance => mount.target.clone(),
        None => mount.name.clone(),
    };
    let tied =
        translation.apps.iter().filter(|(_, app)| !app.shared_volumes.is_empty()).map(|(service, app)| {
            format!(
                "{service} ({})",
                Vec::from_iter(app.shared_volumes.iter().map(shown).collect::<BTreeSet<_>>()).join(", ")
            )
        });
    let tied = Vec::from_iter(tied).join(", ");
    let advice = match translation.storage.folders.is_empty() {
        true => "",
        false => "; a folder with `:ro` or `x-persistent: false` is copied anywhere",
    };
    if !tied.is_empty() {
        note(&format!("these mounts tie services to a machine: {tied}{advice}"));
    }
}

/// Returns the volumes of the local Docker that the user wants in the cluster.
async fn offer_take_over(
    translation: &Translation,
    existing: &BTreeMap<String, VolumeInfo>,
    args: &DataArgs,
    only_plans: bool,
    errors: &mut Vec<String>,
) -> anyhow::Result<Vec<(String, String)>> {
    let is_unused =
        |name: &str| existing.get(name).is_none_or(|volume| volume.shared_by.iter().all(Vec::is_empty));
    let all = translation.storage.docker_names.iter();
    let wanted: Vec<_> = all
        .filter(|(name, _)| is_mounted(translation, name) && (args.take_over || is_unused(name)))
        .collect();
    let has_new = wanted.iter().any(|(name, _)| !existing.contains_key(*name) && !name.starts_with('/'));
    let listed = if wanted.is_empty() { Ok(Vec::new()) } else { docker::volumes().await };
    let left = match listed {
        Ok(left) => left,
        Err(_) if !has_new || args.start_empty => Vec::new(),
        Err(error) if args.take_over || error.kind() == io::ErrorKind::PermissionDenied => {
            errors.push(format!(
                "cannot look for the project's volumes in the local Docker: {error}. Repair that, or add --start-empty"
            ));
            Vec::new()
        }
        Err(error) => {
            local::warn(&format!(
                "new volumes start empty, even if Compose has left data on this machine: {error}"
            ));
            Vec::new()
        }
    };
    let can_ask = io::stdin().is_terminal() && io::stderr().is_terminal();
    let mut taken = Vec::new();
    for (name, source) in wanted {
        let offer = format!("the local Docker has the volume {source}");
        match existing.get(name) {
            None if name.starts_with('/') => {}
            None if !left.contains(source)
                && translation.storage.external.contains(name)
                && !args.start_empty =>
            {
                errors.push(format!(
                    "neither the cluster nor the local Docker has the external volume {source}: check its name, or create it \
                     with --start-empty"
                ));
            }
            _ if !left.contains(source) => {}
            Some(volume) => note(&format!(
                "{offer}, but {0} keeps its data until `clusterctl volumes remove {0}` deletes it",
                volume.owner
            )),
            None if args.start_empty => note(&format!("{offer}, and the one in the cluster starts empty")),
            None if only_plans => note(&format!("{offer}, which --take-over copies into the cluster")),
            None if args.take_over
                || can_ask && confirm(&format!("{offer}. Copy it into the cluster? [y/N]")).await? =>
            {
                errors.extend(docker::writer_of(source, |mount| mount.name == *source).await);
                taken.push((name.clone(), source.clone()));
            }
            None => errors.push(format!(
                "{offer}: --take-over copies it into the cluster, and --start-empty leaves it out"
            )),
        }
    }
    Ok(taken)
}

impl DataPlan {
    /// Copies the data. A task may write until it has ended, so the services whose files are to be replaced stop first, and the
    /// folders are compared once more. The release that follows starts those services. One that has to wait for others starts at once,
    /// since the release may fail before its turn.
    pub async fn send(
        mut self,
        master: &MasterClient,
        project: &Project,
        deployed: &DeployedProject,
        translation: &mut Translation,
        args: &DataArgs,
    ) -> anyhow::Result<()> {
        let mut writers = self.running_writers(deployed, translation)?;
        if writers.is_empty() || args.is_for_command {
            return self.copy(master, translation).await;
        }
        let replaced = async {
            control::apply(master, writers.clone(), &TaskControl::Stop { timeout_seconds: None }).await?;
            let existing = existing(master, &deployed.group).await?;
            let comparison = Comparison { master, project, deployed, translation, args, existing: &existing };
            let (folders, errors) = comparison.run(false).await?;
            if !errors.is_empty() {
                return Err(local::refusal(&errors, &[]));
            }
            self.folders = folders;
            self.copy(master, translation).await
        };
        let replaced = replaced.await;
        if replaced.is_ok() {
            writers.retain(|writer| {
                let mut apps = translation.apps.values();
                apps.any(|app| app.id == writer.definition.id && !app.dependencies.is_empty())
            });
        }
        control::apply(master, writers, &TaskControl::Start).await?;
        replaced
    }

    /// Returns the running services of the release that have to stop for the edits: those whose writes are replaced, and those that can
    /// write to an edited file and are stopped by their update anyway. For the others, the agent replaces no file that they have open.
    fn running_writers(
        &self,
        deployed: &DeployedProject,
        translation: &Translation,
    ) -> anyhow::Result<Vec<Service>> {
        let has_to_stop = |app: &AppDefinition| {
            let is_single = app.instances.unwrap_or(1) == 1 && app.autoscale.is_none();
            let stops_first = is_single && app.upgrade_strategy.maximum_over_capacity == Some(0.0);
            app.shared_volumes.iter().filter(|mount| !mount.read_only).any(|mount| {
                let mut folders = self.folders.iter();
                folders.any(|it| it.replaces_writes_in(mount) || stops_first && it.replaces_files_in(mount))
            })
        };
        let mut writers = deployed.with_one_offs();
        writers.retain(|service| {
            let app = translation.apps.values().find(|app| app.id == service.definition.id);
            let runs = services::containers(service)
                .into_iter()
                .any(|task| services::state_of(task) == DockerState::Running);
            runs && service.definition.restart_in_place && app.is_some_and(has_to_stop)
        });
        Ok(writers)
    }

    /// After an interruption each new volume is complete or counts as missing.
    async fn copy(self, master: &MasterClient, translation: &mut Translation) -> anyhow::Result<()> {
        for (name, source) in &self.taken_over {
            terminal::print_error(&format!("copying the volume {source}"));
            let data = DockerData::open(source, name).await?;
            fill(master, translation, name, || data.archive()).await?;
        }
        for folder in self.folders {
            folder.summary().inspect(|summary| terminal::print_error(&format!("copying {summary}")));
            folder.send(master, translation).await?;
        }
        host_paths::settle(master, translation).await
    }
}

/// Creates a shared volume where its services can run, from a tar archive whose top directory is `name`.
pub async fn fill(
    master: &MasterClient,
    translation: &Translation,
    name: &str,
    archive: impl Fn() -> TransferBody,
) -> anyhow::Result<VolumeInfo> {
    let failed = || format!("cannot fill the volume {name}, so nothing was deployed");
    let volume = create(master, translation, name).await.with_context(failed)?;
    anyhow::ensure!(volume.has_data != Some(true), "{} has just got data; try again", volume.owner);
    let progress = TransferProgress::new("sending", None);
    let path = format!("{}/restore", path_of(&volume));
    master.transfer_json(Method::POST, &path, || progress.counting(archive())).await.with_context(failed)
}

/// Creates an empty shared volume where its services can run, unless it exists.
async fn create(master: &MasterClient, translation: &Translation, name: &str) -> anyhow::Result<VolumeInfo> {
    let needs = serde_json::to_value(joint_needs(translation, name).context("no service mounts it")?)?;
    Ok(master.call(Method::POST, &format!("/v1/volumes?name={}", url_segment(name)), Some(&needs)).await?)
}

/// Returns one definition that needs as much of a machine as all services that have to run with a volume.
fn joint_needs(translation: &Translation, name: &str) -> Option<AppDefinition> {
    let mut left: Vec<&AppDefinition> = translation.apps.values().collect();
    let mut names = BTreeSet::from([name]);
    let mut apps = Vec::new();
    while let Some(at) = left.iter().position(|app| names.iter().any(|name| mounts(app, name))) {
        let app = left.remove(at);
        names.extend(app.shared_volumes.iter().map(|mount| mount.name.as_str()));
        apps.push(app);
    }
    let sum = |amount: fn(&AppDefinition) -> Option<f64>| {
        apps.iter().map(|app| Some(amount(app)? * f64::from(app.instances.unwrap_or(1).max(1)))).sum()
    };
    let mount = |name: &str| SharedMount {
        name: name.to_owned(),
        target: format!("/volumes/{name}"),
        ..SharedMount::default()
    };
    let first = apps.first()?;
    let mut needs = AppDefinition {
        id: first.id.clone(),
        labels: first
            .labels
            .get_key_value(PROJECT_LABEL)
            .map(|(key, name)| (key.clone(), name.clone()))
            .into_iter()
            .collect(),
        shares_machine: apps.iter().any(|app| app.shares_machine),
        cpus: sum(|app| app.cpus),
        mem: sum(|app| app.mem),
        constraints: Vec::from_iter(
            apps.iter().flat_map(|app| app.constraints.clone()).collect::<BTreeSet<_>>(),
        ),
        port_definitions: Some([]),
        shared_volumes: names.into_iter().map(mount).collect(),
        ..AppDefinition::default()
    };
    first.image().clone_into(&mut needs.container.docker.image);
    Some(needs)
}
