//! Assigns service ports, the numbers by which load balancers know an app, the same for all its tasks: a 0 in a definition is
//! replaced by a free port (marathon.md section 2.4). If none is free, the 0 stays, and the app runs without one. Also keeps the
//! index of the ports that apps have.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use spec::app::App;

use crate::model::apps::definition_changes::{ChangeKind, compare};
use crate::model::{PutApp, RefusalReason, SERVICE_PORTS, State};
use crate::past::OldRule;

/// Returns the definitions of a change with their service ports assigned. An app first gets back the ports
/// that it had; after that the lowest port that is neither in the state nor in the change.
pub(in crate::apply) fn assign(
    state: &State,
    put: Vec<PutApp>,
    range: &RangeInclusive<u16>,
) -> Result<Vec<Arc<App>>, RefusalReason> {
    let mut apps: Vec<Arc<App>> = put.into_iter().map(|put| put.app.0).collect();
    for app in apps.iter_mut().filter(|app| wants_ports(app)) {
        let Some(original) = state.app(&app.id) else { continue };
        let mut former = former_ports(app, &original.app, range);
        set_ports(app, || former.pop_front());
    }
    // Most changes end here, without a search for free ports.
    if !apps.iter().any(|app| wants_ports(app)) {
        return Ok(apps);
    }
    let may_lack_ports = !state.follows(OldRule::ServicePortsForAll);
    let named = apps.iter().flat_map(|app| service_ports(app)).collect();
    let mut free = free_ports(state, range, named);
    for app in apps.iter_mut().filter(|app| wants_ports(app)) {
        let original = state.app(&app.id).map(|entry| &*entry.app);
        if may_lack_ports && original.is_some_and(|original| lacks_the_same_ports(app, original)) {
            continue;
        }
        set_ports(app, || free.next());
        if wants_ports(app) && !may_lack_ports {
            return Err(RefusalReason::NoServicePort(*range.start(), u32::from(*range.end()) + 1));
        }
    }
    Ok(apps)
}

/// Replaces each 0 by the next port, as long as there is one.
fn set_ports(app: &mut Arc<App>, next: impl FnMut() -> Option<u16>) {
    let ports = service_ports_mut(Arc::make_mut(app)).filter(|port| **port == 0);
    ports.zip(std::iter::from_fn(next)).for_each(|(port, next)| *port = next);
}

/// Whether the app was accepted without some of its ports, and the change replaces none of its tasks. A port
/// is then not assigned either, because that would replace them.
fn lacks_the_same_ports(app: &App, original: &App) -> bool {
    wants_ports(app) && compare(&mut app.clone(), original) != ChangeKind::Upgraded
}

fn wants_ports(app: &App) -> bool {
    declared_service_ports(app).any(|port| port == 0)
}

/// Returns the ports of the range that the app had and that its new definition does not name.
fn former_ports(app: &App, original: &App, range: &RangeInclusive<u16>) -> VecDeque<u16> {
    let named: BTreeSet<u16> = service_ports(app).collect();
    service_ports(original).filter(|port| range.contains(port) && !named.contains(port)).collect()
}

/// Returns the ports of the range that no app has and that are not `named`, lowest first. Ports in use are read in order
/// beside the range, because there may be thousands before the first free one.
fn free_ports(state: &State, range: &RangeInclusive<u16>, named: BTreeSet<u16>) -> impl Iterator<Item = u16> {
    let (first, last) = (*range.start(), *range.end());
    let mut used = state.service_ports.range(first..).map(|(port, _)| *port).peekable();
    (first.max(1)..=last).filter(move |port| used.next_if_eq(port).is_none() && !named.contains(port))
}

/// Returns the assigned service ports of an app, in order.
pub(crate) fn service_ports(app: &App) -> impl Iterator<Item = u16> {
    declared_service_ports(app).filter(|port| *port != 0)
}

/// Returns the service ports of an app in the order of [`App::ports`], 0 for those that are not assigned. Pods have none.
fn declared_service_ports(app: &App) -> impl Iterator<Item = u16> {
    let on_host = app.is_host_mode();
    let definitions = app.port_definitions.iter().flatten().filter(move |_| on_host);
    let mappings = app.container.iter().flat_map(|container| container.port_mappings.iter().flatten());
    let mappings = mappings.filter(move |_| !on_host).map(|mapping| mapping.service_port);
    let has_ports = !app.is_pod();
    definitions.map(|definition| definition.port).chain(mappings).filter(move |_| has_ports)
}

fn service_ports_mut(app: &mut App) -> Box<dyn Iterator<Item = &mut u16> + '_> {
    if app.is_host_mode() {
        let definitions = app.port_definitions.iter_mut().flatten();
        return Box::new(definitions.map(|definition| &mut definition.port));
    }
    let mappings = app.container.iter_mut().filter_map(|container| container.port_mappings.as_mut());
    Box::new(mappings.flatten().map(|mapping| &mut mapping.service_port))
}

impl State {
    /// Returns a definition with the service ports that it gets when it is deployed; `None` if it would be refused.
    pub fn with_service_ports(&self, app: App) -> Option<Arc<App>> {
        let (first, last) = SERVICE_PORTS;
        assign(self, vec![PutApp::replacing_current(self, app)], &(first..=last)).ok()?.pop()
    }

    /// Updates the index for an app that is created, changed or removed.
    pub(crate) fn index_service_ports(&mut self, before: Option<&App>, after: Option<&App>) {
        if before.into_iter().flat_map(service_ports).eq(after.into_iter().flat_map(service_ports)) {
            return;
        }
        for port in before.into_iter().flat_map(service_ports) {
            match self.service_ports.get(&port).copied().unwrap_or_default() {
                0 | 1 => self.service_ports.remove(&port),
                users => self.service_ports.insert(port, users - 1),
            };
        }
        for port in after.into_iter().flat_map(service_ports) {
            *self.service_ports.entry(port).or_default() += 1;
        }
    }
}
