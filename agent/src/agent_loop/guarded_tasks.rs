//! Tells the firewall which tasks may run on this machine.

use std::sync::Arc;

use base::ids::TaskId;
use spec::wire::firewall::HostPortAccess;

use super::AgentLoop;
use crate::network::firewall::{Firewall, GuardedTask};
use crate::runtimes::cgroup::Cgroup;
use crate::task::TaskGate;

/// Returns the top-level group of a task. Its id says that also while its definition is missing.
fn top_level_group(task: &TaskId) -> String {
    let path = task.instance.owner.path();
    path[1..].find('/').map_or("/", |end| &path[..=end]).to_owned()
}

impl AgentLoop {
    fn firewall(&self) -> Option<&Arc<Firewall>> {
        self.network.as_ref().map(|network| &network.firewall)
    }

    /// Returns the gate that a task has to pass.
    pub(super) fn gate_of(&self, task: &TaskId) -> Option<Arc<dyn TaskGate>> {
        Some(self.firewall()?.gate(task, top_level_group(task)))
    }

    /// Gives the firewall what is known of a task now. Returns whether that is new.
    pub(super) fn guard_task(&self, task: &TaskId) -> bool {
        let Some(firewall) = self.firewall() else { return false };
        let app = self.core.whole_definition(task);
        let addresses = self.core.addresses_of(task).to_vec();
        let found_cgroup = || {
            let runtime = self.registry.get(self.core.runtime_of(task)?)?;
            let is_on_host = addresses.is_empty() && app.is_none_or(|app| app.is_host_mode());
            Cgroup::new(is_on_host.then(|| runtime.known_cgroup(task))??).id()
        };
        let ports = app.map(|app| HostPortAccess::of(task, app, self.core.whole_host_ports(task)));
        let guarded = GuardedTask {
            group: top_level_group(task),
            ports: ports.unwrap_or_default(),
            cgroup: found_cgroup().or_else(|| firewall.cgroup_of(task)),
            addresses,
        };
        firewall.put_task(task, guarded)
    }

    /// Adds what only a started task has: its addresses, or a control group at an unusual place.
    pub(super) fn guard_started_task(&mut self, task: &TaskId) {
        if self.guard_task(task) {
            self.update_firewall();
        }
    }

    /// Takes a task without processes out of the firewall, since the next one may get its address or its ports.
    pub(super) fn unguard_task(&mut self, task: &TaskId) {
        if self.firewall().is_some_and(|firewall| firewall.remove_task(task)) {
            self.update_firewall();
        }
    }

    /// Compares all tasks with those of the firewall, and repairs its table.
    pub(super) fn review_firewall(&mut self) {
        let Some(firewall) = self.firewall().cloned() else { return };
        for task in self.core.may_have_processes() {
            self.guard_task(task);
        }
        firewall.retain_tasks(|task| self.core.runtime_of(task).is_some());
        drop(system::tasks::spawn_blocking(move || firewall.maintain()));
    }

    /// Installs what has changed, beside the agent loop.
    pub(super) fn update_firewall(&self) {
        if let Some(firewall) = self.firewall().cloned() {
            drop(system::tasks::spawn_blocking(move || firewall.install()));
        }
    }
}
