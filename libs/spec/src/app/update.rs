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
pub(super) fn merge(current: &App, update: RawApp) -> RawApp {
    let fetch = update.fetch.map(|artifacts| with_known_checksums(artifacts, &current.fetch));
    // A strategy that becomes disabled has no time to keep.
    let is_disabled = update.unreachable_strategy == Some(UnreachableStrategy::Disabled);
    let stop_after_seconds = current.unreachable_strategy.stop_after_seconds().filter(|_| !is_disabled);
    let needs_default =
        has_default_strategy(current) && (update.indexed.is_some() || update.stop_after_seconds.is_some());
    let unreachable_strategy = Some(current.unreachable_strategy).filter(|_| !needs_default);
    let constraints = || current.constraints.iter().cloned().map(constraint_parts).collect();
    RawApp {
        id: Some(current.id.as_str().to_owned()),
        accepted_resource_roles: update
            .accepted_resource_roles
            .or_else(|| current.accepted_resource_roles.clone()),
        args: or_current(update.args, &current.args),
        backoff_factor: update.backoff_factor.or(Some(current.backoff_factor)),
        backoff_seconds: update.backoff_seconds.or(Some(current.backoff_seconds)),
        check: update.check.or_else(|| current.check.clone()),
        cmd: update.cmd.or_else(|| current.cmd.clone()),
        constraints: update.constraints.or_else(|| Some(constraints())),
        container: update.container.or_else(|| current.container.clone().map(container)),
        cpus: update.cpus.or(Some(current.cpus)),
        dependencies: or_current(update.dependencies, &current.dependencies),
        devices: or_current(update.devices, &current.devices),
        disk: update.disk.or(Some(current.disk)),
        env: or_current(update.env, &current.env),
        executor: or_current(update.executor, &current.executor),
        executor_resources: update.executor_resources.or(current.executor_resources),
        fetch: or_current(fetch, &current.fetch),
        gpus: update.gpus.or(Some(current.gpus)),
        health_checks: or_current(update.health_checks, &current.health_checks),
        indexed: update.indexed.or(Some(current.indexed)),
        instances: update.instances.or(Some(current.instances)),
        ip_address: None,
        kill_selection: update.kill_selection.or(Some(current.kill_selection)),
        labels: or_current(update.labels, &current.labels),
        max_launch_delay_seconds: update.max_launch_delay_seconds.or(Some(current.max_launch_delay_seconds)),
        mem: update.mem.or(Some(current.mem)),
        networks: or_current(update.networks, &current.networks),
        port_definitions: update.port_definitions.or_else(|| current.port_definitions.clone()),
        ports: None,
        readiness_checks: or_current(update.readiness_checks, &current.readiness_checks),
        release: update.release.or(current.upgrade_strategy.release),
        require_ports: update.require_ports.or(Some(current.require_ports)),
        residency: update.residency.or(current.residency),
        resource_limits: update.resource_limits.or_else(|| current.resource_limits.clone().map(limits)),
        role: or_current(update.role, &current.role),
        secrets: or_current(update.secrets, &current.secrets),
        stop_after_seconds: update.stop_after_seconds.or(stop_after_seconds),
        task_kill_delay_seconds: update.task_kill_delay_seconds.or(current.task_kill_delay_seconds),
        task_kill_grace_period_seconds: update
            .task_kill_grace_period_seconds
            .or(current.task_kill_grace_period_seconds),
        tty: update.tty.or(current.tty),
        unreachable_strategy: update.unreachable_strategy.or(unreachable_strategy),
        upgrade_strategy: update.upgrade_strategy.or(Some(current.upgrade_strategy)),
        uris: None,
        user: update.user.or_else(|| current.user.clone()),
        version: None,
    }
}

/// Returns the value of the update, or else a copy of the current one.
fn or_current<T: Clone>(updated: Option<T>, current: &T) -> Option<T> {
    updated.or_else(|| Some(current.clone()))
}

/// Whether Marathon's part of `unreachableStrategy` is the default. An update may change fields on which that depends.
fn has_default_strategy(app: &App) -> bool {
    let strategy = app.unreachable_strategy;
    let default =
        unreachable_strategy(app.has_persistent_volumes(), app.indexed, strategy.stop_after_seconds());
    strategy.with_stop_after(None) == default
}

/// Adds the checksums of the current definition to artifacts without one. Clients of Marathon do not see them, and
/// send back what they have read.
fn with_known_checksums(mut artifacts: Vec<Artifact>, current: &[Artifact]) -> Vec<Artifact> {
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

fn container(container: Container) -> RawContainer {
    let docker = |image| RawDocker { image, network: None, port_mappings: None, credential: false };
    RawContainer {
        kind: container.kind,
        docker: container.docker.map(docker),
        volumes: container.volumes,
        port_mappings: container.port_mappings,
        linux_info: container.linux_info,
    }
}

fn limits(limits: ResourceLimits) -> RawLimits {
    let limit = |limit| match limit {
        Limit::Amount(amount) => RawLimit::Amount(amount),
        Limit::Unlimited => RawLimit::Text("unlimited".to_owned()),
    };
    RawLimits { cpus: limits.cpus.map(limit), mem: limits.mem.map(limit) }
}
