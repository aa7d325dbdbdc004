//! Finds transfers that keep a task stopped or have failed, and copies of volumes that wait for a person.

use state::{Presence, State, VolumeTransferKind, short_task};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::image_volumes;
use crate::measured::volume_copies::SetAsideCopy;
use crate::reasons::ProblemReason;

/// An emptied volume that had less is taken for a spool, and raises no alert.
const EMPTIED_WARNING_BYTES: u64 = 1 << 20;

/// Returns the problems of volumes.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    of_transfers(view).chain(of_copies(view))
}

fn of_transfers(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.volumes.iter().filter_map(move |(key, claim)| {
        let reason = match &claim.copies.transfer {
            // To cancel it would start no task there.
            Some(transfer)
                if transfer.kind == VolumeTransferKind::Failover
                    && view.agents.is_disk_dead(&claim.agent) =>
            {
                return None;
            }
            Some(transfer) if transfer.is_held => {
                ProblemReason::VolumeHeld { kind: transfer.kind, volume: short_task(&claim.task) }
            }
            _ => {
                let failure =
                    claim.recent_failure(view.now).filter(|_| !claim.copies.is_failure_dismissed)?;
                ProblemReason::TransferFailed { failure: failure.to_owned(), volume: short_task(&claim.task) }
            }
        };
        let name = key.owner_id().to_owned();
        Some(Problem::new(Severity::Warning, ProblemKind::Volume, name, ProblemCause::VolumeTransfer, reason))
    })
}

/// Names the newest of the copies that hold what tasks of an app have written outside their volumes.
pub fn changed_files(state: &State, copies: &[SetAsideCopy], app: &str) -> Option<ProblemReason> {
    let own = copies.iter().filter(|copy| copy.owner_name() == app);
    let mut changed = own.filter_map(|copy| Some((copy, copy.stored.label.writes.as_ref()?)));
    let (copy, writes) = changed.next()?;
    if state.shared_claim(app).is_some() && state.app_by_path(app).is_none() {
        let paths = writes.paths.clone();
        return Some(ProblemReason::ReplacedFiles { copy: copy.id(), paths, others: changed.count() });
    }
    if let Some(until) = copy.stored.label.expires_at()
        && image_volumes::landing(state, copy).is_some()
    {
        let path = writes.paths.concat();
        return Some(ProblemReason::LeftImageVolume {
            copy: copy.id(),
            path,
            until,
            others: changed.count(),
        });
    }
    Some(ProblemReason::ChangedFiles {
        copy: copy.id(),
        paths: writes.paths.clone(),
        others: changed.count(),
    })
}

/// Returns one problem for each owner, which names the copy that it needs or else its newest.
fn of_copies(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.set_aside.chunk_by(|one, other| one.owner_name() == other.owner_name()).filter_map(move |copies| {
        // Nobody can fetch, use or delete a copy on a lost machine. It is named again when its agent returns.
        let is_in_reach = |copy: &SetAsideCopy| {
            view.state.agents.get(&copy.agent).is_some_and(|agent| agent.presence != Presence::Lost)
        };
        // Every run may leave one, and none is expected to go on with it.
        let is_waiting = |copy: &&SetAsideCopy| copy.expires_at.is_none() && !copy.stored.label.is_of_run();
        let waiting = || copies.iter().filter(is_waiting).filter(|copy| is_in_reach(copy));
        let (severity, first) =
            waiting().map(|copy| (severity(copy), copy)).min_by_key(|(severity, _)| *severity)?;
        let copy = first.id();
        let host = view.state.agents.get(&first.agent)?.info.hostname.clone();
        let written_at = first.stored.content?.written_at;
        let others = waiting().count() - 1;
        let reason = match first.volume {
            _ if first.is_offered => ProblemReason::CopyOffered { copy, host, written_at },
            _ if first.stored.label.writes.is_some() => {
                changed_files(view.state, &Vec::from_iter(waiting().cloned()), first.owner_name())?
            }
            _ if let Some(emptied) = first.stored.label.emptied.clone() => {
                let command = command_to_recover(view.state, first, emptied.is_whole);
                ProblemReason::Emptied { copy, host, names: emptied.names, command, others }
            }
            Some(_) if first.is_former() => ProblemReason::FormerCopy { copy, host, written_at, others },
            _ => ProblemReason::UnknownCopy { copy, host, written_at, others },
        };
        let name = first.owner_name().to_owned();
        Some(Problem::new(severity, ProblemKind::Volume, name, ProblemCause::CopySetAside, reason))
    })
}

/// Returns the command line that brings back the files of a copy. `is_whole`: it has all volumes of its instance.
fn command_to_recover(state: &State, copy: &SetAsideCopy, is_whole: bool) -> String {
    let id = copy.id();
    let fetch = format!("clusterctl volumes backup {id} {id}.tar");
    match copy.volume.as_ref().and_then(|key| state.volumes.get(key)) {
        _ if !is_whole => fetch,
        // `volumes use` would take it away from the volumes that its tasks need on the same machine.
        Some(claim) if claim.agent != copy.agent && state.volume(claim).claims.len() > 1 => {
            format!("{fetch} && clusterctl volumes restore {} {id}.tar", short_task(&claim.task))
        }
        _ => format!("clusterctl volumes use {id}"),
    }
}

fn severity(copy: &SetAsideCopy) -> Severity {
    match &copy.stored.label.emptied {
        _ if copy.is_offered => Severity::Critical,
        // Many tasks keep only caches there, and the copy goes by itself.
        _ if copy.stored.label.writes.is_some() => Severity::Notice,
        Some(emptied) if emptied.bytes < EMPTIED_WARNING_BYTES => Severity::Notice,
        _ => Severity::Warning,
    }
}
