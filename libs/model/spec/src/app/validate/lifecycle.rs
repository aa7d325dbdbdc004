//! Rules about `autoscale`, `restart`, `schedule`, `runToCompletion`, `mirror`, `failover` and `members`.

use super::{Findings, ValidationInput};
use crate::app::model::{Autoscale, RestartPolicy, Volume, VolumeMode};
use crate::limits::MEMBERS_MAX;

pub(super) fn lifecycle(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    app.autoscale.into_iter().for_each(|bounds| autoscale(subject, bounds, found));
    failover(subject, found);
    schedule(subject, found);
    members(subject, found);
    let message = "needs the field restart, since a task that is always started again never completes";
    found.require(app.run_to_completion != Some(true) || app.restart.is_some(), "/runToCompletion", message);
    let runs_once = app.restart.is_some_and(|restart| restart.policy == RestartPolicy::Never);
    let has_image = app.container.as_ref().is_some_and(|container| container.docker.is_some());
    let message = "needs an image, and the field restart with the policy NEVER";
    found.require(app.start_on_attach != Some(true) || runs_once && has_image, "/startOnAttach", message);
    let can_stay = has_image && app.restart_together != Some(true) && app.start_on_attach != Some(true);
    let message = "needs an image, and cannot be combined with restartTogether or startOnAttach";
    found.require(app.restart_in_place != Some(true) || can_stay, "/restartInPlace", message);
    let message = "needs an image, and cannot be combined with startOnAttach";
    found.require(app.hooks.is_none() || has_image && app.start_on_attach != Some(true), "/hooks", message);
    for path in app.secret_files.iter().flat_map(|files| files.keys()) {
        let mut volumes = app.container.iter().flat_map(|container| &container.volumes);
        let is_mounted = volumes.any(|it| matches!(it, Volume::Secret { .. }) && it.container_path() == path);
        let message = "needs an image, and each key has to be the containerPath of a secret's volume";
        found.require(has_image && is_mounted, "/secretFiles", message);
    }
    let has_host_path = app.container.iter().flat_map(|container| &container.volumes).any(
        |volume| matches!(volume, Volume::Host { host_path, mode: VolumeMode::Rw, .. } if host_path.starts_with('/')),
    );
    let message = "needs a volume with an absolute hostPath and the mode RW";
    found.require(app.propagate_mounts != Some(true) || has_host_path, "/propagateMounts", message);
    if let Some(conditions) = &app.dependency_conditions {
        let ids = app.dependencies.as_deref().unwrap_or_default();
        let is_same = ids.len() == conditions.len() && ids.iter().all(|id| conditions.contains_key(id));
        found.require(
            is_same,
            "/dependencyConditions",
            "must have exactly the absolute ids of the dependencies",
        );
    }
    let Some(restart) = app.restart else { return };
    let has_attempts = restart.attempts.is_some() && restart.policy == RestartPolicy::Never;
    found.require(!has_attempts, "/restart/attempts", "is only for the policy ON_FAILURE");
    for (name, is_set) in [
        ("perAgent", app.per_agent == Some(true)),
        // A finished instance gives up its index, which does no harm if the index only chooses among its data.
        (
            "indexed",
            app.indexed == Some(true) && !app.shared_volumes.iter().flatten().any(|mount| mount.per_instance),
        ),
        ("restartTogether", app.restart_together == Some(true)),
        ("autoscale", app.autoscale.is_some()),
    ] {
        found.require(
            !is_set,
            "/restart",
            format!("cannot be combined with {name}, whose tasks always restart"),
        );
    }
}

fn schedule(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    for (name, is_set) in [
        ("more than one instance", app.instances > Some(1)),
        ("perAgent", app.per_agent == Some(true)),
        ("autoscale", app.autoscale.is_some()),
        ("restartInPlace", app.restart_in_place == Some(true)),
        ("restartTogether", app.restart_together == Some(true)),
        ("runToCompletion", app.run_to_completion == Some(true)),
        ("startOnAttach", app.start_on_attach == Some(true)),
    ] {
        found.require(
            app.schedule.is_none() || !is_set,
            "/schedule",
            format!("cannot be combined with {name}"),
        );
    }
}

fn members(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    if app.members == Some(true) {
        found.require(app.has_persistent_volumes(), "/members", "needs a persistent volume");
        found.require(app.indexed == Some(true), "/members", "needs indexed");
        let is_plain = app.mirror.is_none()
            && app.failover.is_none()
            && app.shares_machine != Some(true)
            && !app.best_effort.unwrap_or(false);
        found.require(
            is_plain,
            "/members",
            "cannot be combined with mirror, failover, sharesMachine or bestEffort",
        );
    } else if app.primary_check.is_none() {
        return;
    }
    let most = app.instances.max(app.autoscale.map(|bounds| bounds.max));
    let message =
        format!("must be at most {MEMBERS_MAX} with members or primaryCheck, which also rules out perAgent");
    found.require(most <= Some(MEMBERS_MAX) && app.per_agent != Some(true), "/instances", message);
}

fn failover(subject: ValidationInput<'_>, found: &mut Findings) {
    let app = subject.app;
    let has_volumes = app.has_persistent_volumes() || app.has_shared_volumes();
    found.require(has_volumes || app.mirror.is_none(), "/mirror", "needs persistent or shared volumes");
    let Some(failover) = app.failover else { return };
    found.require(has_volumes, "/failover", "needs persistent or shared volumes");
    // The margin of the lease, and an election.
    const DETECTION_SECONDS: u32 = 15;
    let waited = app.mirror.unwrap_or_default().every_seconds + failover.lease_seconds + DETECTION_SECONDS;
    let least = waited.saturating_add(app.task_kill_grace_period_seconds.unwrap_or_default());
    let message = format!("must be at least {least}: a mirror may be that old when the lease is over");
    found.require(failover.max_age_seconds >= least, "/failover/maxAgeSeconds", message);
}

fn autoscale(subject: ValidationInput<'_>, bounds: Autoscale, found: &mut Findings) {
    let (app, Autoscale { min, max, cpu_percent, mem_percent, requests_per_second }) = (subject.app, bounds);
    found.require(min <= max, "/autoscale/max", format!("must be at least min, which is {min}"));
    let message = "needs at least one of cpuPercent, memPercent and requestsPerSecond";
    found.require(cpu_percent.or(mem_percent).or(requests_per_second).is_some(), "/autoscale", message);
    for (name, target, field, reserved) in
        [("cpuPercent", cpu_percent, "cpus", app.cpus), ("memPercent", mem_percent, "mem", app.mem)]
    {
        let message = format!("is a share of {field}, which must then be above 0");
        found.require(target.is_none() || reserved != Some(0.0), format!("/autoscale/{name}"), message);
    }
    let has_volumes = app.has_persistent_volumes() || app.has_external_volumes() || app.has_shared_volumes();
    found.require(
        !has_volumes,
        "/autoscale",
        "cannot be combined with persistent, external or shared volumes",
    );
    let message = "cannot be combined with perAgent, which has one instance on each agent";
    found.require(app.per_agent != Some(true), "/autoscale", message);
}
