//! The JSON of `GET /v1/volumes`: where persistent volumes are, how full they are, and their transfers.

use std::collections::{BTreeMap, BTreeSet};

use api::{MirrorInfo, VolumeCopyInfo, VolumeInfo, VolumeList, VolumeTransferInfo};
use base::ids::AgentId;
use base::time::Timestamp;
use diagnosis::measured::volume_copies::SetAsideCopy;
use serde::{Deserialize, Serialize};
use state::{Presence, ReplicaRole, State, VolumeClaim};

use super::texts;
use crate::lookup::agent_hostname;

/// What only the leader knows of the volumes of one instance.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeMeasurement {
    /// The disk space that they take.
    pub used_bytes: Option<u64>,
    /// The bytes that their transfer has sent, once it has its turn.
    pub sent_bytes: Option<u64>,
    /// The leader's time. That of the state stands still while nothing changes.
    pub at: Timestamp,
}

/// Lists all volumes. `measured` has them by their keys.
pub fn volume_list(state: &State, measured: &BTreeMap<String, VolumeMeasurement>) -> VolumeList {
    let volumes = state.volumes.iter().map(|(key, claim)| {
        volume_info(state, claim, measured.get(&key.to_string()).copied().unwrap_or_default())
    });
    VolumeList { granted: Vec::new(), volumes: volumes.collect() }
}

/// Describes the volumes of one instance, or a shared volume.
pub fn volume_info(state: &State, claim: &VolumeClaim, measured: VolumeMeasurement) -> VolumeInfo {
    let host = |agent: &AgentId| agent_hostname(state.agents.get(agent).map(AsRef::as_ref), agent).to_owned();
    let definition = state.definition_of_claim(claim).filter(|_| claim.shared_id().is_none());
    let (apps, key) = (state.apps_sharing(claim), claim.key());
    let mounts = apps.iter().flat_map(|entry| &entry.app.shared_volumes);
    let mounts = mounts.filter(|mount| key.shared_name() == Some(&mount.name));
    let targets: BTreeSet<&str> = mounts.map(|mount| mount.target.as_str()).collect();
    let volumes = || definition.iter().flat_map(|app| app.persistent_volumes());
    let index = definition.as_ref().filter(|app| app.indexed).map(|_| claim.index.to_string());
    let is_lost = state.agents.get(&claim.agent).is_none_or(|agent| agent.presence == Presence::Lost);
    VolumeInfo {
        task_id: claim.task.to_string(),
        owner: match (claim.shared_id(), claim.task.run()) {
            (Some(id), _) => id.to_owned(),
            (_, Some(run)) => run.job.to_string(),
            _ => claim.task.instance.owner.path(),
        },
        shared_by: claim.shared_id().map(|_| texts(apps.iter().map(|entry| &entry.app.id))),
        has_data: claim.shared_id().map(|_| claim.has_data),
        instance: claim.job_instance().map(str::to_owned).or(index),
        member: state.member_name(claim),
        rebuildable: state.is_of_member(claim).then(|| state.can_be_rebuilt(claim, |_| false)),
        host: host(&claim.agent),
        agent_id: claim.agent.to_string(),
        container_paths: texts(volumes().map(|(path, _)| path).chain(targets)),
        size: volumes().map(|(_, volume)| volume.size).fold(0, u64::saturating_add),
        used_bytes: measured.used_bytes,
        state: match state
            .tasks_with_volumes(claim)
            .iter()
            .any(|task| task.restart_stage() != spec::wire::RestartStage::Stopped)
        {
            _ if claim.is_released => "released",
            _ if is_lost => "lost",
            true => "used",
            false => "idle",
        }
        .into(),
        transfer: claim.copies.transfer.as_ref().map(|transfer| VolumeTransferInfo {
            kind: transfer.kind.name().into(),
            state: match measured.sent_bytes {
                _ if transfer.is_held => "held",
                Some(_) if !state.awaits_other_instance(claim) || transfer.kind.needs_client() => "copying",
                _ => "waiting",
            }
            .into(),
            to: transfer.target.as_ref().map(|target| host(&target.agent)),
            since: transfer.began_at,
            sent_bytes: measured.sent_bytes.unwrap_or_default(),
        }),
        previous_hosts: claim.copies.previous.iter().map(|copy| host(&copy.agent)).collect(),
        failure: claim.recent_failure(state.now).map(str::to_owned),
        mirror: mirror_info(state, claim, measured.at.max(state.now)),
    }
}

fn mirror_info(state: &State, claim: &VolumeClaim, now: Timestamp) -> Option<MirrorInfo> {
    if state.is_bare_anchor(claim) {
        return None;
    }
    let set = state.volume(claim);
    let mirror = &claim.copies.mirror;
    let every_seconds = set.setting().map(|setting| setting.policy.every_seconds);
    let copy = mirror.copies().next();
    let latest = mirror.latest.as_ref();
    (copy.is_some() || every_seconds.is_some()).then(|| MirrorInfo {
        host: copy.map(|copy| state.host_of(&copy.agent)),
        directory: copy.map(|copy| claim.directory(copy.number).directory_name()),
        taken_at: latest.map(|latest| latest.taken_at),
        age_seconds: latest.map(|latest| now.millis_since(latest.taken_at).div_ceil(1000)),
        sent_bytes: latest.map(|latest| latest.sent_bytes),
        pause_millis: latest.map(|latest| latest.pause_millis),
        every_seconds,
        automatic_failover: set.failover().is_some(),
        together: texts(set.claims[1..].iter().filter_map(VolumeClaim::shared_id)),
        newer_backup_at: latest
            .and(set.best_replica(None))
            .filter(|best| best.role == ReplicaRole::Backup)
            .and_then(|best| best.at),
        failure: mirror.failure.clone(),
    })
}

/// Describes a copy that is set aside.
pub fn copy_info(state: &State, copy: &SetAsideCopy) -> VolumeCopyInfo {
    let claim = copy.volume.as_ref().and_then(|volume| state.volumes.get(volume));
    let content = copy.stored.content.unwrap_or_default();
    VolumeCopyInfo {
        id: copy.id(),
        owner: copy.owner_name().to_owned(),
        task_id: claim.map(|claim| claim.task.to_string()),
        host: agent_hostname(state.agents.get(&copy.agent).map(AsRef::as_ref), &copy.agent).to_owned(),
        agent_id: copy.agent.to_string(),
        directory: copy.stored.directory.clone(),
        used_bytes: content.bytes,
        written_at: content.written_at,
        state: match copy.expires_at {
            _ if copy.stored.label.is_incomplete => "incomplete",
            Some(_) => "replaced",
            None => "kept",
        }
        .into(),
        expires_at: copy.expires_at.or(copy.stored.label.expires_at()),
        offered: copy.is_offered,
        written_by: copy.stored.label.writes.as_ref().map(|writes| writes.task.to_string()),
        paths: copy.stored.label.writes.iter().flat_map(|writes| writes.paths.clone()).collect(),
    }
}
