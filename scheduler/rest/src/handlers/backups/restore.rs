//! `POST /v1/backups/restore`: chooses the volumes and their backups, and switches them together.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use base::ids::AgentId;
use master::volumes::backups::RemoteRepository;
use spec::app::SharedVolume;
use spec::backups::{BackupSnapshot, BackupSubject};
use spec::task::volumes::VolumeKey;
use state::{BackupCommand, Command, Presence, State, VolumeClaim, VolumeCommand, VolumeStep};

use super::{choose, latest_time, named_volumes, visible_snapshots};
use crate::context::ApiContext;
use crate::handlers::{changes, volumes};
use crate::requests::request::ApiRequest;
use crate::responses::error::{ApiError, ApiResult};
use crate::responses::response;

/// At least one volume, each with the backup that it gets.
type Parts = Vec<(Arc<VolumeClaim>, BackupSnapshot)>;

pub(crate) async fn restore(api: &ApiContext, request: &ApiRequest) -> ApiResult {
    let to = volumes::named_target(api, request)?;
    let (name, into) = (request.query.get("name").unwrap_or_default(), request.query.get("into"));
    if into.is_none() && !name.is_empty() {
        refuse_members(&api.cluster.state(), name)?;
        create_missing(api, request, name, to.clone()).await?;
    }
    let state = api.cluster.state();
    let (repository, parts) = match several_volumes(&state, name)? {
        Some(claims) if into.is_some() => {
            let ids = ids(claims.iter().map(|claim| &**claim));
            return Err(ApiError::unprocessable(format!(
                "--into takes one volume at a time: name one of {ids}"
            )));
        }
        Some(claims) => choose_together(api, request, &claims).await?,
        None => {
            let (repository, snapshot) = choose(api, request, "volume").await?;
            if into.is_none() {
                refuse_members(&state, snapshot.subject.name())?;
            }
            let agent = to.clone().map_or_else(|| repository.worker(), Ok)?;
            let claim = destination(api, &snapshot.subject, into, agent).await?;
            (repository, vec![(claim, snapshot)])
        }
    };
    for (claim, _) in &parts {
        if let Some(lost) =
            state.agents.get(&claim.agent).filter(|agent| to.is_none() && agent.presence == Presence::Lost)
        {
            let other = state.agent_for_restore(claim).map_or("HOST".to_owned(), |id| state.host_of(&id));
            return Err(ApiError::conflict(format!(
                "Agent {} is lost. Make sure that its machine is off, and restore to another one with `--to {other}`",
                lost.info.hostname
            )));
        }
        volumes::check_answers(api, &claim.agent)?;
    }
    let (first, others) = (&parts[0].0, parts[1..].iter().map(|(claim, _)| claim.key()).collect());
    let transfer = volumes::begin_restore(api, first, others, to).await?;
    let snapshot_of =
        |volume: &VolumeKey| Some(parts.iter().find(|part| part.0.key() == *volume)?.1.id.clone());
    repository.restore_each(&transfer, snapshot_of).await?;
    note_inherited(api, &parts).await;
    let is_unused = first.shared_id().is_some() && state.apps_sharing(first).is_empty();
    // The restore has succeeded, whatever becomes of this.
    let all = match is_unused || into.is_some() {
        true => visible_snapshots(api).await.map(|(_, all)| all).unwrap_or_default(),
        false => Vec::new(),
    };
    let mut warnings = warnings(&state, &parts, into.map(|_| &all[..]));
    warnings.extend(left_behind(&parts, &all).filter(|_| into.is_none()));
    Ok(response::with_warnings(volumes::describe(api, first, StatusCode::OK)?, &warnings))
}

