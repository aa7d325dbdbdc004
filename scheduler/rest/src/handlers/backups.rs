//! Handlers of `/v1/backups`: the settings of scheduled backups, runs and checks on request, and the choice of a backup.

mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::limits::BUCKET_CA_BYTES_MAX;
use api::{BackupChange, BackupInfo, BackupList, BackupStatus};
use axum::http::StatusCode;
use base::ids::AgentId;
use base::ids::GroupId;
use base::time::Timestamp;
use master::volumes::backups::{self, RemoteRepository};
use spec::backups::{BackupSnapshot, BackupSubject, BackupTarget, DUMP_FILE};
use spec::job::cron::Cron;
use spec::limits::MIRROR_PAUSE_MILLIS_MAX;
use spec::task::volumes::VolumeKey;
use state::{BackupCommand, BackupSettings, Backups, Command, State, VolumeClaim, short_task};
use views::json::backups::{backup_info, backup_status, subject_info};

pub(crate) use self::restore::restore;
use super::changes;
use crate::context::ApiContext;
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

const DEFAULT_SCHEDULE: &str = "0 3 * * *";
/// Longer than that of a mirror, since it is taken once a night.
const DEFAULT_PAUSE_MILLIS: u64 = 10_000;
/// The target and its credentials are part of each call to an agent. The rest leaves room for escaped line ends.
const CHANGE_BYTES_MAX: usize = BUCKET_CA_BYTES_MAX + (16 << 10);

/// `GET /v1/backups`.
pub(crate) fn show(api: &ApiContext) -> ApiResult {
    let read_bytes = api.cluster.unrestricted().volumes.backup_bytes.load(Ordering::Relaxed);
    Ok(response::ok(&BackupStatus { read_bytes, ..backup_status(&api.cluster.state()) }))
}

/// Returns the settings, also those of backups that were turned off.
fn settings(api: &ApiContext) -> ApiResult<BackupSettings> {
    let settings = api.cluster.state().backups.as_ref().map(|backups| backups.settings.clone());
    settings.ok_or_else(|| {
        ApiError::conflict("Backups are off: `clusterctl backups enable TARGET` turns them on")
    })
}

fn check_no_rehearsal(api: &ApiContext) -> ApiResult<()> {
    match api.cluster.state().is_rehearsal() {
        true => Err(ApiError::conflict("This cluster is a rehearsal, so it only lists and restores backups")),
        false => Ok(()),
    }
}

/// `POST /v1/backups/enable`.
pub(crate) async fn enable(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    check_no_rehearsal(api)?;
    let invalid = |reason: String| ApiError::unprocessable(format!("Backups were not changed: {reason}"));
    let change: BackupChange = request
        .take_upload()
        .into_json(CHANGE_BYTES_MAX)
        .await
        .map_err(|error| invalid(error.to_string()))?;

    let mut settings = match settings(api) {
        Err(_) if change.target.is_some() => BackupSettings {
            schedule: DEFAULT_SCHEDULE.into(),
            pause_millis_max: DEFAULT_PAUSE_MILLIS,
            ..BackupSettings::default()
        },
        known => known?,
    };
    settings.is_off = false;
    change_rules(&mut settings, &change).map_err(invalid)?;
    let BackupChange { target, password, access_key_id, secret_access_key, region, ca_certificates, .. } =
        change;
    if target.is_some() == password.is_empty()
        || target.is_none() && !(secret_access_key.is_empty() && ca_certificates.is_empty())
    {
        return Err(invalid("a target, its password and its credentials are given together".to_owned()));
    }

    let mut warning = None;
    if let Some(location) = target {
        let target = BackupTarget {
            location,
            region,
            access_key_id,
            secret_access_key,
            key: String::new(),
            ca_certificates,
        };
        let set = backups::set_target(api.cluster.unrestricted(), &mut settings, target, password).await;
        set.map_err(|error| invalid(error.to_string()))?;
        let repository = RemoteRepository::of(api.cluster.unrestricted(), &settings)?;
        let (origin, snapshots) = (repository.origin(), repository.snapshots().await?);
        warning = snapshots.iter().rfind(|snapshot| !snapshot.is_of_cluster(&origin)).map(|other| {
            format!("another cluster has backups here, the last from {}; they are restored only by id. If it still runs, give each cluster its own target", other.at)
        });
    }
    changes::execute(api, Command::Backup(BackupCommand::Enable(Box::new(settings)))).await?;
    Ok(response::with_warnings(show(api)?, warning.as_slice()))
}

