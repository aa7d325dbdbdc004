//! Decides which requested changes of the masters are refused, with a sentence as the reason. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::net::SocketAddr;

use base::limits::MASTERS_MAX;
use diagnosis::measured::master_status;
use state::MasterInfo;
use uuid::Uuid;

use super::view::MembershipView;

/// Checks whether a master may join. A master that got an id before gets the same one again, unless it has
/// had a log since: a member must never forget its votes.
pub fn may_join(view: &MembershipView<'_>, info: &MasterInfo, ticket: Uuid) -> Result<(), String> {
    view.state.check_level_of(info).map_err(|refusal| refusal.to_string())?;
    for entry in view.state.masters.values() {
        let id = entry.id.0;
        if entry.ticket == ticket {
            let had_log = view.progress(id).is_some_and(|member| member.matched > 0);
            return if had_log || view.is_voter(id) {
                Err("its join ticket has been used: start it with an empty data directory".to_owned())
            } else {
                Ok(())
            };
        }
        if entry.info.name == info.name && view.is_member(id) && view.is_active(id) {
            return Err(format!(
                "a master called {} already runs at {}: choose another --name, or stop that one first",
                info.name, entry.info.rpc
            ));
        }
    }
    // A master that lost its disk counts twice until its successor votes, so there has to be room for one more.
    let others = view.state.masters.values().filter(|entry| entry.info.name != info.name).count();
    if others + 2 > MASTERS_MAX {
        return Err(format!("there are {others} other masters, and no more can join: remove one first"));
    }
    check_rest_address(view, info)
}

/// Checks that the REST address of a new master leads the others to it and to no other master: when it leads, they pass requests
/// on to it there. Masters that got an id before keep their addresses.
fn check_rest_address(view: &MembershipView<'_>, info: &MasterInfo) -> Result<(), String> {
    const ADVICE: &str = "give the address at which the other masters reach this one with --http, or with --advertise if it \
                          listens on 0.0.0.0";
    let http = &info.http;
    let is_unspecified = http.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    // With a loopback address for masters all of them are on this machine, where 0.0.0.0 leads to each by its port.
    if is_unspecified && !info.rpc.ip().is_loopback() {
        return Err(format!("the other masters cannot connect to its REST address {http}: {ADVICE}"));
    }
    let is_running = |id: u64| view.is_member(id) && view.is_active(id);
    let mut masters = view.state.masters.values();
    match masters.find(|entry| entry.info.http == *http && is_running(entry.id.0)) {
        Some(other) => Err(format!("master {} has the same REST address {http}: {ADVICE}", other.info.name)),
        None => Ok(()),
    }
}

/// Returns the id of an earlier master with the name of the new one, if the earlier one has no vote: it is removed in favour of
/// the new one.
pub(crate) fn earlier_member(view: &MembershipView<'_>, info: &MasterInfo, ticket: Uuid) -> Option<u64> {
    let mut masters = view.state.masters.values();
    let earlier = masters
        .find(|entry| entry.info.name == info.name && entry.ticket != ticket && !view.is_voter(entry.id.0));
    earlier.map(|entry| entry.id.0)
}

/// Checks whether a master may be removed: the remaining ones must still have a majority.
pub fn may_leave(view: &MembershipView<'_>, id: u64) -> Result<(), String> {
    let voters = &view.status.members.voters;
    if !voters.contains(&id) {
        return Ok(());
    }
    let rest: Vec<u64> = voters.iter().copied().filter(|voter| *voter != id).collect();
    if rest.is_empty() {
        return Err(format!(
            "{} is the only master that votes: without it there is no cluster",
            view.name(id)
        ));
    }
    if view.has_majority(&rest) {
        return Ok(());
    }
    let away: Vec<String> = rest.iter().filter(|id| !view.is_active(**id)).map(|id| view.name(*id)).collect();
    Err(format!(
        "Without {} too few masters would be left that can be reached: {} away. Bring back or remove {} first",
        view.name(id),
        if let [one] = &away[..] { format!("{one} is") } else { format!("{} are", away.join(", ")) },
        if away.len() == 1 { "it" } else { "them" },
    ))
}

/// Returns the voters that could lead instead of this master, since they can be reached.
pub(super) fn possible_successors(view: &MembershipView<'_>) -> impl Iterator<Item = u64> {
    let voters = view.status.members.voters.iter().copied();
    voters.filter(move |id| *id != view.own_id && view.is_active(*id))
}