/// Refuses an app or a group with members that have backups: one that is restored would just catch up with the others.
fn refuse_members(state: &State, name: &str) -> ApiResult<()> {
    let path = format!("/{}", name.trim_matches('/'));
    let mut apps = state.app_by_path(&path).into_iter().chain(state.apps_in(&path)).map(|entry| &entry.app);
    let Some(app) = apps.find(|app| app.members && app.instances != 1 && app.backup_exclude.is_empty())
    else {
        return Ok(());
    };
    let dump = app.backup_dump.as_ref().map(|_| {
        format!(
            " Fetch its dump with `clusterctl backups restore {} --dump --file dump`, and load that.",
            app.id
        )
    });
    Err(ApiError::conflict(format!(
        "Nothing was restored: the members of {} would overwrite a restored one.{} Other volumes are restored by their names, and \
         that of one member with --into",
        app.id,
        dump.unwrap_or_default()
    )))
}

/// Records the backups from which new volumes were filled as theirs. They were made of earlier volumes with the same names.
async fn note_inherited(api: &ApiContext, parts: &Parts) {
    for (claim, snapshot) in parts {
        let is_of_predecessor = claim.shared_id() == Some(snapshot.subject.name())
            && snapshot.subject != BackupSubject::Volume(claim.key());
        if is_of_predecessor {
            let command =
                BackupCommand::Inherit { volume: claim.key(), at: snapshot.at, bytes: snapshot.bytes };
            let _made_up_for_by_the_next_round =
                api.cluster.unrestricted().propose(Command::Backup(command)).await;
        }
    }
}

/// Creates the shared volumes of an app or a group that have backups and do not exist, since they would start empty. Without apps,
/// as after `compose down -v`, it is not known which ones a group needs, so it gets all, on one machine.
async fn create_missing(
    api: &ApiContext,
    request: &ApiRequest,
    name: &str,
    to: Option<AgentId>,
) -> ApiResult<()> {
    let (state, path) = (api.cluster.state(), format!("/{}", name.trim_matches('/')));
    let apps = Vec::from_iter(state.app_by_path(&path).into_iter().chain(state.apps_in(&path)));
    let is_gone = apps.is_empty() && named_volumes(&state, name).is_empty();

    // Each with the agent of a volume that it has to be beside.
    let mut missing = BTreeMap::new();
    for app in apps.iter().map(|entry| &entry.app) {
        let Some(beside) = state.shared_claims(app).next() else { continue };
        let mut ids = app.shared_volume_ids();
        ids.retain(|id| state.shared_claim(id).is_none());
        ids.retain(|id| app.backup_exclude.iter().all(|name| app.shared_volume_id(name) != *id));
        missing.extend(ids.into_iter().map(|id| (id, beside.agent.clone())));
    }
    if missing.is_empty() && !is_gone {
        return Ok(());
    }

    let (repository, mut snapshots) = visible_snapshots(api).await?;
    state::keep_own_backups(&mut snapshots, &repository.origin());
    let at = latest_time(request)?;
    snapshots.retain(|snapshot| at.is_none_or(|at| snapshot.at <= at));
    let saved = snapshots.iter().filter_map(|snapshot| match &snapshot.subject {
        BackupSubject::Volume(key) => Some((key.shared_id()?, &snapshot.subject)),
        _ => None,
    });
    let saved = BTreeMap::from_iter(saved);

    if is_gone {
        let beside = state.shared_claims_in(&path).next().map(|claim| claim.agent.clone());
        let roomiest = state.agents.values().filter(|agent| agent.can_hold_trees() && !agent.is_cordoned());
        let roomiest = roomiest.max_by_key(|agent| agent.spare_mib()).map(|agent| agent.id.clone());
        let on = to.or(beside).or(roomiest).map_or_else(|| repository.worker(), Ok)?;
        for id in saved.keys() {
            let is_in_group = id.rsplit_once('/').is_some_and(|(group, _)| group == path);
            if is_in_group && state.shared_claim(id).is_none() {
                missing.insert((*id).to_owned(), on.clone());
            }
        }
    }

    for (id, on) in missing {
        if let Some(subject) = saved.get(id.as_str()) {
            destination(api, subject, None, on).await?;
        }
    }
    Ok(())
}