fn change_rules(settings: &mut BackupSettings, change: &BackupChange) -> Result<(), String> {
    let keep = &mut settings.retention;
    keep.last = change.keep_last.unwrap_or(keep.last);
    keep.daily = change.keep_daily.unwrap_or(keep.daily);
    keep.weekly = change.keep_weekly.unwrap_or(keep.weekly);
    keep.monthly = change.keep_monthly.unwrap_or(keep.monthly);
    if keep.last == 0 {
        return Err("the last backup is always kept, so that number is at least 1".to_owned());
    }
    settings.pause_millis_max = change.max_pause_millis.unwrap_or(settings.pause_millis_max);
    if !(1..=u64::from(MIRROR_PAUSE_MILLIS_MAX)).contains(&settings.pause_millis_max) {
        return Err(format!("the longest pause is from 1 to {MIRROR_PAUSE_MILLIS_MAX} ms"));
    }
    if let Some(schedule) = &change.schedule {
        let cron = schedule
            .parse::<Cron>()
            .map_err(|error| format!("the schedule is no cron expression: {}", error.0))?;
        if cron.names_both_days() {
            return Err("the schedule names both a day of the month and a weekday: write * for one of them"
                .to_owned());
        }
        settings.schedule.clone_from(schedule);
    }
    let backups = Backups { settings: settings.clone(), ..Backups::default() };
    backups.round_after(system::clock::now()).map(drop).ok_or_else(|| "the schedule is never due".to_owned())
}

/// `POST /v1/backups/disable`.
pub(crate) async fn disable(api: &ApiContext) -> ApiResult {
    check_no_rehearsal(api)?;
    let command = match settings(api) {
        // The cluster keeps the way to the repository, so that its backups can be restored.
        Ok(settings) if api.cluster.state().feature_level().reads_newest() => {
            BackupCommand::Enable(Box::new(BackupSettings { is_off: true, ..settings }))
        }
        _ => BackupCommand::Disable,
    };
    changes::execute(api, Command::Backup(command)).await?;
    show(api)
}

/// `POST /v1/backups/run`.
pub(crate) async fn run(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let name = request.query.get("name").unwrap_or("/").to_owned();
    let subjects = api.cluster.state().named_backup_subjects(&name, &api.cluster.token_group());
    if subjects.is_empty() {
        return Err(ApiError::not_found(format!(
            "{name} has nothing to back up; `clusterctl backups` lists what has"
        )));
    }
    queue(api, BackupCommand::Run { name }, &subjects).await
}

/// `POST /v1/backups/check`.
pub(crate) async fn check(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    queue(
        api,
        BackupCommand::Check { reads_all: request.query.flag("readData", false) },
        &[BackupSubject::Check],
    )
    .await
}

async fn queue(api: &ApiContext, command: BackupCommand, subjects: &[BackupSubject]) -> ApiResult {
    if settings(api)?.is_off {
        return Err(ApiError::conflict("Backups are off: `clusterctl backups enable` turns them on again"));
    }
    check_no_rehearsal(api)?;
    if api.cluster.state().backups.as_ref().is_some_and(|backups| backups.recovery.uploads.is_some()) {
        return Err(ApiError::conflict(
            "The cluster's uploads are not restored yet; `clusterctl backups` says more",
        ));
    }
    changes::execute(api, Command::Backup(command)).await?;
    let state = api.cluster.state();
    let subjects = subjects.iter().map(|subject| subject_info(&state, subject)).collect();
    Ok(response::json(StatusCode::ACCEPTED, &BackupStatus { subjects, ..backup_status(&state) }))
}

/// Returns the volumes that a client means by the id of an app, a job, a shared volume or a task.
fn named_volumes<'a>(state: &'a State, name: &str) -> Vec<&'a Arc<VolumeClaim>> {
    let path = format!("/{}", name.trim_matches('/'));
    let own: Vec<_> = (state.volumes.values())
        .filter(|claim| {
            [name, &path].contains(&claim.key().owner_id())
                || claim.task.to_string() == name
                || short_task(&claim.task) == name
        })
        .collect();
    match state.app_by_path(&path) {
        Some(entry) if own.is_empty() => state.shared_claims(&entry.app).collect(),
        _ => own,
    }
}

