//! Finds volumes without a mirror whose machine is away, and whose data can be had from a backup or a copy.

use std::collections::BTreeSet;

use state::{Presence, Scheduling};

use super::{ClusterView, Problem, ProblemCause, ProblemKind, Severity};
use crate::reasons::{MirrorProblem, ProblemReason, Recovery, VolumeEvidence};

/// Returns one problem for each set of connected volumes, with the way on that loses least.
pub(super) fn problems(view: ClusterView<'_>) -> Vec<Problem> {
    let state = view.state;
    let evidence = VolumeEvidence { agents: view.agents, set_aside: view.set_aside, findings: &[] };
    let (mut found, mut covered) = (Vec::new(), BTreeSet::new());
    for claim in state.volumes_with_data().filter(|claim| evidence.is_away(state, &claim.agent)) {
        let Some(agent) = state.agents.get(&claim.agent) else { continue };
        let is_in_maintenance = agent.presence == Presence::NotLost
            && agent.scheduling != Scheduling::Eligible
            && agent.tasks.is_empty();
        if is_in_maintenance || covered.contains(&claim.key()) {
            continue;
        }
        let set = state.volume(claim);
        covered.extend(set.claims.iter().map(|claim| claim.key()));
        // Mirrors and offered copies have problems of their own.
        let has_offer = view.set_aside.iter().any(|copy| copy.is_offered && copy.volume == Some(claim.key()));
        let is_disk_dead = view.agents.is_disk_dead(&agent.id);
        if has_offer || set.snapshot().is_ok() || is_disk_dead && state.is_mirrored(claim) {
            continue;
        }
        let Some(recovery) = Recovery::all(state, evidence, claim, view.now).into_iter().next() else {
            continue;
        };

        let reason = if is_disk_dead {
            MirrorProblem::DeadDisk { recovery, obstacle: None }
        } else {
            MirrorProblem::Stranded { recovery, obstacle: None }
        };
        let severity = if set.tasks().next().is_some() { Severity::Critical } else { Severity::Warning };
        let (name, reason) = (claim.key().owner_id().to_owned(), ProblemReason::Mirror(reason));
        let problem = Problem::new(severity, ProblemKind::Volume, name, ProblemCause::DataAway, reason);
        found.push(Problem { host: Some(agent.info.hostname.clone()), ..problem });
    }
    found
}
