//! Machines that are cloned with the directory of their agent.

use agent::core::Location;
use spec::wire::AgentInfo;

use super::AgentMachine;

/// What tells a clone from its original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloneKind {
    /// A virtual machine with the same disk and settings.
    OtherHardware,
    /// The directory was copied file by file, and the agent has its own settings.
    OtherDirectory,
    /// Only the settings, as if the original had got a new address.
    OtherSettings,
}

/// Returns where the agent of a machine runs that is no clone.
pub(super) fn location_of(info: &AgentInfo) -> Location {
    Location {
        product_uuid: Some(info.hostname.clone()),
        network_cards: Default::default(),
        machine_id: None,
        device: 1,
        inode: 1,
        path: "/var/lib/gantry-agent".to_owned(),
        hostname: info.hostname.clone(),
        ip: info.ip,
        has_ip: true,
    }
}

impl AgentMachine {
    /// Returns a machine that is switched off, with a copy of this one's disk.
    pub fn cloned(&self, number: usize, kind: CloneKind) -> Self {
        let mut clone = Self::new(number);
        clone.disk = self.disk.clone();
        clone.masters.clone_from(&self.masters);
        clone.info.key = self.info.key;
        clone.is_clone = true;
        let (own, original) = (clone.location.clone(), self.location.clone());
        clone.location = match kind {
            CloneKind::OtherHardware => {
                clone.info = self.info.clone();
                Location { product_uuid: own.product_uuid, ..original }
            }
            CloneKind::OtherDirectory => Location { product_uuid: original.product_uuid, inode: 2, ..own },
            CloneKind::OtherSettings => Location { product_uuid: original.product_uuid, ..own },
        };
        clone
    }

    /// Whether the agent's process runs.
    pub fn has_process(&self) -> bool {
        self.process.is_some()
    }

    /// Ends the process of a clone that the leader has refused. It saves its identity first.
    pub(super) fn exit_as_copy(&mut self) {
        if let Some(process) = self.process.take() {
            self.disk.identity = process.leader.identity().clone();
        }
    }
}
