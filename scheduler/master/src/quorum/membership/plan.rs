//! Decides what the leader does about masters on its own. Pure; at most one change of the group at a time.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::time::Duration;

use base::ids::MasterId;
use consensus::MemberChange;
use state::{Command, MasterEntry, MasterInfo};

use super::disk_health::{self, SlowDiskTransfer};
use super::view::MembershipView;

/// A learner is promoted when it lacks no more entries than this: it receives them sooner than an election
/// takes.
const PROMOTE_BEHIND_MAX: u64 = 64;
/// Time without a message after which an added master that never answered is removed, and a master that is in
/// the state but not in the group is forgotten. Such a record remains when a leader crashes during a removal.
const SILENT_MAX: Duration = Duration::from_secs(60);

/// One action of the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum MembershipAction {
    /// Change what the state says of a master.
    Propose(Box<Command>),
    /// Change the group.
    ChangeMembers(MemberChange),
    /// Transfer leadership, because this master's disk is slow.
    TransferLeadership(SlowDiskTransfer),
}

/// What a master remembers from check to check. It lasts as long as the process.
#[derive(Debug, Default)]
pub struct MembershipTracker {
    /// The term of the last check.
    term: u64,
    /// The times since which masters have not taken part in this term.
    silent: BTreeMap<u64, Duration>,
    transfers: disk_health::TransferMemory,
}

/// Returns everything that has to be done now. `now` counts from any moment, on a clock that cannot jump.
pub fn plan(
    view: &MembershipView<'_>,
    tracker: &mut MembershipTracker,
    now: Duration,
) -> Vec<MembershipAction> {
    if tracker.term != view.status.term {
        tracker.term = view.status.term;
        tracker.silent.clear();
    }
    let mut steps: Vec<MembershipAction> = info_updates(view).collect();
    let (learners, outside): (Vec<u64>, _) = given_up(view, tracker, now).partition(|id| view.is_member(*id));
    steps.extend(
        outside
            .into_iter()
            .map(|id| MembershipAction::Propose(Box::new(Command::RemoveMaster { id: MasterId(id) }))),
    );
    // A joint configuration is a change in progress.
    if view.status.members.outgoing.is_empty() {
        let surplus = learners.first().copied().map(MemberChange::Remove);
        steps.extend(promotion(view).or(surplus).map(MembershipAction::ChangeMembers));
    }
    // Leadership is only transferred when nothing else is to be done.
    if steps.is_empty() {
        steps.extend(
            disk_health::check_disk(view, &mut tracker.transfers, now)
                .map(MembershipAction::TransferLeadership),
        );
    }
    steps
}

/// Returns commands for the members whose record in the state is missing or outdated. The record of a master that
/// was started with an old program stays as it is: the master can no longer follow the log, and the level never falls.
fn info_updates<'a>(view: &'a MembershipView<'_>) -> impl Iterator<Item = MembershipAction> + 'a {
    let own = (view.own_id, view.info);
    let heard = view.heard.iter().map(|(id, info)| (*id, info)).filter(move |(id, _)| *id != own.0);
    let level = view.state.feature_level();
    let is_news = move |(id, info): &(u64, &MasterInfo)| {
        let is_changed = |entry: &MasterEntry| entry.info != **info && info.feature_level() >= level;
        view.is_member(*id) && info.feature_level().is_supported() && view.entry(*id).is_none_or(is_changed)
    };
    std::iter::once(own).chain(heard).filter(is_news).map(|(id, info)| {
        MembershipAction::Propose(Box::new(Command::SetMaster { id: MasterId(id), info: info.clone() }))
    })
}

/// Returns masters that have not been members for [`SILENT_MAX`], learners that have not answered for as
/// long, and masters that another one of the same name has replaced.
fn given_up(
    view: &MembershipView<'_>,
    tracker: &mut MembershipTracker,
    now: Duration,
) -> impl Iterator<Item = u64> {
    let takes_part = |id| view.is_voter(id) || view.is_member(id) && view.is_known(id);
    let silent: Vec<u64> = view.state.masters.keys().map(|id| id.0).filter(|id| !takes_part(*id)).collect();
    tracker.silent.retain(|id, _| silent.contains(id));
    silent.into_iter().filter(move |id| {
        let since = *tracker.silent.entry(*id).or_insert(now);
        now.saturating_sub(since) >= SILENT_MAX || was_replaced(view, *id)
    })
}

fn was_replaced(view: &MembershipView<'_>, id: u64) -> bool {
    view.status.members.voters.iter().any(|voter| *voter > id && view.name(*voter) == view.name(id))
}

/// Promotes a learner that has caught up, in place of the unreachable voter of the same name if there is one.
/// While that voter can be reached, the learner is not promoted: two masters of one name cannot be told
/// apart.
fn promotion(view: &MembershipView<'_>) -> Option<MemberChange> {
    let members = &view.status.members;
    let ready = |id: &&u64| {
        view.is_active(**id) && view.behind(**id) <= PROMOTE_BEHIND_MAX && view.entry(**id).is_some()
    };
    members.learners.iter().filter(ready).find_map(|&id| {
        let replacing = members.voters.iter().copied().find(|voter| view.name(*voter) == view.name(id));
        if replacing.is_some_and(|voter| view.is_active(voter)) {
            return None;
        }
        let mut voters: Vec<u64> =
            members.voters.iter().copied().filter(|voter| Some(*voter) != replacing).collect();
        voters.push(id);
        view.has_majority(&voters).then_some(MemberChange::Promote { id, replacing })
    })
}

