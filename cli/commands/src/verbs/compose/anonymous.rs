//! Names the anonymous volumes of a project, and brings in the data that Docker's own anonymous volumes hold.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{OneApp, TaskList, VolumeCopyInfo, VolumeCopyList, VolumeList};
use client::{MasterClient, Method, StatusCode, app_path};
use compose::Project;
use compose::translate::definition::{AppDefinition, SharedMount};
use compose::translate::{PROJECT_LABEL, SERVICE_LABEL, Translation, Untranslatable, VolumeFacts};
use serde_json::{Value, json};
use spec::app::DockerParameter;
use transfer::TransferBody;

use super::deployed::DeployedProject;
use super::outline::ServiceOutline;
use super::{local, volumes};
use crate::args::UpArgs;
use crate::host::local_docker;
use crate::lookups::ids::url_segment;
use crate::output::terminal;

const COPIES: &str = "/v1/volume-copies";
/// Time for a task to stop, and for its agent to copy a volume.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Adds the anonymous volumes to the apps, given the `VOLUME`s of each service's image.
pub async fn add(
    master: &MasterClient,
    project: &Project,
    translation: &mut Translation,
    of_images: BTreeMap<String, Vec<String>>,
    args: &UpArgs,
) -> anyhow::Result<()> {
    let deployed = DeployedProject::read(master, &project.name).await?;
    let generation = deployed.definitions().find_map(|app| app.labels.get(VolumeFacts::GENERATION_LABEL));
    let mut facts = VolumeFacts {
        generation: generation.map_or_else(|| format!(".{}", master.now().millis()), String::clone),
        of_images,
        taken: volumes::names(master, &deployed.group).await?,
        ..VolumeFacts::default()
    };
    for app in deployed
        .definitions()
        .filter(|app| !args.renew_anon_volumes || !translation.apps.contains_key(app.name()))
    {
        facts.deployed.insert(app.name().to_owned(), app.shared_volumes.clone());
        if is_interrupted(app) {
            facts.taken.retain(|name| !is_of(name, app.name()));
        }
    }
    let warnings = translation
        .add_anonymous_volumes(&facts)
        .map_err(|Untranslatable(errors)| local::refusal(&errors, &[]))?;
    // A one-off container gets Docker's own anonymous volumes.
    if args.is_for_run && args.no_deps {
        translation.apps.values_mut().for_each(|app| {
            for mount in app.shared_volumes.extract_if(.., |mount| mount.per_instance) {
                app.container
                    .docker
                    .parameters
                    .push(DockerParameter { key: "volume".into(), value: mount.target });
            }
            app.indexed = false;
        });
        translation.protect_volumes();
        return Ok(());
    }
    warnings.iter().for_each(|warning| local::warn(warning));
    for (service, app) in &translation.apps {
        let is_of_0_4 = deployed.definition(&app.id).is_some_and(|before| !before.restart_in_place);
        if !args.plan && is_of_0_4 {
            protect(master, app, facts.of_images.get(service).map_or(&[], Vec::as_slice)).await?;
        }
        if own_mounts(app).next().is_none() || facts.deployed.contains_key(service) {
            continue;
        }
        let earlier: Vec<_> = facts
            .taken
            .iter()
            .filter(|name| is_of(name, service))
            .map(|name| format!("{}/{name}", deployed.group))
            .collect();
        if earlier.is_empty() {
            translation.storage.docker_names.extend(left_by_compose(&project.name, service, app).await);
        } else {
            terminal::print_error(&format!(
                "note: {service} gets new anonymous volumes; its earlier data stays in {}",
                earlier.join(", ")
            ));
        }
    }
    Ok(())
}

fn is_of(volume: &str, service: &str) -> bool {
    volume.starts_with(&format!("anonymous.{service}."))
}

fn own_mounts(app: &AppDefinition) -> impl Iterator<Item = &SharedMount> {
    app.shared_volumes.iter().filter(|mount| mount.per_instance)
}

/// Whether [`carry_over`] may have stopped an app without finishing. The next attempt has to choose the same names.
fn is_interrupted(app: &ServiceOutline) -> bool {
    app.instances == 0 && !app.indexed
}

/// Returns the volumes of the service's first container in the local Docker, by the names that they get in the cluster.
async fn left_by_compose(project: &str, service: &str, app: &AppDefinition) -> Vec<(String, String)> {
    let labels = [(PROJECT_LABEL, project), (SERVICE_LABEL, service), ("com.docker.compose.oneoff", "False")];
    let filters = labels.map(|(label, value)| format!("--filter=label={label}={value}"));
    let listing: Vec<&str> = ["ps", "--all", "--format={{.Names}}"]
        .into_iter()
        .chain(filters.iter().map(String::as_str))
        .collect();
    let names = local_docker::output_of(&listing).await.unwrap_or_default();
    let Some(first) = names.lines().min() else { return Vec::new() };
    for other in names.lines().filter(|name| *name != first) {
        local::warn(&format!(
            "the anonymous volumes of {other} stay in the local Docker: only the first replica's can be taken over"
        ));
    }
    let mounts =
        local_docker::output_of(&["inspect", "--format={{json .Mounts}}", first]).await.unwrap_or_default();
    let mounts: Vec<Value> = serde_json::from_str(&mounts).unwrap_or_default();
    let pair = |own: &SharedMount| {
        let found = mounts.iter().find(|mount| mount["Destination"] == own.target)?;
        Some((own.name.clone(), found["Name"].as_str()?.to_owned()))
    };
    own_mounts(app).filter_map(pair).collect()
}