/// Returns the shared volumes of a group, of an app that has several, or of a list with commas. Only a volume's own id includes one
/// that is excluded from backups. `None`: the name is that of one volume or backup.
pub(super) fn several_volumes(state: &State, names: &str) -> ApiResult<Option<Vec<Arc<VolumeClaim>>>> {
    let mut claims = Vec::<Arc<VolumeClaim>>::new();
    for name in names.split(',') {
        let (path, mut own) = (format!("/{}", name.trim_matches('/')), named_volumes(state, name));
        let is_group = own.is_empty() && path != "/";
        own.extend(state.shared_claims_in(&path).filter(|_| is_group));
        let is_shared = !own.is_empty() && own.iter().all(|claim| claim.shared_id().is_some());
        if name == names && !(is_shared && (is_group || own.len() > 1)) {
            return Ok(None);
        }
        if !is_shared {
            return Err(ApiError::not_found(format!(
                "{name} has no shared volume, and only those are restored together; `clusterctl volumes` lists them. If its \
                 project is gone, restore that by its name"
            )));
        }
        own.retain(|claim| claim.shared_id() == Some(&path) || !state.is_excluded_from_backups(claim));
        own.retain(|claim| claims.iter().all(|known| known.task != claim.task));
        claims.extend(own.into_iter().cloned());
    }
    Ok(Some(claims))
}

/// Chooses among this cluster's backups so that volumes which belong together are of one instant.
async fn choose_together(
    api: &ApiContext,
    request: &ApiRequest,
    claims: &[Arc<VolumeClaim>],
) -> ApiResult<(RemoteRepository, Parts)> {
    let at = latest_time(request)?;
    let (repository, mut snapshots) = visible_snapshots(api).await?;
    let (state, origin) = (api.cluster.state(), repository.origin());
    snapshots.retain(|snapshot| {
        matches!(&snapshot.subject, BackupSubject::Volume(key) if key.shared_id().is_some())
            && at.is_none_or(|at| snapshot.at <= at)
    });
    state::keep_own_backups(&mut snapshots, &origin);
    let when = at.map(|at| format!(" from {at} or earlier")).unwrap_or_default();
    let has_backup = |claim: &VolumeClaim| state.whole_backup(claim, &[], &snapshots).is_some();
    let (saved, unsaved): (Vec<_>, Vec<_>) = claims.iter().partition(|claim| has_backup(claim));
    let saved_ids = ids(saved.iter().map(|claim| &***claim));
    if saved.is_empty() {
        return Err(ApiError::not_found(format!(
            "None of these volumes has a backup{when}; `clusterctl backups list` shows all"
        )));
    }
    // A volume that the apps have left behind is not needed for them to be whole.
    let is_mounted = |claim: &VolumeClaim| !state.apps_sharing(claim).is_empty();
    let has_apps = claims.iter().any(|claim| is_mounted(claim));
    if let Some(claim) = unsaved.iter().find(|claim| claim.has_data && (is_mounted(claim) || !has_apps)) {
        return Err(ApiError::conflict(format!(
            "{} has no backup{when}, so nothing was restored. To restore only the others, name them: {saved_ids}",
            claim.key().owner_id()
        )));
    }
    let all = Vec::from_iter(saved.iter().map(|claim| &***claim));
    let parts = saved
        .iter()
        .map(|&claim| Some((claim.clone(), state.whole_backup(claim, &all, &snapshots)?.clone())));
    let parts = parts.collect::<Option<_>>().ok_or_else(|| {
        ApiError::conflict(format!(
            "No backup{when} has the connected volumes among {saved_ids} at one instant, so nothing was restored. \
             `clusterctl backups list` shows those of each, which you can restore singly"
        ))
    })?;
    Ok((repository, parts))
}

fn ids<'a>(claims: impl Iterator<Item = &'a VolumeClaim>) -> String {
    Vec::from_iter(claims.filter_map(VolumeClaim::shared_id)).join(" ")
}