#[cfg(test)]
mod tests {
    use state::testing::master_fixture::info;

    use super::*;
    use crate::quorum::membership::fixture::{COMMIT, MembershipFixture};

    fn planned(group: &MembershipFixture) -> Vec<MembershipAction> {
        group.view(|view| plan(view, &mut MembershipTracker::default(), Duration::ZERO))
    }

    #[test]
    fn learners_vote_when_they_have_caught_up() {
        let promote =
            |id, replacing| vec![MembershipAction::ChangeMembers(MemberChange::Promote { id, replacing })];
        for (case, group, expected) in [
            ("nothing to do", MembershipFixture::new(&[1, 2, 3], &[]), vec![]),
            ("caught up", MembershipFixture::new(&[1], &[2]), promote(2, None)),
            ("nearly", MembershipFixture::new(&[1], &[2]).matched(2, COMMIT - 64), promote(2, None)),
            ("not yet", MembershipFixture::new(&[1], &[2]).matched(2, COMMIT - 65), vec![]),
            ("away", MembershipFixture::new(&[1], &[2]).away(&[2]), vec![]),
            ("one at a time", MembershipFixture::new(&[1], &[2, 3]), promote(2, None)),
            ("the slow one waits", MembershipFixture::new(&[1], &[2, 3]).matched(2, 0), promote(3, None)),
            (
                "replaces the unreachable one of its name",
                MembershipFixture::new(&[1, 2, 3], &[4]).named(4, "m3").away(&[3]),
                promote(4, Some(3)),
            ),
            (
                "the one of its name can be reached",
                MembershipFixture::new(&[1, 2, 3], &[4]).named(4, "m3"),
                vec![],
            ),
            (
                "too few voters could be reached",
                MembershipFixture::new(&[1, 2, 3, 4], &[5]).away(&[2, 3, 4]),
                vec![],
            ),
        ] {
            assert_eq!(planned(&group), expected, "{case}");
        }
    }

    #[test]
    fn nothing_is_changed_while_the_group_changes() {
        let mut group = MembershipFixture::new(&[1, 2], &[3]);
        group.status.members.outgoing = vec![1];
        assert_eq!(planned(&group), vec![]);
    }

    #[test]
    fn a_learner_that_never_answers_is_removed() {
        let mut group = MembershipFixture::new(&[1, 2], &[3, 4]).away(&[3, 4]).matched(4, 1);
        let mut tracker = MembershipTracker::default();
        let mut at = |seconds| group.view(|view| plan(view, &mut tracker, Duration::from_secs(seconds)));
        let removal = vec![MembershipAction::ChangeMembers(MemberChange::Remove(3))];
        assert_eq!([at(1), at(60), at(61)], [vec![], vec![], removal]);
        group.status.members.learners = vec![4];
        let forget = vec![MembershipAction::Propose(Box::new(Command::RemoveMaster { id: MasterId(3) }))];
        assert_eq!(group.view(|view| plan(view, &mut tracker, Duration::from_secs(62))), forget);
    }

    #[test]
    fn addresses_are_kept_true() {
        let info = |name: &str| MasterInfo { version: MasterInfo::own_version(), ..info(name) };
        let set = |id, name: &str| {
            MembershipAction::Propose(Box::new(Command::SetMaster { id: MasterId(id), info: info(name) }))
        };
        let mut group = MembershipFixture::new(&[1, 2], &[]).named(2, "old");
        group.heard.insert(2, info("new"));
        // Addresses of masters that are not members are ignored, and none is set twice.
        group.heard.insert(9, info("m9"));
        assert_eq!(planned(&group), vec![set(2, "new")]);
        group.state.masters.remove(&MasterId(1));
        group.info = info("m1");
        assert_eq!(planned(&group), vec![set(1, "m1"), set(2, "new")]);
    }

    #[test]
    fn a_program_before_the_last_release_is_not_recorded() {
        let mut group = MembershipFixture::new(&[1, 2], &[]);
        let of_level = |level: u8| MasterInfo { version: format!("1+level.{level}"), ..info("m2") };
        for level in [1, 9, 18] {
            group.heard.insert(2, of_level(level));
            assert_eq!(planned(&group), vec![]);
        }
        group.heard.insert(2, of_level(19));
        let set = Command::SetMaster { id: MasterId(2), info: of_level(19) };
        assert_eq!(planned(&group), vec![MembershipAction::Propose(Box::new(set))]);
    }

    #[test]
    fn a_master_that_is_no_member_is_removed_after_a_minute() {
        let mut group = MembershipFixture::new(&[1, 2], &[3]).away(&[3]);
        group.status.members.learners.clear();
        let mut tracker = MembershipTracker::default();
        let mut at = |millis| group.view(|view| plan(view, &mut tracker, Duration::from_millis(millis)));
        let forget = vec![MembershipAction::Propose(Box::new(Command::RemoveMaster { id: MasterId(3) }))];
        assert_eq!([at(1_000), at(60_999), at(61_000)], [vec![], vec![], forget.clone()]);
        // In the next term the time begins anew.
        group.status.term += 1;
        let mut at = |millis| group.view(|view| plan(view, &mut tracker, Duration::from_millis(millis)));
        assert_eq!([at(70_000), at(129_999), at(130_000)], [vec![], vec![], forget.clone()]);
        // Its successor already votes, so it is forgotten at once.
        let mut group = MembershipFixture::new(&[1, 2, 4], &[3]).named(4, "m3");
        group.status.members.learners.clear();
        assert_eq!(planned(&group), forget);
    }
}
