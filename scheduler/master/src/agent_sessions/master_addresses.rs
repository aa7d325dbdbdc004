//! Builds the messages that tell agents the addresses of the masters and of the leader.

use std::net::SocketAddr;

use spec::wire::{MASTERS_MAX, MasterMessage};
use state::{MasterInfo, State};

use crate::context::Leadership;

/// Returns the addresses of all masters; `None` until the state has them.
pub fn masters_message(state: &State) -> Option<MasterMessage> {
    let known = || state.masters.values().take(MASTERS_MAX);
    let rpc: Vec<_> = known().map(|master| master.info.rpc).collect();
    let dns = known().map(|master| master.info.dns).collect();
    (!rpc.is_empty()).then_some(MasterMessage::Masters { rpc, dns })
}

/// Returns the DNS addresses of all masters, or only `own` if the state has none.
pub(crate) fn dns_addresses(state: &State, own: SocketAddr) -> Vec<SocketAddr> {
    match masters_message(state) {
        Some(MasterMessage::Masters { dns, .. }) => dns,
        _ => vec![own],
    }
}

/// Returns the message that redirects an agent to the leader, as far as this master, which `own` describes, knows it.
pub(crate) fn redirect_message(state: &State, leadership: &Leadership, own: &MasterInfo) -> MasterMessage {
    let leader = leadership.leader_info(state, own).map(|leader| leader.rpc);
    MasterMessage::NotLeader { leader, term: leadership.term }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::ids::MasterId;
    use state::MasterEntry;
    use state::testing::master_fixture;
    use uuid::Uuid;

    use super::*;

    fn at(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    fn state(masters: u16) -> State {
        let mut state = State::default();
        for n in 1..=masters {
            let info = MasterInfo {
                name: format!("m{n}"),
                // The default of --http, which masters of earlier releases could share.
                http: "127.0.0.1:8080".to_owned(),
                rpc: at(5_000 + n),
                dns: at(53 + n),
                version: String::new(),
            };
            let id = MasterId(u64::from(n));
            state.masters.insert(id, Arc::new(MasterEntry { id, ticket: Uuid::nil(), info }));
        }
        state
    }

    #[test]
    fn agents_get_the_addresses_of_all_masters_up_to_a_limit() {
        assert_eq!(masters_message(&state(0)), None);
        assert_eq!(dns_addresses(&state(0), at(9)), [at(9)]);
        let (rpc, dns_servers) = (vec![at(5_001), at(5_002)], vec![at(54), at(55)]);
        assert_eq!(
            masters_message(&state(2)),
            Some(MasterMessage::Masters { rpc, dns: dns_servers.clone() })
        );
        assert_eq!(dns_addresses(&state(2), at(9)), dns_servers);
        let Some(MasterMessage::Masters { rpc, .. }) = masters_message(&state(100)) else { panic!("nobody") };
        assert_eq!(rpc.len(), MASTERS_MAX);
    }

    #[test]
    fn the_leader_is_named_if_it_is_known() {
        // Master 1 has moved here, and its record in the state is still the old one.
        let own = MasterInfo { rpc: at(6_001), ..master_fixture::info("m1") };
        for (leader, leading, expected) in [
            (None, false, None),
            (Some(2), false, Some(at(5_002))),
            (Some(9), false, None),
            (Some(1), true, Some(at(6_001))),
        ] {
            let leader = leader.map(MasterId);
            let leadership = Leadership { term: 7, leading, leader, leader_http: None };
            let message = redirect_message(&state(3), &leadership, &own);
            assert_eq!(message, MasterMessage::NotLeader { leader: expected, term: 7 }, "{leader:?}");
        }
    }
}
