//! The copies of volumes on a simulated disk, with their content. I56: a task finds all its volumes, complete and of one instant.

use std::collections::{BTreeMap, BTreeSet};

use base::ids::TaskId;
use spec::task::volumes::VolumeKey;
use spec::wire::volume_copies::{CopyContent, CopyLabel, StoredCopy, VolumeInventory};

use super::{AgentMachine, ContainerState};
use crate::event_bus::EventBus;
use crate::queue::Millis;

/// When a task has written, and the first letter of its app's name. A task writes to all its volumes at once.
pub(crate) type Writes = BTreeSet<(Millis, char)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelCopy {
    pub(crate) label: CopyLabel,
    pub(crate) writes: Writes,
    /// Whether its directory has lost its content.
    pub(crate) is_lost: bool,
    pub(crate) is_measured: bool,
}

pub(crate) fn writer(task: &TaskId) -> char {
    task.app().and_then(|app| app.as_str().rsplit('/').next()?.chars().next()).unwrap_or_default()
}

impl AgentMachine {
    pub(crate) fn copies(&self) -> &BTreeMap<VolumeKey, ModelCopy> {
        &self.disk.copies
    }

    /// Returns a copy, which is created if it is missing.
    pub(crate) fn copy_mut(&mut self, key: &VolumeKey) -> &mut ModelCopy {
        let new = || ModelCopy {
            label: CopyLabel { key: Some(key.clone()), ..CopyLabel::default() },
            ..ModelCopy::default()
        };
        self.disk.copies.entry(key.clone()).or_insert_with(new)
    }

    pub(crate) fn remove_copy(&mut self, key: &VolumeKey) -> Option<ModelCopy> {
        self.disk.copies.remove(key)
    }

    pub(crate) fn take_wiped(&mut self) -> Vec<ModelCopy> {
        std::mem::take(&mut self.disk.wiped)
    }

    /// Whether the disk carries out what is asked of it.
    pub(crate) fn has_working_disk(&self) -> bool {
        self.on && !self.disk_hangs && !self.conditions.is_disk_dead
    }

    /// Whether the agent knows of a task that has a copy.
    pub(crate) fn is_in_use(&self, key: &VolumeKey) -> bool {
        self.process.as_ref().is_none_or(|process| process.core.volumes_in_use().contains(key))
    }

    pub(crate) fn inventory(&self, is_disk_short: bool) -> VolumeInventory {
        let copies = self.disk.copies.iter().map(|(key, copy)| StoredCopy {
            directory: key.directory_name(),
            label: copy.label.clone(),
            content: copy.is_measured.then(CopyContent::default),
            lacks_volumes: copy.is_lost,
            ..StoredCopy::default()
        });
        VolumeInventory { copies: copies.collect(), is_disk_short }
    }

    /// Lets each running task write once, and returns the tasks with the copies that they have written to.
    pub(crate) fn write_volumes(&mut self, now: Millis) -> Vec<(TaskId, VolumeKey)> {
        let mut written = Vec::new();
        let running =
            self.containers.iter().filter(|(_, container)| container.state == ContainerState::Running);
        for (task, container) in running.filter(|_| self.on && !self.conditions.is_disk_dead) {
            for key in container.mounted() {
                if let Some(copy) = self.disk.copies.get_mut(key).filter(|copy| !copy.is_lost) {
                    copy.writes.insert((now, writer(task)));
                    // The next agent removes a container that has started late.
                    written.extend((!container.started_late).then(|| (task.clone(), key.clone())));
                }
            }
        }
        written
    }

    /// Checks the volumes of a container that starts, and creates the new ones.
    pub(super) fn mount_volumes(&mut self, task: &TaskId, bus: &mut EventBus) {
        let container = self.containers[task].clone();
        for shared in &container.shared_volumes {
            let is_usable = |copy: &ModelCopy| !copy.label.is_mirror && !copy.label.is_incomplete;
            let is_there = self.disk.copies.get(&shared.key).map_or(!shared.has_data, is_usable);
            bus.checks.require(is_there || container.started_late, bus.now, "I56", || {
                format!("{task} starts without {}", shared.key)
            });
        }
        let mut instants = BTreeSet::new();
        for key in container.mounted() {
            let copy = self.copy_mut(key);
            copy.is_measured = false;
            instants.extend(
                (!copy.is_lost).then(|| copy.writes.iter().rfind(|(_, by)| *by == writer(task)).copied()),
            );
        }
        // Only the database has had the same volumes from the beginning.
        bus.checks.require(writer(task) != 'd' || instants.len() < 2, bus.now, "I56", || {
            format!("{task} starts with volumes whose last writes are {instants:?}")
        });
    }
}
