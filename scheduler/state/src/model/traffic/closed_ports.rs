//! A route switches only to a port that accepts connections.
//!
//! An agent connects to each TCP port of a task whose app has routes, and reports the port as closed until that has worked once.
//! These results lie among those of the task's readiness checks. They have three effects:
//!
//! * In a release, a new task is not ready while the port of a route is closed, so the old tasks keep the visitors. That holds only if
//!   there is a reason to expect the port: an old task listens for that route, or the release has given the route another port.
//!   After [`State::port_deadline`] the release fails.
//! * A route can also get another port without new tasks. While that is closed, each task keeps the port that it was started with.
//! * In every other case nothing is stopped, since the app may not be meant to listen yet. But if it passes its health checks and the port
//!   stays closed, its change is no success ([`State::wrong_port`]).

use base::time::Timestamp;
use spec::app::App;
use spec::app::routing::{AppRoute, AppRouting};
use spec::wire::{ReadinessReport, TaskReport};

use crate::model::{AppEntry, Condition, State, Task};
use crate::past::OldRule;

/// Time for a healthy task to open the port of a route. It is up, so the port is most likely wrong.
const WRONG_PORT_MILLIS: u64 = 20_000;
/// The same for a task without health checks, which may still be starting.
const LATE_PORT_MILLIS: u64 = 300_000;

/// Returns the index of the port to which a route leads in a definition, and what people call that port.
fn target(app: &App, route: &AppRoute) -> Option<(usize, String)> {
    if route.options.rules.as_ref().is_some_and(|rules| rules.redirect.is_some()) {
        return None;
    }
    let ports = app.ports();
    let index = route.port.find(&ports)?;
    let name = match (ports[index].container_port, ports[index].name) {
        (Some(number @ 1..), _) => format!("port {number}"),
        (_, Some(name)) => format!("the port `{name}`"),
        _ => format!("$PORT{index}"),
    };
    Some((index, name))
}

/// Like [`target`], for the definition's own route with the same address.
fn own_target(app: &App, route: &AppRoute) -> Option<(usize, String)> {
    target(app, AppRouting::of(app).routes.iter().find(|own| own.address == route.address)?)
}

fn complaint(port: &str, route: &AppRoute) -> String {
    format!("nothing listens on {port}, to which the route {} leads", route.address)
}

impl Task {
    fn is_port_closed(&self, index: usize) -> bool {
        self.readiness.iter().any(|result| result.closed_port() == Some(index))
    }

    fn has_closed_ports(&self) -> bool {
        self.readiness.iter().any(|result| result.closed_port().is_some())
    }

    /// Says which port the task has to open before it is ready, if there is one.
    pub fn awaited_port(&self) -> Option<&str> {
        let awaited = self.readiness.iter().find(|result| !result.ready && result.closed_port().is_some())?;
        Some(awaited.last_response.as_ref().map_or("", |(.., complaint)| complaint))
    }

    /// Returns the index of the port at which the task gets the traffic of a route of its app's current definition.
    pub(crate) fn routed_port(&self, route: &AppRoute) -> Option<usize> {
        let named = route.port.find(&self.app.ports());
        if named.is_some_and(|index| !self.is_port_closed(index)) {
            return named;
        }
        let own = own_target(&self.app, route).map(|(index, _)| index);
        own.filter(|index| !self.is_port_closed(*index)).or(named)
    }
}

impl State {
    /// Returns the closed ports of a report as the task keeps them. Those that it needn't wait for count as ready.
    pub(crate) fn closed_ports(&self, report: &TaskReport) -> Vec<ReadinessReport> {
        let closed = Vec::from_iter(report.readiness.iter().filter_map(ReadinessReport::closed_port));
        if closed.is_empty() || self.follows(OldRule::ClosedPortsServe) {
            return Vec::new();
        }
        let Some(task) = self.tasks.get(&report.task) else { return Vec::new() };
        let routes = if task.watched_since.is_some() { AppRouting::of(&task.app).routes } else { Vec::new() };

        let result = |index: usize| {
            let awaited = routes.iter().find_map(|route| {
                let (_, port) = target(&task.app, route).filter(|(routed, _)| *routed == index)?;
                let is_expected = self.has_moved(task, route) || self.is_served_by_old_task(task, route);
                is_expected.then(|| (0, String::new(), complaint(&port, route)))
            });
            ReadinessReport {
                ready: awaited.is_none(),
                last_response: awaited,
                ..ReadinessReport::of_closed_port(index)
            }
        };
        closed.into_iter().take(ReadinessReport::CLOSED_PORTS_MAX).map(result).collect()
    }

    /// Whether a route of a new task led to another port in the stable definition.
    fn has_moved(&self, task: &Task, route: &AppRoute) -> bool {
        let stable = self.app_of(&task.id).and_then(|entry| entry.stable_definition());
        match (stable.and_then(|stable| own_target(stable, route)), target(&task.app, route)) {
            (Some((_, before)), Some((_, now))) => before != now,
            _ => false,
        }
    }

    fn is_served_by_old_task(&self, task: &Task, route: &AppRoute) -> bool {
        let mut old =
            self.tasks_of(&task.app.id).filter(|old| old.is_outdated(&task.app) && old.is_serving());
        old.any(|old| own_target(&old.app, route).is_some_and(|(index, _)| !old.is_port_closed(index)))
    }

    /// Returns the time at which a new task that still waits for a port fails its release.
    pub fn port_deadline(&self, task: &Task) -> Option<Timestamp> {
        task.awaited_port()?;
        match task.health.iter().filter_map(|result| result.first_success).max() {
            Some(since) if task.is_healthy() => {
                Some(since.max(task.started_at?).plus_millis(WRONG_PORT_MILLIS))
            }
            _ => Some(task.started_at?.plus_millis(LATE_PORT_MILLIS)),
        }
    }

    /// Says which route of an app has been moved to a closed port without new tasks, so that these keep their earlier one.
    pub fn unswitched_route(&self, entry: &AppEntry) -> Option<String> {
        self.closed_route(entry, |task, route, index| task.routed_port(route) != Some(index))
    }

    /// Says which route of an app leads to a port that a serving task has not opened.
    pub fn unopened_route(&self, entry: &AppEntry) -> Option<String> {
        self.closed_route(entry, |task, _, _| task.is_serving())
    }

    /// Says which route of an app leads to a closed port although its tasks pass their health checks, and from when that counts as wrong.
    pub fn wrong_port(&self, entry: &AppEntry) -> Option<(String, Timestamp)> {
        if entry.app.health_checks.is_empty() {
            return None;
        }
        let complaint = self.unopened_route(entry)?;
        let closed = self.tasks_of(&entry.app.id).filter(|task| task.is_serving() && task.has_closed_ports());
        let healthy_since = closed.filter_map(|task| task.checks_passed_at.or(task.started_at)).max()?;
        Some((complaint, healthy_since.plus_millis(WRONG_PORT_MILLIS)))
    }

    fn closed_route(
        &self,
        entry: &AppEntry,
        counts: impl Fn(&Task, &AppRoute, usize) -> bool,
    ) -> Option<String> {
        self.public_routes(&entry.app.id).find_map(|route| {
            let (index, port) = target(&entry.app, route)?;
            let mut tasks = self.tasks_of(&entry.app.id).filter(|task| {
                task.condition == Condition::Running
                    && task.has_closed_ports()
                    && !task.is_outdated(&entry.app)
            });
            tasks
                .any(|task| task.is_port_closed(index) && counts(task, route, index))
                .then(|| complaint(&port, route))
        })
    }
}
