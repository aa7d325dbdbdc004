//! The devices that a task requires, and whether an agent can provide them.
//!
//! GPUs are also counted as a resource, so that placement finds agents by their number. Agents before 0.3 do not say
//! which GPUs they have: their tasks see all of them, and get none in particular.
//!
//! An agent lists its devices when it registers. Placement assigns them like host ports, and `apply` verifies that they are free.
//! GPUs are also counted as a resource, so that the placement index can search by them.

use std::collections::BTreeSet;

use mutants::Mutant;
use spec::app::devices::{Device, GPU};
use spec::task::template::Template;

use super::{AgentView, Allocated};

/// How many devices of each kind one task of an app requires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceRequirements(Vec<(String, usize)>);

impl DeviceRequirements {
    /// Returns the requirements of one task.
    pub(super) fn of(template: Template<'_>) -> Self {
        Self(template.devices_by_kind().map(|(kind, count)| (kind.to_owned(), count as usize)).collect())
    }

    /// Whether no devices are required.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether these devices of an agent are enough if no other task has any. GPUs are compared as a resource.
    pub(super) fn are_among(&self, devices: &[Device]) -> bool {
        let count_of = |kind: &str| devices.iter().filter(|device| device.kind == kind).count();
        self.by_kind().all(|(kind, count)| kind == GPU || count_of(kind) >= count)
    }

    /// Returns each kind with the required number.
    pub fn by_kind(&self) -> impl Iterator<Item = (&str, usize)> {
        self.0.iter().map(|(kind, count)| (kind.as_str(), *count))
    }
}

impl AgentView<'_> {
    /// Whether the agent has the required devices.
    pub fn has_devices(&self, required: &DeviceRequirements, allocated: Allocated<'_>) -> bool {
        let mut needed = required.by_kind().map(|(kind, count)| (kind, self.named_count(kind, count)));
        let Allocated::Given { devices, .. } = allocated else {
            return needed.all(|(kind, count)| self.free_devices(kind).count() >= count);
        };
        let distinct: BTreeSet<u16> = devices.iter().copied().collect();
        let of_kind =
            |kind: &str| devices.iter().filter(|position| self.is_of_kind(**position, kind)).count();
        let mut total = 0;
        let has_each = needed.all(|(kind, count)| {
            total += count;
            of_kind(kind) == count
        });
        has_each
            && total == devices.len()
            && distinct.len() == devices.len()
            && devices.iter().all(|position| self.is_device_free(*position))
    }

    /// Returns the positions of the free devices of a kind, in the order in which the agent names them.
    pub fn free_devices(&self, kind: &str) -> impl Iterator<Item = u16> {
        let of_kind = (0..).zip(&self.info.devices).filter(move |(_, device)| device.kind == kind);
        of_kind.map(|(position, _)| position).filter(move |position| self.is_device_free(*position))
    }

    /// Returns how many devices a task gets that requires `count` of this kind: none if the agent does not say which
    /// ones it has.
    pub fn named_count(&self, kind: &str, count: usize) -> usize {
        let is_named = kind != GPU || self.info.devices.iter().any(|device| device.kind == GPU);
        if is_named { count } else { 0 }
    }

    fn device(&self, position: u16) -> Option<&Device> {
        self.info.devices.get(usize::from(position))
    }

    fn is_of_kind(&self, position: u16, kind: &str) -> bool {
        self.device(position).is_some_and(|device| device.kind == kind)
    }

    /// Whether the agent has the device and no task does.
    fn is_device_free(&self, position: u16) -> bool {
        let is_planned = self.planned_devices.is_some_and(|planned| planned.contains(&position));
        let is_taken = |device: &Device| is_planned || self.devices.contains_key(&device.id);
        self.device(position)
            .is_some_and(|device| !is_taken(device) || mutants::is_enabled(Mutant::SharedDevice))
    }
}
