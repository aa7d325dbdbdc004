//! Chooses the devices of a task, and says which ones are missing.

use spec::app::devices::GPU;
use state::feasibility::{AgentView, DeviceRequirements};

use super::reason::{AgentLack, AmountLack, ShownAmount};

/// Returns the positions of the devices that a task gets, or `None` if there are not enough. These are the first free ones
/// of each kind, since neighbours are usually the best connected.
pub(super) fn choose(required: &DeviceRequirements, agent: &AgentView<'_>) -> Option<Vec<u16>> {
    let mut chosen = Vec::new();
    for (kind, count) in required.by_kind() {
        let (before, count) = (chosen.len(), agent.named_count(kind, count));
        chosen.extend(agent.free_devices(kind).take(count));
        if chosen.len() < before + count {
            return None;
        }
    }
    Some(chosen)
}

/// Returns of which devices the agent has too few.
pub(super) fn missing(required: &DeviceRequirements, agent: &AgentView<'_>) -> AgentLack {
    let lacking = required.by_kind().filter_map(|(kind, count)| {
        let named = (agent.named_count(kind, count) > 0).then(|| agent.free_devices(kind).count());
        // GPUs of an instance with volumes stay reserved while it has no task.
        let counted = (kind == GPU).then_some(agent.available.resources.gpus as usize);
        let free = named.into_iter().chain(counted).min().unwrap_or(0);
        let of_kind = || agent.info.devices.iter().filter(|device| device.kind == kind).count() as u64;
        let (unit, capacity) = match kind {
            GPU if count == 1 => ("gpu", agent.info.capacity.gpus),
            GPU => ("gpus", agent.info.capacity.gpus),
            _ => (kind, of_kind()),
        };
        let [needed, left, capacity] = [count as u64, free as u64, capacity].map(ShownAmount::Whole);
        (free < count).then(|| AmountLack { unit: unit.to_owned().into(), needed, free: left, capacity })
    });
    AgentLack::Devices(lacking.collect())
}
