//! Checks changes of apps with persistent volumes, whose tasks are bound to what was reserved for them (marathon.md section
//! 2.12). Marathon lets neither their resources, volumes nor ports change. Here they can be resized in place if their agents
//! have the capacity. These rules compare a definition with the one before.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::AgentId;
use spec::app::{App, DeclaredPort, HostPort, Volume};
use spec::{Resources, Violation, Violations};

use crate::apply::apps::deploy_plan::ChangedApp;
use crate::feasibility::ResourceKind;
use crate::model::apps::definition_changes::ChangeKind;
use crate::model::{RefusalReason, State};
use crate::past::OldRule;

const VOLUMES: &str = "Persistent volumes can not be changed!";
const RESOURCES: &str = "Services with persistent volumes configured may not change resource requirements. \
                         If you need to make this change, please create a new service.";
const HOST_PORTS: &str = "Services with persistent volumes configured may not change host ports. If you need \
                          to make this change, please create a new service.";

/// What is known of a change besides its definitions.
#[derive(Clone, Copy)]
pub(in crate::apply) struct ResidentChange {
    /// Allows a change of the role, and nothing else.
    pub(in crate::apply) force: bool,
    /// Whether the change takes a deployment back.
    pub(in crate::apply) is_revert: bool,
    /// Whether CPU, memory, disk and the size of volumes may change.
    pub(in crate::apply) may_resize: bool,
}

/// Checks every app that changes.
pub(in crate::apply) fn check(
    state: &State,
    changed: &[ChangedApp],
    change: ResidentChange,
) -> Result<(), RefusalReason> {
    let is_bound =
        |changed: &&ChangedApp| changed.kind != ChangeKind::Unchanged && !has_never_started(state, changed);
    let mut found = Vec::new();
    for (n, changed) in changed.iter().filter(is_bound).enumerate() {
        if let Some(original) = changed.original() {
            let disk = change.may_resize || may_change_disk(state, &changed.app, change.is_revert);
            let allowed = AllowedChanges { role: change.force, disk, size: change.may_resize };
            check_app(n, original, &changed.app, allowed, &mut found);
        }
    }
    if change.may_resize && found.is_empty() {
        found = missing_capacity(state, changed);
    }
    Violations::check(found).map_err(RefusalReason::Invalid)
}

/// Returns what agents lack for the apps that grow. If the change was accepted all the same, a task would be stopped whose
/// successor cannot start.
fn missing_capacity(state: &State, changed: &[ChangedApp]) -> Vec<Violation> {
    let mut taken: BTreeMap<&AgentId, Resources> = BTreeMap::new();
    let mut found = Vec::new();
    for ChangedApp { app, .. } in changed.iter().filter(|changed| is_resized(changed)) {
        let mut growth: BTreeMap<&AgentId, Resources> = BTreeMap::new();
        for claim in state.volume_claims(&app.id).filter(|claim| !claim.is_released) {
            let sum = growth.entry(&claim.agent).or_default();
            *sum = sum.plus(&app.resources_with_volumes().minus(&claim.reserved));
        }
        for (id, more) in growth {
            let Some(agent) = state.agents.get(id) else { continue };
            let taken = taken.entry(id).or_default();
            let free = agent.free().minus(taken);
            *taken = taken.plus(&more);
            found.extend(ResourceKind::lacking(&more, &free).map(|kind| {
                let message = format!(
                    "{} needs another {} on agent {}, which holds its volumes and has {} free. Ask for less, or free up \
                     capacity on that agent",
                    app.id,
                    kind.with_unit(&more),
                    agent.info.hostname,
                    kind.number(&free)
                );
                Violation::new(format!("/{}", kind.field()), message)
            }));
        }
    }
    found
}

