//! Finds mirrors that are missing or old, and failovers that are due, impossible or have lost writes.

use state::{MirrorRefusal, Presence, Volume, VolumeClaim, VolumeRefusal, VolumeTransferKind};

use super::{ClusterView, EXPECTED_MILLIS, Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::volume_copies::VolumeFinding;
use crate::reasons::{ExpectedBack, MirrorProblem, ProblemReason, Recovery, RecoverySource};

/// How long a failover is reported.
const FAILOVER_SHOWN_MILLIS: u64 = 24 * 3_600_000;

/// Returns the problems of mirrors, and the recent failovers.
pub(super) fn problems(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    of_mirrors(view).chain(strains(view)).chain(view.state.volumes.iter().filter_map(move |(key, claim)| {
        let [from, at] = claim
            .copies
            .mirror
            .lost_period
            .filter(|[_, at]| view.now.millis_since(*at) < FAILOVER_SHOWN_MILLIS)?;
        let reason = ProblemReason::Mirror(MirrorProblem::FailedOver { from, at });
        let name = key.owner_id().to_owned();
        let problem =
            Problem::new(Severity::Notice, ProblemKind::Volume, name, ProblemCause::Failover, reason);
        Some(Problem { since: Some(at), ..problem })
    }))
}

/// Returns at most one problem for each set of volumes. Its host is the machine whose absence would explain it.
fn of_mirrors(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.state.mirror_sets().into_iter().filter_map(move |set| {
        let claim = set.first();
        let source = view.state.agents.get(&claim.agent)?;
        let is_dead = view.agents.is_disk_dead(&source.id);
        let is_away =
            is_dead || source.presence == Presence::Lost || view.agents.silent_seconds(&source.id).is_some();
        let reason = match () {
            () if claim.is_held() => awaited_stop(view, &set).filter(|_| is_away)?,
            () if is_dead => dead_disk(view, &set)?,
            () if is_away => without_source(view, &set)?,
            () => with_source(view, &set)?,
        };
        let agent =
            claim.copies.mirror.copies().next().filter(|_| !is_away).map_or(&source.id, |copy| &copy.agent);
        // It is named after the volume that matters most: one that is missing, and one that is worth a backup.
        let named = set
            .claims
            .iter()
            .min_by_key(|claim| (!is_missing(view, claim), view.state.is_excluded_from_backups(claim)))?;
        let name = named.key().owner_id().to_owned();
        let awaits_person = matches!(reason, MirrorProblem::Offered { .. } | MirrorProblem::Stranded { .. })
            && set.tasks().next().is_some();
        let problem = Problem::new(
            if is_dead || awaits_person || matches!(reason, MirrorProblem::Missing(_)) {
                Severity::Critical
            } else {
                Severity::Warning
            },
            ProblemKind::Volume,
            name,
            ProblemCause::Mirror,
            ProblemReason::Mirror(reason),
        );
        Some(Problem { host: Some(view.state.host_of(agent)), ..problem })
    })
}

fn findings<'a>(
    view: ClusterView<'a>,
    claim: &VolumeClaim,
) -> impl Iterator<Item = &'a VolumeFinding> + use<'a> {
    let key = claim.key();
    view.volume_findings.iter().filter(move |(volume, _)| *volume == key).map(|(_, finding)| finding)
}

fn is_missing(view: ClusterView<'_>, claim: &VolumeClaim) -> bool {
    findings(view, claim).any(|finding| *finding == VolumeFinding::Missing)
}

/// Returns the snapshots that are close to a limit of their file system.
fn strains(view: ClusterView<'_>) -> impl Iterator<Item = Problem> {
    view.volume_findings.iter().filter_map(move |(key, finding)| {
        let VolumeFinding::Strained(strain) = finding else { return None };
        let name = view.state.volumes.get(key)?.key().owner_id().to_owned();
        let reason = ProblemReason::Mirror(MirrorProblem::Strained(*strain));
        Some(Problem::new(Severity::Warning, ProblemKind::Volume, name, ProblemCause::SnapshotLimit, reason))
    })
}

