//! The names of instances, which are known before these run: `worker-2` of a job with roles, `2` of an app.

use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use base::ids::TaskId;
use imbl::OrdMap;
use spec::dns::names;

/// The task of an instance, which may not run yet, and its addresses.
type InstanceTask = (TaskId, Arc<[IpAddr]>);

/// The tasks of instances by the names of these, with the labels in reverse: `prod.report.worker-2`, `shop.web.2`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct InstanceNames(OrdMap<Arc<str>, InstanceTask>);

impl InstanceNames {
    /// Sets the addresses of an instance. `None` removes them, unless the instance has another task by now.
    pub(super) fn set(&mut self, path: &str, task: &TaskId, addresses: Option<Vec<IpAddr>>) {
        match addresses {
            Some(addresses) => drop(self.0.insert(path.into(), (task.clone(), addresses.into()))),
            None if self.0.get(path).is_some_and(|(other, _)| other == task) => drop(self.0.remove(path)),
            None => {}
        }
    }

    /// Returns the task of an instance.
    pub(super) fn get(&self, path: &str) -> Option<&InstanceTask> {
        self.0.get(path)
    }

    /// Returns the names of all instances.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.0.keys().map(|path| names::reversed_labels(path))
    }

    /// Whether the name of an instance begins with this path and a dot.
    pub(super) fn has_names_below(&self, path: &str) -> bool {
        let first = format!("{path}.");
        let next = self.0.range::<_, str>((Bound::Included(first.as_str()), Bound::Unbounded)).next();
        next.is_some_and(|(name, _)| name.starts_with(&first))
    }
}
