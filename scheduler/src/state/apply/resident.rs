//! Checks changes of apps with persistent volumes: their resources, volumes and ports may not change, since
//! their tasks are bound to what was reserved for them (marathon.md section 2.12). These rules compare a
//! definition with the one before.

use std::collections::BTreeSet;

use spec::app::{App, DeclaredPort, HostPort, Volume};
use spec::{Violation, Violations};

use super::deploy::{ChangeKind, ChangedApp};
use crate::state::{RefusalReason, State};

const VOLUMES: &str = "Persistent volumes can not be changed!";
const RESOURCES: &str = "Services with persistent volumes configured may not change resource requirements. \
                         If you need to make this change, please create a new service.";
const HOST_PORTS: &str = "Services with persistent volumes configured may not change host ports. If you need \
                          to make this change, please create a new service.";

/// Checks every app that changes. `force` allows a change of the role, and nothing else. `is_revert`: the change takes a
/// deployment back.
pub(super) fn check(
    state: &State,
    changed: &[ChangedApp],
    force: bool,
    is_revert: bool,
) -> Result<(), RefusalReason> {
    let is_bound =
        |changed: &&ChangedApp| changed.kind != ChangeKind::Unchanged && !has_never_started(state, changed);
    let changed = changed.iter().filter(is_bound);
    let mut found = Vec::new();
    for (n, changed) in changed.enumerate() {
        if let Some(original) = changed.original() {
            let allowed =
                AllowedChanges { role: force, disk: may_change_disk(state, &changed.app, is_revert) };
            check_app(n, original, &changed.app, allowed, &mut found);
        }
    }
    Violations::check(found).map_err(RefusalReason::Invalid)
}

/// Whether nothing is reserved for an app yet, because its first deployment has found no place for a task: its document can
/// be corrected. Marathon refuses that, too.
fn has_never_started(state: &State, changed: &ChangedApp) -> bool {
    let id = &changed.app.id;
    state.feature_level().frees_unplaced_apps()
        && changed.stable_version.is_none()
        && state.tasks_of(id).next().is_none()
        && state.volume_claims(id).next().is_none()
}

/// Whether an app may change `disk`: its group requires that field, so the app must be able to add and to correct it. A revert
/// takes back only what was allowed.
fn may_change_disk(state: &State, app: &App, is_revert: bool) -> bool {
    state.feature_level().lets_resident_apps_change_disk()
        && (is_revert || state.group_that_limits_disk(app.id.as_str()).is_some())
}

/// What one change of an app may do, although others may not.
#[derive(Clone, Copy)]
struct AllowedChanges {
    role: bool,
    disk: bool,
}

fn check_app(n: usize, from: &App, to: &App, allowed: AllowedChanges, found: &mut Vec<Violation>) {
    let (old_volumes, new_volumes) = (persistent(from), persistent(to));
    if old_volumes.is_empty() && new_volumes.is_empty() {
        return;
    }
    let at = format!("/app({n})");
    let same_volumes = old_volumes.len() == new_volumes.len()
        && old_volumes.iter().all(|volume| new_volumes.contains(volume));
    let fixed = [
        ("cpus", from.cpus == to.cpus),
        ("mem", from.mem == to.mem),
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

fn persistent(app: &App) -> Vec<&Volume> {
    let volumes = app.container.iter().flat_map(|container| &container.volumes);
    volumes.filter(|volume| matches!(volume, Volume::Persistent { .. })).collect()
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
