//! Where an agent runs, and whether its data directory has been copied there.
//!
//! A copy has the id, the key and the tasks of its original, so the masters cannot tell the two apart while only one of them is
//! connected. The agent can: its identity records the [`Location`] at which a leader last accepted it, and it compares that with
//! the present one before it touches a task. That needs no master, and holds whatever restarts meanwhile.
//!
//! A clone that shows no difference at all is found out when it meets its original at the leader, and remembers that
//! ([`AgentIdentity::is_copy`](super::AgentIdentity::is_copy)). `agent_loop::copied_directory` has what a copy does.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A machine, a directory on it, and the settings that name the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The id of the hardware, which a hypervisor changes for each clone. Only root can read it.
    pub product_uuid: Option<String>,
    /// The permanent addresses of the network cards.
    pub network_cards: BTreeSet<String>,
    /// The id of the installed system, which tools for cloning often replace.
    pub machine_id: Option<String>,
    /// The device of the data directory. Its number may change with a reboot.
    pub device: u64,
    /// The inode of the data directory.
    pub inode: u64,
    /// The path of the data directory.
    pub path: String,
    /// The agent's host name.
    pub hostname: String,
    /// The agent's address.
    pub ip: IpAddr,
    /// Whether the machine has that address itself.
    pub has_ip: bool,
}

impl Location {
    /// Whether a directory from `home` has been copied or moved to get here. It has not if only the settings have changed, or
    /// if the directory was replaced where it is, as for a larger disk.
    pub(crate) fn is_away_from(&self, home: &Self) -> bool {
        let is_other_directory =
            (self.device, self.inode) != (home.device, home.inode) || self.machine_id != home.machine_id;
        let is_used_otherwise =
            self.path != home.path || self.ip != home.ip || self.hostname != home.hostname;
        self.is_other_hardware(home) || (is_other_directory && (is_used_otherwise || self.lacks_ip_of(home)))
    }

    /// Whether a new agent here would be mistaken for the one at `home`.
    pub(crate) fn poses_as(&self, home: &Self) -> bool {
        self.ip == home.ip && (self.hostname == home.hostname || self.lacks_ip_of(home))
    }

    fn lacks_ip_of(&self, home: &Self) -> bool {
        home.has_ip && !self.has_ip
    }

    fn is_other_hardware(&self, home: &Self) -> bool {
        if let (Some(own), Some(other)) = (&self.product_uuid, &home.product_uuid) {
            return own != other;
        }
        let are_cards_known = !self.network_cards.is_empty() && !home.network_cards.is_empty();
        are_cards_known && self.network_cards.is_disjoint(&home.network_cards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home() -> Location {
        Location {
            product_uuid: Some("a".to_owned()),
            network_cards: ["card 1".to_owned()].into(),
            machine_id: Some("system".to_owned()),
            device: 1,
            inode: 2,
            path: "/var/lib/gantry-agent".to_owned(),
            hostname: "node-1".to_owned(),
            ip: [10, 0, 0, 1].into(),
            has_ip: true,
        }
    }

    #[test]
    fn a_clone_is_away_from_home() {
        let (ip, network_cards) = ([10, 0, 0, 2].into(), ["card 2".to_owned()].into());
        for location in [
            Location { product_uuid: Some("b".to_owned()), ..home() },
            Location { product_uuid: None, network_cards, ..home() },
            Location { machine_id: None, ip, ..home() },
            Location { device: 3, hostname: "node-2".to_owned(), ..home() },
            Location { inode: 3, path: "/srv/agent".to_owned(), ..home() },
            Location { inode: 3, has_ip: false, ..home() },
        ] {
            assert!(location.is_away_from(&home()), "{location:?}");
        }
    }

    #[test]
    fn a_machine_with_a_new_address_name_card_or_disk_is_at_home() {
        for location in [
            Location { ip: [10, 0, 0, 2].into(), hostname: "node-2".to_owned(), ..home() },
            Location { network_cards: ["card 2".to_owned()].into(), ..home() },
            Location { product_uuid: None, has_ip: false, ..home() },
            Location { device: 3, inode: 4, ..home() },
            Location { path: "/srv/agent".to_owned(), ..home() },
        ] {
            assert!(!location.is_away_from(&home()), "{location:?}");
        }
    }
}