fn obstacle(view: ClusterView<'_>, set: &Volume<'_>) -> Option<VolumeRefusal> {
    set.check_automatic(view.now).and_then(|()| Ok(set.check_leases()?)).err()
}

fn best_recovery(view: ClusterView<'_>, set: &Volume<'_>, is_away: bool) -> Option<Recovery> {
    let copy = Recovery::of_newest_copy(view.state, set, view.set_aside, is_away);
    copy.or_else(|| Recovery::of(view.state, set, is_away))
}

fn awaited_stop(view: ClusterView<'_>, set: &Volume<'_>) -> Option<MirrorProblem> {
    set.first().copies.transfer.as_ref().filter(|transfer| transfer.kind == VolumeTransferKind::Failover)?;
    let host = view.state.host_of(&set.tasks().next()?.agent);
    Some(MirrorProblem::AwaitsStop { host, recovery: Recovery::of_mirror(view.state, set, true)? })
}

fn dead_disk(view: ClusterView<'_>, set: &Volume<'_>) -> Option<MirrorProblem> {
    let obstacle = obstacle(view, set).filter(|_| set.failover().is_some());
    Some(MirrorProblem::DeadDisk { recovery: best_recovery(view, set, true)?, obstacle })
}

fn without_source(view: ClusterView<'_>, set: &Volume<'_>) -> Option<MirrorProblem> {
    let snapshot = set.snapshot().ok()?;
    let host = view.state.host_of(&snapshot.copy.agent);
    let Some(obstacle) = obstacle(view, set) else {
        let silent_seconds = view.agents.silent_seconds(&set.first().agent).unwrap_or(u64::MAX);
        return Some(MirrorProblem::AwaitsLease { host, back: ExpectedBack::of(set, silent_seconds) });
    };
    let obstacle = set.failover().map(|_| obstacle);
    let recovery = best_recovery(view, set, true)?;
    if recovery.origin != RecoverySource::Mirror || set.check_leases().is_err() {
        return Some(MirrorProblem::Stranded { recovery, obstacle });
    }
    Some(MirrorProblem::Offered { recovery, obstacle })
}

fn with_source(view: ClusterView<'_>, set: &Volume<'_>) -> Option<MirrorProblem> {
    let every_millis = u64::from(set.setting()?.policy.every_seconds) * 1000;
    let mirror = &set.first().copies.mirror;
    let taken_at = set.snapshot().ok().map(|snapshot| snapshot.taken_at);
    let is_lasting = |obstacle: &VolumeRefusal| {
        matches!(
            obstacle,
            VolumeRefusal::DoesNotFit { .. }
                | VolumeRefusal::Mirror(MirrorRefusal::NoLease(_) | MirrorRefusal::TooOld(_))
        )
    };
    let reason = if let Some(failure) = mirror.failure.clone() {
        let is_missing = set.claims.iter().any(|claim| is_missing(view, claim));
        let recovery = best_recovery(view, set, false).filter(|_| is_missing);
        recovery.map_or(MirrorProblem::Failed { failure, taken_at }, MirrorProblem::Missing)
    } else if mirror.target.is_none() && !view.state.agents.values().any(|agent| set.can_be_on(agent)) {
        MirrorProblem::NoAgent
    } else if let Some(at) =
        taken_at.filter(|at| view.now.millis_since(*at) > 2 * every_millis + EXPECTED_MILLIS)
    {
        MirrorProblem::Old(at)
    } else if let Some(obstacle) = obstacle(view, set).filter(is_lasting) {
        MirrorProblem::NotAutomatic(obstacle)
    } else if set.failover().is_some() && view.state.masters.len() == 1 {
        MirrorProblem::SingleMaster
    } else {
        let host = view.state.host_of(&mirror.target.as_ref()?.agent);
        let failure =
            set.claims.iter().flat_map(|claim| findings(view, claim)).find_map(|finding| match finding {
                VolumeFinding::NoImage(failure) => Some(failure.clone()),
                _ => None,
            })?;
        MirrorProblem::NoImage { host, failure }
    };
    Some(reason)
}