/// Returns the master that should lead instead of this one; `None` when `to` is this master, which leads
/// already. A master ends when its disk is full, and a leader with a slow disk delays every change, so such masters are chosen
/// only if there is no other. Those in `silent` were asked before and did not take over.
pub fn successor(view: &MembershipView<'_>, to: Option<u64>, silent: &[u64]) -> Result<Option<u64>, String> {
    let voters = &view.status.members.voters;
    let not_taken_over = || {
        let names: Vec<String> = silent.iter().map(|id| view.name(*id)).collect();
        format!("{} did not take over in time; {} goes on leading", names.join(", "), view.name(view.own_id))
    };
    match to {
        Some(to) if silent.contains(&to) => Err(not_taken_over()),
        Some(to) if to == view.own_id => Ok(None),
        Some(to) if !voters.contains(&to) => {
            Err(format!("Master {} does not vote, so it cannot lead", view.name(to)))
        }
        Some(to) if !view.is_active(to) => Err(format!("Master {} cannot be reached", view.name(to))),
        Some(to) => match view.full_disk(to) {
            Some(disk) => Err(format!(
                "Master {} would soon end, because its disk is nearly full: {disk} available. Make room there first",
                view.name(to)
            )),
            None => Ok(Some(to)),
        },
        None => {
            let is_slow = |id: u64| view.commit_time(id).is_some_and(master_status::is_slow);
            let rank = |id: &u64| (view.full_disk(*id).is_none(), !is_slow(*id), view.matched(*id));
            let best = possible_successors(view).filter(|id| !silent.contains(id)).max_by_key(rank);
            best.map(Some).ok_or_else(|| match silent {
                [] => "There is no other master that could lead".to_owned(),
                _ => not_taken_over(),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use state::testing::master_fixture::info;

    use super::*;
    use crate::quorum::membership::fixture::{MembershipFixture, joiner};

    #[test]
    fn only_a_new_or_unreachable_name_may_join() {
        // Masters 1 to 3 vote, 3 is unreachable; 4 was added and has not connected yet; 5 is a reachable
        // learner.
        let group = MembershipFixture::new(&[1, 2, 3], &[4, 5]).away(&[3, 4]);
        let other = Uuid::from_u128(99);
        for (name, ticket, word) in [
            ("m9", other, None),
            ("m3", other, None),
            ("m4", other, None),
            ("m4", Uuid::from_u128(4), None),
            ("m2", other, Some("--name")),
            ("m1", other, Some("--name")),
            ("m5", other, Some("--name")),
            ("m5", Uuid::from_u128(5), Some("empty data directory")),
            ("m3", Uuid::from_u128(3), Some("empty data directory")),
        ] {
            let result = group.view(|view| may_join(view, &joiner(name), ticket));
            match word {
                None => assert_eq!(result, Ok(()), "{name}"),
                Some(word) => assert!(result.as_ref().unwrap_err().contains(word), "{name}: {result:?}"),
            }
        }
    }

    #[test]
    fn a_new_master_needs_a_rest_address_of_its_own() {
        // All masters of the group have the same one, as with the default of --http.
        let group = MembershipFixture::new(&[1], &[2]).away(&[2]);
        let joins = |http: &str, rpc: &str| {
            let info = MasterInfo { http: http.to_owned(), rpc: rpc.parse().unwrap(), ..info("m3") };
            group.view(|view| may_join(view, &info, Uuid::nil()))
        };
        let refused = joins("127.0.0.1:8080", "10.0.0.3:5050").unwrap_err();
        assert!(refused.starts_with("master m1 has the same") && refused.contains("--http"), "{refused}");
        let refused = joins("0.0.0.0:8080", "10.0.0.3:5050").unwrap_err();
        assert!(refused.contains("cannot connect") && refused.contains("--advertise"), "{refused}");
        assert_eq!(joins("10.0.0.3:8080", "10.0.0.3:5050"), Ok(()));
        assert_eq!(joins("0.0.0.0:8081", "127.0.0.1:5051"), Ok(()), "all masters are on one machine");
        let has_id = group.view(|view| may_join(view, &info("m2"), Uuid::from_u128(2)));
        assert_eq!(has_id, Ok(()), "it got its id from an earlier version");
    }

    #[test]
    fn made_up_masters_do_not_keep_one_out_that_comes_back() {
        let made_up: Vec<u64> = (4..=15).collect();
        let group = MembershipFixture::new(&[1, 2, 3], &made_up).away(&made_up).away(&[3]);
        let joins = |name| group.view(|view| may_join(view, &joiner(name), Uuid::nil()));
        assert!(joins("m16").unwrap_err().contains("15 other masters"));
        assert_eq!((joins("m3"), joins("m4")), (Ok(()), Ok(())));
        let earlier =
            |name, ticket| group.view(|view| earlier_member(view, &info(name), Uuid::from_u128(ticket)));
        assert_eq!([earlier("m3", 0), earlier("m4", 0), earlier("m4", 4)], [None, Some(4), None]);
    }

    #[test]
    fn a_master_may_leave_if_a_majority_stays_reachable() {
        // The voters, the unreachable ones, the one that leaves, and a word of the refusal.
        for (voters, away, leaves, word) in [
            (&[1, 2, 3][..], &[][..], 3, None),
            (&[1, 2, 3], &[3], 3, None),
            (&[1, 2, 3], &[3], 2, Some("m3 is away")),
            (&[1, 2, 3], &[3], 1, Some("m3 is away")),
            (&[1, 2, 3, 4, 5], &[4, 5], 2, Some("m4, m5 are away")),
            (&[1, 2, 3, 4, 5], &[4, 5], 4, None),
            (&[1, 2], &[], 2, None),
            (&[1, 2], &[], 1, None),
            (&[1], &[], 1, Some("only master")),
            // It is not a member at all, so nothing is lost.
            (&[1], &[], 7, None),
        ] {
            let group = MembershipFixture::new(voters, &[]).away(away);
            let result = group.view(|view| may_leave(view, leaves));
            match word {
                None => assert_eq!(result, Ok(()), "{leaves} of {voters:?}"),
                Some(word) => assert!(result.as_ref().unwrap_err().contains(word), "{result:?}"),
            }
        }
    }

    #[test]
    fn a_master_that_did_not_take_over_is_named_when_no_other_is_left() {
        let group = MembershipFixture::new(&[1, 2, 3], &[]).matched(2, 90);
        for (to, silent, expected) in [
            (None, &[][..], Ok(Some(3))),
            (None, &[3], Ok(Some(2))),
            (None, &[3, 2], Err("m3, m2 did not take over in time; m1 goes on leading".to_owned())),
            (Some(3), &[3], Err("m3 did not take over in time; m1 goes on leading".to_owned())),
        ] {
            assert_eq!(group.view(|view| successor(view, to, silent)), expected, "{to:?} {silent:?}");
        }
    }

    #[test]
    fn only_a_reachable_voter_may_become_the_leader() {
        let group = MembershipFixture::new(&[1, 2, 3, 4], &[5]).away(&[4]).matched(2, 90).matched(3, 95);
        for (to, expected) in [(None, Ok(Some(3))), (Some(2), Ok(Some(2))), (Some(1), Ok(None))] {
            assert_eq!(group.view(|view| successor(view, to, &[])), expected);
        }
        for (to, word) in [(4, "reached"), (5, "vote"), (9, "vote")] {
            assert!(group.view(|view| successor(view, Some(to), &[])).unwrap_err().contains(word));
        }
        let group = group.full(3);
        assert_eq!(group.view(|view| successor(view, None, &[])), Ok(Some(2)));
        let refused = group.view(|view| successor(view, Some(3), &[])).unwrap_err();
        assert!(refused.contains("disk is nearly full: 0 of 400 MiB"), "{refused}");
        assert_eq!(
            group.full(2).view(|view| successor(view, None, &[])),
            Ok(Some(3)),
            "there is no better one"
        );
        let group = MembershipFixture::new(&[1, 2, 3], &[]).matched(2, 90);
        let group = group.commit_millis(&[(2, 99), (3, 100)]);
        assert_eq!(
            group.view(|view| successor(view, None, &[])),
            Ok(Some(2)),
            "the disk of the other one is slow"
        );
        assert!(
            MembershipFixture::new(&[1], &[])
                .view(|view| successor(view, None, &[]))
                .unwrap_err()
                .contains("no other")
        );
    }
}
