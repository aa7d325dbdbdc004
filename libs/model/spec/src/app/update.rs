//! Merges a partial update into the existing app (marathon.md section 1.1, `partialUpdate`): fields that the
//! update lacks stay, the others are replaced as a whole. Marathon drops `executorResources` and
//! `resourceLimits` if the update lacks them, and so restarts every task when an app is scaled; here they
//! stay too.

use std::collections::BTreeMap;

use super::model::*;
use super::normalize::unreachable_strategy;
use super::raw::{RawApp, RawContainer, RawDocker, RawLimit, RawLimits};

/// Returns `current` with the fields of `update`, ready to be completed and validated. Null means absent, so
/// no field can be cleared.
pub(super) fn merge(current: &App, mut update: RawApp) -> RawApp {
    update.fetch = update.fetch.map(|artifacts| with_known_checksums(artifacts, &current.fetch));
    // A strategy that becomes disabled has no time to keep.
    let is_disabled = update.unreachable_strategy == Some(UnreachableStrategy::Disabled);
    let stop_after_seconds = current.unreachable_strategy.stop_after_seconds().filter(|_| !is_disabled);
    let needs_default = has_default_strategy(current)
        && (update.indexed.is_some()
            || update.stop_after_seconds.is_some()
            || update.shared_volumes.is_some());
    let unreachable_strategy = Some(current.unreachable_strategy).filter(|_| !needs_default);
    // An app that begins to write to a shared volume must not do so with two tasks by default.
    let writes = |volumes: &[SharedVolume]| volumes.iter().any(|volume| !volume.read_only);
    let begins_to_write =
        !writes(&current.shared_volumes) && update.shared_volumes.as_deref().is_some_and(writes);
    let is_rolling = current.upgrade_strategy.minimum_health_capacity == 1.0
        && current.upgrade_strategy.maximum_over_capacity == 1.0;
    let keeps_strategy = !(begins_to_write && is_rolling) && update.half_strategy.is_none();
    let upgrade_strategy = keeps_strategy.then_some(current.upgrade_strategy);
    RawApp {
        upgrade_strategy: update.upgrade_strategy.or(upgrade_strategy),
        half_strategy: update.half_strategy,
        release: update.release.or(current.upgrade_strategy.release),
        stop_after_seconds: update.stop_after_seconds.or(stop_after_seconds),
        unreachable_strategy: update.unreachable_strategy.or(unreachable_strategy),
        ..update.or_current(current)
    }
}

/// Whether Marathon's part of `unreachableStrategy` is the default. An update may change fields on which that depends.
fn has_default_strategy(app: &App) -> bool {
    let strategy = app.unreachable_strategy;
    let default = unreachable_strategy(app.has_local_data(), app.indexed, strategy.stop_after_seconds());
    strategy.with_stop_after(None) == default
}

/// Adds the checksums of the current definition to artifacts without one. Clients of Marathon do not see them, and
/// send back what they have read.
pub(super) fn with_known_checksums(mut artifacts: Vec<Artifact>, current: &[Artifact]) -> Vec<Artifact> {
    // Of several with one URI the first counts. A document may have tens of thousands of them.
    let known = current.iter().rev().map(|artifact| (artifact.uri.as_str(), artifact.sha256.as_ref()));
    let known: BTreeMap<&str, Option<&String>> = known.collect();
    for artifact in artifacts.iter_mut().filter(|artifact| artifact.sha256.is_none()) {
        artifact.sha256 = known.get(artifact.uri.as_str()).copied().flatten().cloned();
    }
    artifacts
}

/// Returns a constraint in the form of documents.
pub(super) fn constraint_parts(constraint: Constraint) -> Vec<String> {
    let head = [constraint.field, constraint.operator.name().to_owned()];
    head.into_iter().chain(constraint.value).collect()
}

pub(super) fn constraints(constraints: Vec<Constraint>) -> Vec<Vec<String>> {
    constraints.into_iter().map(constraint_parts).collect()
}

pub(super) fn container(container: Container) -> RawContainer {
    let docker = |image| RawDocker { image, network: None, port_mappings: None, credential: false };
    RawContainer {
        kind: container.kind,
        docker: container.docker.map(docker),
        volumes: container.volumes,
        port_mappings: container.port_mappings,
        linux_info: container.linux_info,
    }
}

pub(super) fn limits(limits: ResourceLimits) -> RawLimits {
    let limit = |limit| match limit {
        Limit::Amount(amount) => RawLimit::Amount(amount),
        Limit::Unlimited => RawLimit::Text("unlimited".to_owned()),
    };
    RawLimits { cpus: limits.cpus.map(limit), mem: limits.mem.map(limit) }
}
