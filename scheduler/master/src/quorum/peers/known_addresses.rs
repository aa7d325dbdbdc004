//! Decides from which IP addresses a master is heard. Raft's messages carry no proof of their sender, and a program
//! that has joined a group once knows its id. So a member is heard only from an address that is known to be its own.

use std::net::{IpAddr, SocketAddr};

use base::ids::MasterId;
use parking_lot::Mutex;
use state::State;

/// Addresses that are known from elsewhere than the replicated state.
#[derive(Debug, Default)]
pub(super) struct KnownAddresses {
    /// The addresses of `--join`, which an operator has named.
    contacts: Vec<SocketAddr>,
    /// The address of the leader, as a known master has named it.
    leader: Mutex<Option<IpAddr>>,
}

impl KnownAddresses {
    pub(super) fn new(contacts: Vec<SocketAddr>) -> Self {
        Self { contacts, leader: Mutex::default() }
    }

    /// Returns the addresses of `--join`.
    pub(super) fn contacts(&self) -> &[SocketAddr] {
        &self.contacts
    }

    /// Records the leader's address, as a known master has named it.
    pub(super) fn set_leader(&self, address: IpAddr) {
        *self.leader.lock() = Some(address);
    }

    /// Returns whether `address` can be that of the master `id`. It has to be the address that the state records for this master,
    /// or one that is known from elsewhere and that the state does not record for another master.
    ///
    /// If the state has no record of the master, it has joined while this master was behind. It may have taken the place of
    /// another master on its machine, so recorded addresses count, too. If the state records no master at all, this master has
    /// just joined, and hears all.
    pub(super) fn is_known(&self, id: u64, address: IpAddr, state: &State) -> bool {
        let is_recorded = |of_id: bool| {
            let mut masters = state.masters.values().filter(|entry| (entry.id == MasterId(id)) == of_id);
            masters.any(|entry| is_same_host(entry.info.rpc.ip(), address))
        };
        if state.masters.contains_key(&MasterId(id)) {
            is_recorded(true) || !is_recorded(false) && self.is_named(address)
        } else {
            state.masters.is_empty() || is_recorded(false) || self.is_named(address)
        }
    }

    /// Returns whether an operator or a known master has named this address.
    pub(super) fn is_named(&self, address: IpAddr) -> bool {
        let leader = *self.leader.lock();
        self.contacts.iter().map(SocketAddr::ip).chain(leader).any(|known| is_same_host(known, address))
    }
}

/// Whether two addresses are the same. All loopback addresses count as one.
pub(super) fn is_same_host(one: IpAddr, other: IpAddr) -> bool {
    let (one, other) = (one.to_canonical(), other.to_canonical());
    one == other || one.is_loopback() && other.is_loopback()
}

#[cfg(test)]
mod tests {
    use state::testing::master_fixture;

    use super::*;

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    #[test]
    fn a_master_is_known_by_its_own_address() {
        let mut state = State::default();
        let known = KnownAddresses::new(vec![SocketAddr::new(ip(1), 1), SocketAddr::new(ip(7), 1)]);
        assert!(known.is_known(3, ip(9), &state), "a master without a state hears all");
        for id in 1..=3 {
            let mut entry = master_fixture::entry(id, "m");
            entry.info.rpc.set_ip(ip(id as u8));
            state.masters.insert(entry.id, entry.into());
        }
        for (id, last, expected) in [
            (3, 3, true),
            (3, 9, false),
            // Other masters have these addresses; `--join` names the first one, too.
            (3, 1, false),
            (3, 2, false),
            // It has moved to an address that `--join` names.
            (3, 7, true),
            // It has joined meanwhile: on the machine of another master, or on one that `--join` names.
            (4, 2, true),
            (4, 7, true),
            (4, 9, false),
        ] {
            assert_eq!(known.is_known(id, ip(last), &state), expected, "{id} at {last}");
        }
        known.set_leader(ip(9));
        assert!(known.is_known(4, ip(9), &state));
    }

    #[test]
    fn loopback_is_one_host() {
        for (one, other, expected) in [
            ("127.0.0.1", "127.0.0.2", true),
            ("127.0.0.1", "::1", true),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.2", false),
            ("127.0.0.1", "10.0.0.1", false),
        ] {
            assert_eq!(is_same_host(one.parse().unwrap(), other.parse().unwrap()), expected, "{one} {other}");
        }
    }
}