/// Returns the repository, and those of its snapshots that the client may see.
async fn visible_snapshots(api: &ApiContext) -> ApiResult<(RemoteRepository, Vec<BackupSnapshot>)> {
    let repository = RemoteRepository::of(api.cluster.unrestricted(), &settings(api)?)?;
    let mut snapshots = repository.snapshots().await?;
    let group = api.cluster.token_group();
    snapshots.retain(|snapshot| snapshot.subject.is_in(&group));
    Ok((repository, snapshots))
}

/// Returns whether a name is that of a backup, of its subject, or of the app that mounts it. A shared volume has the backups of
/// earlier ones with its id.
fn named<'a>(state: &State, name: &'a str) -> impl Fn(&BackupSnapshot) -> bool + use<'a> {
    let keys = Vec::from_iter(named_volumes(state, name).iter().map(|claim| claim.key()));
    move |snapshot| {
        let is_of = |key: &VolumeKey| matches!(&snapshot.subject, BackupSubject::Volume(own) if own == key || key.shared_id().is_some() && own.owner == key.owner);
        snapshot.subject.name().trim_matches('/') == name.trim_matches('/')
            || keys.iter().any(is_of)
            || has_id(snapshot, name)
    }
}

/// Whether the subject of a backup is in the group with this name.
fn is_below(snapshot: &BackupSnapshot, name: &str) -> bool {
    GroupId::parse(&format!("/{}", name.trim_matches('/')))
        .is_ok_and(|group| !group.is_root() && snapshot.subject.is_in(&group))
}

fn has_id(snapshot: &BackupSnapshot, name: &str) -> bool {
    name.len() >= 8 && snapshot.id.starts_with(name)
}

/// Returns what the web UI lists for a name: its backups, and the volumes that a restore by that name replaces.
pub(crate) async fn catalog(api: &ApiContext, name: &str) -> ApiResult<ui::BackupCatalog> {
    let (repository, all) = visible_snapshots(api).await?;
    let (state, origin) = (api.cluster.state(), repository.origin());
    let volumes = match restore::several_volumes(&state, name)? {
        Some(together) => together,
        None => named_volumes(&state, name).into_iter().cloned().collect(),
    };

    let is_named = named(&state, name);
    // An app that was removed with its data has left backups that only its name leads to.
    let is_of_predecessor = |snapshot: &BackupSnapshot| {
        let is_gone =
            matches!(&snapshot.subject, BackupSubject::Volume(key) if !state.volumes.contains_key(key));
        is_gone && volumes.iter().any(|claim| claim.key().owner_id() == snapshot.subject.name())
    };
    let is_listed =
        |it: &&BackupSnapshot| name == "/" || is_named(it) || is_below(it, name) || is_of_predecessor(it);
    let listed = all.iter().filter(is_listed).map(|snapshot| snapshot.id.clone()).collect();
    Ok(ui::BackupCatalog { name: name.to_owned(), volumes, all, listed, origin })
}

/// `GET /v1/backups/snapshots`.
pub(crate) async fn list(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (repository, mut snapshots) = visible_snapshots(api).await?;
    let (state, origin) = (api.cluster.state(), repository.origin());
    if let Some(name) = request.query.get("name") {
        let is_named = named(&state, name);
        snapshots.retain(|snapshot| is_named(snapshot) || is_below(snapshot, name));
    }
    let info = |snapshot: &BackupSnapshot| BackupInfo {
        other_cluster: (!snapshot.is_of_cluster(&origin)).then(|| snapshot.origin.clone()),
        ..backup_info(&state, snapshot)
    };
    Ok(response::ok(&BackupList { snapshots: snapshots.iter().map(info).collect() }))
}

fn latest_time(request: &ApiRequest) -> ApiResult<Option<Timestamp>> {
    let Some(text) = request.query.get("at").filter(|at| !at.is_empty()) else { return Ok(None) };
    let at = base::past_time::parse(text, system::clock::now());
    at.map(Some).map_err(|error| ApiError::unprocessable(format!("at must be a time: {error}")))
}