/// Says what the volumes have lost, and which connected ones are now of another time. `others`: all backups, if this one is of another
/// volume.
fn warnings(state: &State, parts: &Parts, others: Option<&[BackupSnapshot]>) -> Vec<String> {
    let mut lines = Vec::from_iter(parts.iter().map(|(claim, BackupSnapshot { id, at, .. })| {
        let of =
            claim.shared_id().filter(|_| parts.len() > 1).map(|id| format!(" of {id}")).unwrap_or_default();
        format!("the data{of} is that of backup {id:.8}, without the writes since {at}")
    }));
    let connected = state.connected_volumes(&parts[0].0);
    let is_left = |other: &&VolumeClaim| parts.iter().all(|(claim, _)| claim.task != other.task);
    let saved = || connected.iter().copied().filter(|other| !state.is_excluded_from_backups(other));
    let left = ids(saved().filter(is_left));
    if left.is_empty() {
        return lines;
    }
    let restored = &parts[0].1;
    let name_of = |id: &str| id.rsplit('/').next().map(str::to_owned);
    let advice = match others {
        None => format!(
            "`clusterctl backups restore {} --at {}` restores them as of one instant",
            ids(saved()),
            restored.at
        ),
        Some(all) => {
            let commands = left.split(' ').map(|id| {
                let mut together =
                    all.iter().filter(|it| (it.at, &it.origin) == (restored.at, &restored.origin));
                let own = together.find(|it| name_of(it.subject.name()) == name_of(id))?;
                Some(format!("clusterctl backups restore {:.8} --into {id}", own.id))
            });
            match commands.collect::<Option<Vec<_>>>() {
                Some(commands) => format!(
                    "For data of one instant, run `{}`, unless you have already",
                    commands.join(" && ")
                ),
                None => "`clusterctl backups list` shows which backups are of the same instant".to_owned(),
            }
        }
    };
    lines.insert(0, format!("its apps also mount {left}, which is unchanged. {advice}"));
    lines
}

/// Names the volumes that were saved at the same instant and are not restored, for a project whose apps no longer connect them.
fn left_behind<'a>(parts: &'a Parts, all: &'a [BackupSnapshot]) -> impl Iterator<Item = String> + 'a {
    let restored = &parts[0].1;
    let is_left = move |other: &&BackupSnapshot| {
        (other.at, &other.origin) == (restored.at, &restored.origin)
            && parts.iter().all(|(_, own)| own.id != other.id)
    };
    all.iter().filter(is_left).map(|BackupSnapshot { id, subject, .. }| {
        format!(
            "{} was saved together with it: run `clusterctl backups restore {id:.8}` before their apps start",
            subject.name()
        )
    })
}

/// Returns the volume that gets a backup. A shared one that is missing is created `on` an agent.
async fn destination(
    api: &ApiContext,
    subject: &BackupSubject,
    into: Option<&str>,
    on: AgentId,
) -> ApiResult<Arc<VolumeClaim>> {
    let BackupSubject::Volume(key) = subject else { return Err(ApiError::internal()) };
    let state = api.cluster.state();
    let name = into.unwrap_or(subject.name());
    let found = state
        .volumes
        .get(key)
        .filter(|_| into.is_none())
        .map_or_else(|| named_volumes(&state, name), |same| vec![same]);
    let is_path = name.starts_with('/') && name.split('/').skip(1).all(SharedVolume::is_name);
    match found[..] {
        [claim] => Ok(claim.clone()),
        [] if key.shared_id().is_some()
            && is_path
            && (into.is_none() || state.app_by_path(name).is_none()) =>
        {
            let command = VolumeCommand {
                volume: VolumeKey::first_of_shared(name),
                id: 0,
                step: VolumeStep::Create { on },
            };
            changes::execute(api, Command::Volume(command)).await?;
            api.cluster.state().shared_claim(name).cloned().ok_or_else(ApiError::internal)
        }
        [] => Err(ApiError::not_found(format!("{name} has no volume to restore into: deploy it first"))),
        _ => Err(ApiError::conflict(format!(
            "{name} has several volumes: pass one from `clusterctl volumes` as --into"
        ))),
    }
}