/// Has the data in the `VOLUME`s of an app's tasks set aside when they end, also where no anonymous volume will take it over.
async fn protect(master: &MasterClient, app: &AppDefinition, paths: &[String]) -> anyhow::Result<()> {
    let TaskList { tasks } = master.get(&format!("{}/tasks", app_path(&app.id))).await?;
    for task in tasks.iter().map(|task| &task.id) {
        for (number, path) in paths.iter().enumerate() {
            let path: PathBuf = Path::new("/").join(path).components().collect();
            let own = own_mounts(app).find(|mount| Path::new(&mount.target) == path);
            let name = own.map_or_else(|| format!("volume{number}"), |mount| mount.name.clone());
            keep(master, task, &path.to_string_lossy(), &name).await?;
        }
    }
    Ok(())
}

/// Returns false if the task has no anonymous Docker volume at `path`.
async fn keep(master: &MasterClient, task: &str, path: &str, name: &str) -> anyhow::Result<bool> {
    let route = format!("/v1/files/{}?path={}&name={name}", url_segment(task), url_segment(path));
    match master.transfer(Method::POST, &route, TransferBody::default).await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => Ok(false),
        kept => kept.map(|_| true).with_context(|| {
            format!("{task} is not replaced, since it could lose data in {path}: its agent must be connected")
        }),
    }
}

/// Fills new anonymous volumes with what running tasks have in Docker's, as those do that 0.4 has deployed. The tasks stop first,
/// since many programs save their data only then.
pub(crate) async fn carry_over(master: &MasterClient, translation: &Translation) -> anyhow::Result<()> {
    for (service, app) in translation.apps.iter().filter(|(_, app)| own_mounts(app).next().is_some()) {
        let Some(OneApp::<ServiceOutline> { app: before }) =
            master.get_optional(&format!("{}?embed=app.tasks", app_path(&app.id))).await?
        else {
            continue;
        };
        let mounted = &before.definition.shared_volumes;
        let is_new = |own: &&SharedMount| {
            mounted.iter().all(|mount| Path::new(&mount.target) != Path::new(&own.target))
        };
        let mounts: Vec<&SharedMount> = own_mounts(app).filter(is_new).collect();
        let mut awaited = BTreeSet::new();
        for task in before.tasks.iter().flatten().map(|task| task.id.as_str()) {
            for mount in &mounts {
                if keep(master, task, &mount.target, &mount.name).await? {
                    awaited.insert((task, &mount.target));
                }
            }
        }
        if !awaited.is_empty() {
            terminal::print_error(&format!(
                "stopping {service}, to move the data of its VOLUME into a volume of the cluster"
            ));
            master
                .execute(
                    Method::PUT,
                    &format!("{}?force=true", app_path(&app.id)),
                    Some(&json!({"instances": 0})),
                )
                .await?;
        } else if !is_interrupted(&before.definition) {
            continue;
        }
        let copies = wait_for_copies(master, &awaited).await?;
        let VolumeList { volumes, .. } = master.get("/v1/volumes").await?;
        let group = app.id.rsplit_once('/').unwrap_or_default().0;
        for mount in mounts {
            // An earlier attempt has filled it.
            let id = format!("{group}/{}", mount.name);
            if volumes.iter().any(|volume| volume.owner == id && volume.has_data == Some(true)) {
                continue;
            }
            let is_source =
                |copy: &&VolumeCopyInfo| copy.owner == app.id && copy.paths == [mount.target.as_str()];
            let Some(copy) = copies.iter().find(is_source) else { continue };
            let filled = fill(master, translation, &mount.name, &copy.id).await;
            filled.with_context(|| {
                format!("{service} is stopped, and its data is safe in {}: run `up` again", copy.id)
            })?;
        }
    }
    Ok(())
}

/// Returns all copies that are set aside, once there is one for each of these tasks and paths.
async fn wait_for_copies(
    master: &MasterClient,
    awaited: &BTreeSet<(&str, &String)>,
) -> anyhow::Result<Vec<VolumeCopyInfo>> {
    let began = Instant::now();
    loop {
        let VolumeCopyList { copies } = master.get(COPIES).await?;
        let is_listed = |(task, path): &(&str, &String)| {
            copies.iter().any(|copy| copy.written_by.as_deref() == Some(task) && copy.paths.contains(path))
        };
        if awaited.iter().all(is_listed) {
            return Ok(copies);
        }
        ensure!(
            began.elapsed() < COPY_TIMEOUT,
            "the agent has not copied the data yet, and keeps the container until it has: see its log, and run `up` again when \
             `clusterctl volumes` lists the copy"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Moves the data of a copy into a volume. A restore may be repeated, so the archive is buffered.
async fn fill(
    master: &MasterClient,
    translation: &Translation,
    volume: &str,
    copy: &str,
) -> anyhow::Result<()> {
    let archive =
        master.transfer(Method::POST, &format!("{COPIES}/{copy}/backup"), TransferBody::default).await?;
    let mut spool = tempfile::tempfile()?;
    let spool =
        archive.read_by(move |mut input| std::io::copy(&mut input, &mut spool).map(|_| spool)).await?;
    let archive = || {
        let spool = spool.try_clone();
        TransferBody::written_by(move |out| {
            let mut spool = spool?;
            spool.rewind()?;
            std::io::copy(&mut spool, out).map(drop)
        })
    };
    volumes::fill(master, translation, volume, archive).await?;
    Ok(master.execute(Method::DELETE, &format!("{COPIES}/{copy}"), None).await?)
}