/// Returns the last snapshot of a kind by `name` and `at`. That of another cluster must be named by its id.
async fn choose(
    api: &ApiContext,
    request: &ApiRequest,
    kind: &str,
) -> ApiResult<(RemoteRepository, BackupSnapshot)> {
    let name = request.query.get("name").ok_or_else(|| ApiError::unprocessable("name must be given"))?;
    let at = latest_time(request)?;
    let (repository, all) = visible_snapshots(api).await?;
    let (state, origin) = (api.cluster.state(), repository.origin());
    let is_named = named(&state, name);
    let fitting = all
        .iter()
        .filter(|snapshot| snapshot.subject.kind() == kind && at.is_none_or(|at| snapshot.at <= at));
    let mut snapshots = Vec::from_iter(fitting.clone().filter(|snapshot| is_named(snapshot)).cloned());
    let foreign = snapshots
        .extract_if(.., |snapshot| !snapshot.is_of_cluster(&origin) && !has_id(snapshot, name))
        .last();
    // The cluster from which this one was restored may still make backups.
    snapshots.sort_by_key(|snapshot| snapshot.origin == origin);
    let tasks = snapshots
        .iter()
        .filter_map(|snapshot| backup_info(&state, snapshot).task_id)
        .collect::<BTreeSet<_>>();
    if tasks.len() > 1
        || snapshots.iter().any(|snapshot| snapshot.subject.name() != snapshots[0].subject.name())
    {
        return Err(ApiError::conflict(format!(
            "{name} has several volumes: name one, or a backup from `clusterctl backups list`"
        )));
    }
    let when = at.map(|at| format!(" from {at} or earlier")).unwrap_or_default();
    let missing = || {
        // A removed app is known only by its group.
        let group = name.trim_matches('/').split('/').next().unwrap_or_default();
        let is_project =
            fitting.clone().any(|it| is_below(it, group) && it.subject.name() != format!("/{group}"));
        if is_project && foreign.is_none() && state.apps_below(&format!("/{group}")).next().is_none() {
            return ApiError::not_found(format!(
                "/{group} is not deployed, so it is not known which volumes {name} has. `clusterctl backups list /{group}` \
                 shows its backups, and `clusterctl backups restore /{group}` brings back all its shared volumes"
            ));
        }
        let other = foreign.map(|other| {
            format!(
                " by this cluster. To take that of another one, from {}, name it by its id, {:.8}",
                other.at, other.id
            )
        });
        let mut other = other.unwrap_or_default();
        if !api.cluster.token_group().is_root() {
            other += " that this token may see";
        }
        ApiError::not_found(format!(
            "{name} has no {kind} backup{when}{other}; `clusterctl backups list` shows all"
        ))
    };
    Ok((repository, snapshots.pop().ok_or_else(missing)?))
}

/// `POST /v1/backups/download`.
pub(crate) async fn download(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let (kind, path) = match request.query.flag("dump", false) {
        true => ("dump", DUMP_FILE),
        false => ("volume", request.query.get("path").unwrap_or_default()),
    };
    let (repository, snapshot) = choose(api, request, kind).await?;
    api.cluster.record_change().await;
    Ok(response::download(
        "application/octet-stream",
        repository.download(snapshot.id, path.to_owned()).await?,
    ))
}

/// Refuses to delete a volume whose backup somebody is waiting for.
pub(super) fn check_not_queued(state: &State, claim: &VolumeClaim) -> ApiResult<()> {
    let subject = subject_info(state, &BackupSubject::Volume(claim.key()));
    match subject.state == "pending" && claim.has_data {
        true => Err(ApiError::conflict(format!(
            "The backup of {0} has not finished, so nothing was deleted. `clusterctl volumes remove {0}` waits for it",
            subject.name
        ))),
        false => Ok(()),
    }
}

/// Refuses to forget an agent of a lost cluster until each of its volumes is restored or has failed: its app would start empty.
pub(super) fn check_not_restoring(state: &State, agent: &AgentId) -> ApiResult<()> {
    let claims =
        state.volumes_with_data().filter(|claim| claim.agent == *agent && state.awaits_backup(claim));
    let mut subjects = claims.map(|claim| subject_info(state, &BackupSubject::Volume(claim.key())));
    match subjects.find(|subject| subject.failure.is_none()) {
        Some(subject) => Err(ApiError::conflict(format!(
            "{} is being restored, and the agent is forgotten after that; `clusterctl backups` shows the progress",
            subject.name
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
