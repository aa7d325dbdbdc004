//! Rules about upgrades, unreachable agents, apps with persistent volumes, and labels with a special meaning
//! (marathon.md sections 2.1, 2.11 and 2.12).

use super::{Findings, ValidationInput, format_double};
use crate::app::model::*;
use crate::limits::STOP_AFTER_SECONDS_MAX;

const SINGLE_INSTANCE_LABEL: &str = "MARATHON_SINGLE_INSTANCE_APP";

pub(super) fn strategies(subject: ValidationInput<'_>, found: &mut Findings) {
    of_service(subject, found);
    single_instance(subject, found);
    migration(subject, found);
}

/// Checks the rules that pods have too.
pub(super) fn of_service(subject: ValidationInput<'_>, found: &mut Findings) {
    residency(subject, found);
    per_agent(subject, found);
    stop_after(subject, found);
    if let Some(UnreachableStrategy::Enabled {
        inactive_after_seconds: inactive,
        expunge_after_seconds: expunge,
        ..
    }) = subject.app.unreachable_strategy
        && inactive > expunge
    {
        let message = format!(
            "inactiveAfterSeconds ({inactive}) must be less or equal to expungeAfterSeconds, \
             which is {expunge}"
        );
        found.require(false, "/unreachableStrategy/inactiveAfterSeconds", message);
    }
}

/// Refuses what contradicts one instance on each agent.
fn per_agent(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    if app.per_agent != Some(true) {
        return;
    }
    let message = "cannot be combined with perAgent: instances come and go with their agents";
    found.require(app.indexed != Some(true), "/indexed", message);
    let message = "cannot be combined with mirror or failover: every other agent has a volume of its own";
    found.require(app.mirror.is_none() && app.failover.is_none(), "/perAgent", message);
    let message = "cannot be combined with perAgent: a canary would be a second instance on its agent";
    found.require(app.release.canary.unwrap_or(0) == 0, "/upgradeStrategy/canary", message);
    let is_exclusive =
        |it: &Volume| matches!(it, Volume::External { external, .. } if external.is_exclusive());
    let is_single = app.container.iter().flat_map(|container| &container.volumes).any(is_exclusive)
        || label(subject, SINGLE_INSTANCE_LABEL) == Some("true");
    let message =
        "is not for an app that may have only one instance, because of its label or its external volume";
    found.require(!is_single, "/perAgent", message);
}

/// Checks `stopAfterSeconds`; 0 turns it off.
fn stop_after(subject: ValidationInput<'_>, found: &mut Findings) {
    let path = "/unreachableStrategy/stopAfterSeconds";
    let Some(seconds) = subject.app.stop_after_seconds.filter(|seconds| *seconds > 0) else { return };
    let min = UnreachableStrategy::STOP_AFTER_SECONDS_MIN;
    let is_supported = (min..=STOP_AFTER_SECONDS_MAX).contains(&seconds);
    let message = format!("must be 0, or from {min} to {STOP_AFTER_SECONDS_MAX} seconds");
    found.require(is_supported, path, message);
    let is_disabled = subject.app.unreachable_strategy == Some(UnreachableStrategy::Disabled);
    let message =
        "has no meaning while unreachableStrategy is disabled: no other task takes the place of a lost one";
    found.require(!is_disabled, path, message);
}

fn residency(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    let declared = app.residency.is_some();
    let message = "App must contain persistent volumes and define residency";
    found.require(declared == app.has_persistent_volumes(), "/", message);
    if declared {
        let disabled = app.unreachable_strategy == Some(UnreachableStrategy::Disabled);
        let what = if app.pod.is_some() { "pods with persistent volumes" } else { "resident tasks" };
        found.require(disabled, "/", format!("unreachableStrategy must be disabled for {what}"));
    }
    if declared || app.indexed == Some(true) {
        resident_upgrade(subject, found);
    }
}

/// Checks that an upgrade starts no additional tasks, because two tasks cannot share one volume or one index.
pub(super) fn resident_upgrade(subject: ValidationInput<'_>, found: &mut Findings) {
    let over = subject.app.upgrade_strategy.map_or(0.0, |strategy| strategy.maximum_over_capacity);
    let message = format!("got {}, expected 0.0", format_double(over));
    found.require(over == 0.0, "/upgradeStrategy/maximumOverCapacity", message);
    no_canary(subject, found);
}

/// Checks that no canaries are started beside the tasks of an app that may have no additional ones.
fn no_canary(subject: ValidationInput<'_>, found: &mut Findings) {
    let canary = subject.app.release.canary.unwrap_or(0);
    found.require(canary == 0, "/upgradeStrategy/canary", format!("got {canary}, expected 0"));
}

fn label<'a>(subject: ValidationInput<'a>, name: &str) -> Option<&'a str> {
    let value = subject.app.labels.as_ref()?.get(name)?;
    Some(value.as_str()).filter(|value| !value.is_empty())
}

fn single_instance(subject: ValidationInput<'_>, found: &mut Findings) {
    if label(subject, SINGLE_INSTANCE_LABEL) != Some("true") {
        return;
    }
    let one = subject.app.instances.unwrap_or(1) <= 1;
    found.require(one, "/", "Single instance app may only have one instance");
    let message = "is not for an app that may have only one instance, because of its label";
    found.require(subject.app.autoscale.is_none(), "/autoscale", message);
    let Some(strategy) = subject.app.upgrade_strategy else {
        return;
    };
    let capacities = [
        ("minimumHealthCapacity", strategy.minimum_health_capacity),
        ("maximumOverCapacity", strategy.maximum_over_capacity),
    ];
    for (name, capacity) in capacities {
        let message = format!("got {}, expected 0.0", format_double(capacity));
        found.require(capacity == 0.0, format!("/upgradeStrategy/{name}"), message);
    }
    no_canary(subject, found);
}

fn migration(subject: ValidationInput<'_>, found: &mut Findings) {
    let Some(version) = label(subject, "DCOS_MIGRATION_API_VERSION") else {
        return;
    };
    let named = label(subject, "DCOS_PACKAGE_FRAMEWORK_NAME").is_some();
    let path = label(subject, "DCOS_MIGRATION_API_PATH").is_some();
    let message = "DCOS_PACKAGE_FRAMEWORK_NAME and DCOS_MIGRATION_API_PATH must be defined when using \
                   DCOS_MIGRATION_API_VERSION";
    found.require(version == "v1" && named && path, "/", message);
}
