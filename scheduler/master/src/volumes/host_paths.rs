//! The steps that backups, mirrors, moves and restores take for [anchors](spec::task::host_paths).
//!
//! Before a volume is read, [`link_host_paths`] has its agent read the directory in place of the empty anchor. A new copy is then
//! written like any other, below the agent's directory. `ServedTransfer::switch` has the agent check that it can go to the
//! path, and move it there once the tasks have stopped.

use std::path::Path;

use base::ids::AgentId;
use spec::task::host_paths::{HostPathObstacle, HostPlace, is_of_system, overlap};
use spec::task::volumes::VolumeKey;
use state::{
    Command, HostPathNote, Outcome, State, VolumeClaim, VolumeCommand, VolumeStep, VolumeTransferKind,
};
use transfer::{AgentCall, HostPathAction, HostPathCall, TransferBody, TransferError, TransferResult};

use super::served::{CopyOrigin, ServedTransfer, refused, target_of};
use crate::context::MasterContext;

/// The first version of the protocol with [`HostPathCall`].
const HOST_PATHS_SINCE: u16 = 13;
const ANSWER_BYTES_MAX: usize = 1024;

/// Whether an agent, and all masters, can handle the directories of anchors.
pub(super) fn are_known_to(state: &State, agent: &AgentId) -> bool {
    state.feature_level().reads_newest()
        && state.agents.get(agent).is_some_and(|agent| agent.info.protocol() >= HOST_PATHS_SINCE)
}

/// Links the anchors among these claims to their directories, and notes which have an obstacle.
pub async fn link_host_paths(cluster: &MasterContext, claims: &[VolumeClaim]) -> TransferResult<()> {
    for claim in claims {
        let state = cluster.state();
        let Some(path) = state.host_path_of(claim) else { continue };
        if !are_known_to(&state, &claim.agent) {
            if claim.carries_host_path() {
                return Err(too_old(&state, &claim.agent, &path));
            }
            continue;
        }

        let note = HostPathNote { obstacle: link(cluster, &state, claim, &path).await?, path };
        if claim.copies.host_path.as_ref() != Some(&note) {
            let command = VolumeCommand { volume: claim.key(), id: 0, step: VolumeStep::NoteHostPath(note) };
            let noted = cluster.propose(Command::Volume(command)).await;
            let outcome = noted.map_err(|error| TransferError::Unavailable(error.to_string()))?;
            if let Outcome::Refused(refusal) = outcome {
                return Err(refused(refusal));
            }
        }
    }
    Ok(())
}

async fn link(
    cluster: &MasterContext,
    state: &State,
    anchor: &VolumeClaim,
    path: &str,
) -> TransferResult<Option<HostPathObstacle>> {
    let copy = anchor.directory(anchor.copies.number);
    let place = match state.host_place(anchor, path) {
        Ok(place) => place,
        Err(obstacle) => {
            call(cluster, &anchor.agent, copy, HostPathAction::Unlink).await?;
            return Ok(Some(obstacle));
        }
    };

    let mut parts = state.paths_written_with(anchor);
    parts.retain(|part| part.starts_with(path));
    let action = HostPathAction::Link { place, parts, has_existed: anchor.carries_host_path() };
    Ok(call(cluster, &anchor.agent, copy, action).await?.into_json(ANSWER_BYTES_MAX).await?)
}

/// Links the volume of an archive. Fails if the archive would be that of an empty anchor.
pub(super) async fn link_for_archive(transfer: &ServedTransfer) -> TransferResult<()> {
    link_host_paths(&transfer.cluster, &[VolumeClaim::clone(&*transfer.claim()?)]).await?;
    let (state, claim) = (transfer.cluster.state(), transfer.claim()?);
    if !state.is_bare_anchor(&claim) {
        return Ok(());
    }
    let path = known_path(&state, &claim)?;
    Err(match claim.host_path_obstacle() {
        Some(obstacle) => refused(format!("{path} cannot be saved, since {obstacle}")),
        None => too_old(&state, &claim.agent, &path),
    })
}