/// Whether the change gives an app with persistent volumes other resources.
pub(in crate::apply) fn is_resized(changed: &ChangedApp) -> bool {
    let differs = |original: &App| original.resources_with_volumes() != changed.app.resources_with_volumes();
    changed.app.has_persistent_volumes() && changed.original().is_some_and(differs)
}

/// Whether nothing is reserved for an app yet, because its first deployment has found no place for a task: its document can
/// be corrected. Marathon refuses that, too.
fn has_never_started(state: &State, changed: &ChangedApp) -> bool {
    let id = &changed.app.id;
    !state.follows(OldRule::UnwatchedReleases)
        && changed.stable_version.is_none()
        && state.tasks_of(id).next().is_none()
        && state.volume_claims(id).next().is_none()
}

/// Whether an app may change `disk`: its group requires that field, so the app must be able to add and to correct it. A revert
/// takes back only what was allowed.
fn may_change_disk(state: &State, app: &App, is_revert: bool) -> bool {
    is_revert || state.group_that_limits_disk(app.id.as_str()).is_some()
}

/// What one change of an app may do, although others may not.
#[derive(Clone, Copy)]
struct AllowedChanges {
    role: bool,
    disk: bool,
    /// CPU, memory and the size of volumes.
    size: bool,
}

fn check_app(n: usize, from: &App, to: &App, allowed: AllowedChanges, found: &mut Vec<Violation>) {
    let (old_volumes, new_volumes) = (persistent(from, allowed), persistent(to, allowed));
    if old_volumes.is_empty() && new_volumes.is_empty() {
        return;
    }
    let at = format!("/app({n})");
    let same_volumes = old_volumes.len() == new_volumes.len()
        && old_volumes.iter().all(|volume| new_volumes.contains(volume));
    let fixed = [
        ("cpus", allowed.size || from.cpus == to.cpus),
        ("mem", allowed.size || from.mem == to.mem),
        ("disk", allowed.disk || from.disk == to.disk),
        ("gpus", from.gpus == to.gpus),
        ("devices", from.devices == to.devices),
        ("indexed", from.indexed == to.indexed),
        ("requirePorts", from.require_ports == to.require_ports),
    ];
    let mut need = |holds: bool, path: String, message: &str| {
        if !holds {
            found.push(Violation::new(path, message));
        }
    };
    need(same_volumes, at.clone(), VOLUMES);
    for (field, same) in fixed {
        need(same, format!("{at}/{field}"), RESOURCES);
    }
    need(same_host_ports(&from.ports(), &to.ports()), at, HOST_PORTS);
    need(allowed.role || from.role == to.role, "/role".to_owned(), &role_message(&from.role, &to.role));
}

/// Returns the persistent volumes without what may change. Their size is only reserved, so data outlasts a smaller one.
fn persistent(app: &App, allowed: AllowedChanges) -> Vec<Volume> {
    let volumes = app.container.iter().flat_map(|container| &container.volumes);
    let mut volumes: Vec<Volume> =
        volumes.filter(|volume| matches!(volume, Volume::Persistent { .. })).cloned().collect();
    for volume in volumes.iter_mut().filter(|_| allowed.size) {
        if let Volume::Persistent { persistent, .. } = volume {
            persistent.size = 0;
        }
    }
    volumes
}

/// Compares host ports as sets, as Marathon does: ports for which any host port will do are equal.
fn same_host_ports(from: &[DeclaredPort<'_>], to: &[DeclaredPort<'_>]) -> bool {
    let asked = |ports: &[DeclaredPort<'_>]| -> BTreeSet<HostPort> {
        ports.iter().map(|port| port.host).filter(|host| *host != HostPort::None).collect()
    };
    asked(from) == asked(to)
}

fn role_message(from: &str, to: &str) -> String {
    format!(
        "It is not possible to change the role for existing reservations. If you proceed with this change, all \
         existing instances will continue to run under the previous role, {from}. Only new instances will be \
         allocated with the new role, {to}. In order to continue, retry your request with ?force=true"
    )
}
