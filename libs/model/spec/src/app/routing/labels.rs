//! Hands out the labels for load balancers, and collects the routes and warnings that follow from them.

use std::collections::BTreeMap;

use super::{AppRoute, AppRouting, BrokenRule};
use crate::app::model::App;
use crate::limits::ROUTES_MAX;
use crate::validation::violation::{Violation, shortened};

/// Number of warnings for one definition.
const WARNINGS_MAX: usize = 8;
pub(super) const MARATHON_LB: &str = "HAPROXY_";
pub(super) const TRAEFIK: &str = "traefik.";
/// Serving such a port would expose what the label protects.
pub(super) const RESTRICTS_ACCESS: &str = "restricts access in a way that the built-in load balancer cannot, so it ignores the labels for this port";

/// Whether a label is meant for marathon-lb or Traefik.
pub(in crate::app) fn is_routing_label(key: &str) -> bool {
    key.starts_with(MARATHON_LB)
        || key.get(..TRAEFIK.len()).is_some_and(|it| it.eq_ignore_ascii_case(TRAEFIK))
}

/// A label as the definition has it.
#[derive(Clone, Copy)]
pub(super) struct RoutingLabel<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a str,
}

pub(super) struct LabelReader<'a> {
    /// The labels that nothing has asked for yet. Traefik ignores case, so its keys are in lower case here.
    unread: BTreeMap<String, RoutingLabel<'a>>,
    found: AppRouting,
    /// Whether labels become rules. Masters of 0.4 make none, and all masters must agree on the routes.
    pub(super) has_rules: bool,
}

impl<'a> LabelReader<'a> {
    pub(super) fn new(app: &'a App, has_rules: bool) -> Self {
        let unread = app.labels.iter().filter(|(key, _)| is_routing_label(key)).map(|(key, value)| {
            let name = if key.starts_with(MARATHON_LB) { key.clone() } else { key.to_ascii_lowercase() };
            (name, RoutingLabel { key, value: value.trim() })
        });
        Self { unread: unread.collect(), found: AppRouting::default(), has_rules }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Returns the keys of the unread labels that begin with `prefix`.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let keys = self.unread.range(prefix.to_owned()..).map(|(key, _)| key);
        keys.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }

    pub(super) fn take(&mut self, key: &str) -> Option<RoutingLabel<'a>> {
        self.unread.remove(key)
    }

    /// Drops the labels that begin with `prefix`, without a warning.
    pub(super) fn skip(&mut self, prefix: &str) {
        for key in self.keys(prefix) {
            self.take(&key);
        }
    }

    /// Returns what `parse` makes of the value of a label, or warns that it is not what was `expected`.
    pub(super) fn parsed<T>(
        &mut self,
        label: RoutingLabel<'a>,
        expected: &str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        let parsed = parse(label.value);
        if parsed.is_none() {
            self.warn(label, &format!("has no effect: it must be {expected}"));
        }
        parsed
    }

    pub(super) fn warn(&mut self, label: RoutingLabel<'_>, message: &str) {
        self.push_warning(Violation::new(format!("/labels/{}", shortened(label.key)), message));
    }

    /// Notes a rule that cannot be applied, and without which no route may be served.
    pub(super) fn refuse<T>(&mut self, label: RoutingLabel<'_>, message: &str) -> Option<T> {
        let message = format!("keeps the routes of the labels from being served: it {message}");
        self.found.warnings.truncate(WARNINGS_MAX - 1);
        self.warn(label, &message);
        self.found.broken_rules.push(BrokenRule { key: label.key.to_owned(), message, is_invalid: false });
        None
    }

    /// Notes that the value of a rule's label is invalid.
    pub(super) fn note_invalid(&mut self, label: RoutingLabel<'_>, message: &str) {
        let rule = BrokenRule { key: label.key.to_owned(), message: message.to_owned(), is_invalid: true };
        self.found.broken_rules.extend((self.found.broken_rules.len() < WARNINGS_MAX).then_some(rule));
    }

    fn push_warning(&mut self, warning: Violation) {
        if self.found.warnings.len() < WARNINGS_MAX && !self.found.warnings.contains(&warning) {
            self.found.warnings.push(warning);
        }
    }

    /// Drops what was said about the labels of Traefik, and those that are unread.
    pub(super) fn leave_to_traefik(&mut self) {
        self.skip(TRAEFIK);
        self.found.warnings.retain(|warning| warning.path.contains(MARATHON_LB));
        self.found.broken_rules.retain(|rule| rule.key.starts_with(MARATHON_LB));
    }

    /// Returns how many more routes fit.
    pub(super) fn room(&self) -> usize {
        ROUTES_MAX - self.found.routes.len()
    }

    /// Adds routes, as long as there is room for them.
    pub(super) fn add(&mut self, routes: impl IntoIterator<Item = AppRoute>) {
        let mut routes = routes.into_iter();
        let room = self.room();
        self.found.routes.extend(routes.by_ref().take(room));
        if routes.next().is_some() {
            let message = format!("describe more than {ROUTES_MAX} routes, and only the first are served");
            self.push_warning(Violation::new("/labels", message));
        }
    }

    /// Returns what was found, with warnings for the unread labels.
    pub(super) fn finish(mut self) -> AppRouting {
        for label in std::mem::take(&mut self.unread).into_values() {
            self.warn(label, "has no effect in the built-in load balancer");
        }
        self.found
    }
}