impl ServedTransfer {
    /// Checks that the new copies of a transfer can go to their paths, and tells their agent that they are to.
    pub(super) async fn prepare_host_paths(&self, origin: CopyOrigin) -> TransferResult<()> {
        let (cluster, state) = (&*self.cluster, self.cluster.state());
        let parts = state.in_same_transfer(&*self.claim()?);
        for anchor in parts.iter().filter(|claim| state.is_anchor(claim)) {
            let (target, kind) = (target_of(anchor)?, kind_of(anchor));
            if kind == Some(VolumeTransferKind::Revert) {
                continue;
            }
            let path = known_path(&state, anchor)?;
            if kind != Some(VolumeTransferKind::Restore) && !anchor.carries_host_path() {
                check_is_there(cluster, anchor, &target.agent, &path).await?;
                continue;
            }

            let place = place_on(&state, anchor, &target.agent, &path)?;
            check_no_other_writer(&state, &parts, &target.agent, &place.path)?;
            let action = HostPathAction::Prepare { place, may_be_empty: origin == CopyOrigin::Directory };
            call(cluster, &target.agent, anchor.directory(target.number), action).await?;
        }
        Ok(())
    }

    /// Moves the prepared copies of a transfer to their paths. Its tasks must have stopped.
    pub(super) async fn put_host_paths_in_place(&self) -> TransferResult<()> {
        let state = self.cluster.state();
        for anchor in state.in_same_transfer(&*self.claim()?) {
            let target = target_of(&anchor)?;
            if !state.is_anchor(&anchor) || !are_known_to(&state, &target.agent) {
                continue;
            }
            let mut replaced = None;
            if anchor.has_data && anchor.agent == target.agent {
                replaced = Some(anchor.directory(anchor.copies.number));
            }
            let action = HostPathAction::PutInPlace { replaced, stopped: anchor.task.instance.clone() };
            call(&self.cluster, &target.agent, anchor.directory(target.number), action).await?;
        }
        Ok(())
    }
}

fn kind_of(claim: &VolumeClaim) -> Option<VolumeTransferKind> {
    claim.copies.transfer.as_ref().map(|transfer| transfer.kind)
}

fn known_path(state: &State, anchor: &VolumeClaim) -> TransferResult<String> {
    state.host_path_of(anchor).ok_or_else(|| {
        refused(format!(
            "{} stands for a directory of the machine, and no deployed service says which: run `clusterctl compose up` first",
            anchor.path()
        ))
    })
}

fn place_on(state: &State, anchor: &VolumeClaim, agent: &AgentId, path: &str) -> TransferResult<HostPlace> {
    if !are_known_to(state, agent) {
        return Err(too_old(state, agent, path));
    }
    state
        .host_place(anchor, path)
        .map_err(|obstacle| refused(format!("{path} is not replaced, since {obstacle}")))
}

/// Lets an anchor go without its directory only to a machine that has data at that path, which a person has then put there.
async fn check_is_there(
    cluster: &MasterContext,
    anchor: &VolumeClaim,
    agent: &AgentId,
    path: &str,
) -> TransferResult<()> {
    if anchor.host_path_obstacle() == Some(HostPathObstacle::NetworkShare) {
        return Ok(());
    }
    let answer =
        cluster.call_naming(agent, &AgentCall::HasData(path.to_owned()), TransferBody::default()).await?;
    if answer.into_json::<bool>(ANSWER_BYTES_MAX).await? {
        return Ok(());
    }
    let host = cluster.state().host_of(agent);
    Err(refused(format!(
        "Gantry has no copy of {path}, and {host} has nothing there: copy it yourself first"
    )))
}

/// Refuses to replace a directory under a task that the transfer does not stop.
fn check_no_other_writer(
    state: &State,
    parts: &[VolumeClaim],
    agent: &AgentId,
    path: &Path,
) -> TransferResult<()> {
    for task in state.tasks_on(agent) {
        let is_stopped = parts.iter().any(|claim| claim.is_mounted_by(task));
        let written = task.app.written_host_paths();
        if !is_stopped && written.iter().any(|other| !is_of_system(other) && overlap(other, path)) {
            // It may be of a group that the client must not see.
            return Err(refused(format!(
                "a task on {} writes to {} without this volume: stop that first",
                state.host_of(agent),
                path.display()
            )));
        }
    }
    Ok(())
}

fn too_old(state: &State, agent: &AgentId, path: &str) -> TransferError {
    refused(format!("copying {path} needs version 0.8 on {} and on all masters", state.host_of(agent)))
}

async fn call(
    cluster: &MasterContext,
    agent: &AgentId,
    copy: VolumeKey,
    action: HostPathAction,
) -> TransferResult {
    cluster
        .call_naming(agent, &AgentCall::HostPath(HostPathCall { copy, action }), TransferBody::default())
        .await
}
