//! Whether a disk is slow, and when a leader with a slow disk transfers its leadership. Every change waits for the leader's
//! disk and for the fastest majority, so one slow disk delays all changes while its master leads, and none while another master
//! leads. Where most disks are slow, another leader changes nothing, and each transfer costs clients a pause. So leadership goes
//! only to a master that is known to make changes clearly faster. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::time::Duration;

use diagnosis::measured::master_status::is_slow;

use super::rules;
use super::view::MembershipView;

/// Changes have to be at least this many times faster after a transfer. The times of disks that are equally slow differ by
/// less.
const SPEEDUP_MIN: u32 = 3;
/// Time for which a leader that got its leadership by a transfer keeps it, also when it is elected again meanwhile. A disk may
/// be slow because its master leads, and leadership would otherwise move in circles.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(300);
/// Pause between two attempts to transfer leadership.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// What a master remembers of the transfers to and from it, also when it does not lead for a while.
#[derive(Debug, Default)]
pub(super) struct TransferMemory {
    /// The last term in which this master led because of a transfer, and its beginning.
    received: Option<(u64, Duration)>,
    last_attempt: Option<Duration>,
}

/// A leadership transfer that is needed because of a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowDiskTransfer {
    /// The master that should lead.
    pub to: u64,
    /// How long this master's disk takes for a commit.
    pub commit_time: Duration,
}

/// Returns the transfer that is needed because the disk of this leader is slow, if any.
pub(super) fn check_disk(
    view: &MembershipView<'_>,
    memory: &mut TransferMemory,
    now: Duration,
) -> Option<SlowDiskTransfer> {
    let term = view.status.term;
    if view.status.by_transfer && memory.received.is_none_or(|(known, _)| known != term) {
        memory.received = Some((term, now));
    }
    let commit_time = view.commit_time(view.own_id).filter(|time| is_slow(*time))?;
    let is_within = |since: Duration, time: Duration| now.saturating_sub(since) < time;
    if memory.received.is_some_and(|(_, since)| is_within(since, TRANSFER_COOLDOWN))
        || memory.last_attempt.is_some_and(|since| is_within(since, RETRY_PAUSE))
    {
        return None;
    }
    let is_better = |id: &u64| {
        view.full_disk(*id).is_none()
            && change_time(view, *id).is_some_and(|time| time <= commit_time / SPEEDUP_MIN)
    };
    let to = rules::possible_successors(view).filter(is_better).max_by_key(|id| view.matched(*id))?;
    memory.last_attempt = Some(now);
    Some(SlowDiskTransfer { to, commit_time })
}

/// Returns how long a change waits for disks while the master `leader` leads: for the disk of the leader, and for the fastest
/// disks of other masters that make a majority with it. `None` if the times of too few disks are known.
fn change_time(view: &MembershipView<'_>, leader: u64) -> Option<Duration> {
    let time = |id: u64| view.commit_time(id).filter(|_| view.is_active(id));
    let voters = &view.status.members.voters;
    let mut others: Vec<Duration> =
        voters.iter().copied().filter(|id| *id != leader).filter_map(time).collect();
    others.sort_unstable();
    let slowest_needed = others.get((voters.len() / 2).checked_sub(1)?)?;
    Some(time(leader)?.max(*slowest_needed))
}

#[cfg(test)]
mod tests {
    use diagnosis::measured::master_status::slowness;

    use super::*;
    use crate::quorum::membership::fixture::{COMMIT, MembershipFixture};

    /// Three voters of which the third has the longest log, and a learner. Their disks take this long for a commit, in
    /// milliseconds.
    fn three(commit_millis: &[(u64, u64)]) -> MembershipFixture {
        MembershipFixture::new(&[1, 2, 3], &[4]).matched(2, COMMIT - 1).commit_millis(commit_millis)
    }

    fn five(commit_millis: &[(u64, u64)]) -> MembershipFixture {
        MembershipFixture::new(&[1, 2, 3, 4, 5], &[]).commit_millis(commit_millis)
    }

    /// Checks the disk every second from `seconds` on. Returns the transfers that are needed, as second and successor.
    fn transfers(
        group: &MembershipFixture,
        memory: &mut TransferMemory,
        seconds: std::ops::Range<u64>,
    ) -> Vec<(u64, u64)> {
        let check = |second| {
            let found = group.view(|view| check_disk(view, memory, Duration::from_secs(second)))?;
            assert_eq!(Some(found.commit_time), group.view(|view| view.commit_time(1)));
            Some((second, found.to))
        };
        seconds.filter_map(check).collect()
    }

    fn successor(group: &MembershipFixture) -> Option<u64> {
        transfers(group, &mut TransferMemory::default(), 7..8).first().map(|(_, to)| *to)
    }

    #[test]
    fn a_leader_with_a_slow_disk_is_replaced_only_by_one_that_makes_changes_clearly_faster() {
        for (case, group, expected) in [
            ("nearly slow", three(&[(1, 99), (2, 5), (3, 5)]), None),
            ("slow", three(&[(1, 100), (2, 5), (3, 5)]), Some(3)),
            ("to the voter with the longest log", three(&[(1, 100), (2, 5), (3, 5)]).matched(3, 9), Some(2)),
            ("hardly faster", three(&[(1, 150), (2, 51), (3, 51)]), None),
            ("clearly faster", three(&[(1, 150), (2, 50), (3, 50)]), Some(3)),
            ("all are slow", three(&[(1, 836), (2, 483), (3, 600)]), None),
            ("all are slow, two much less so", three(&[(1, 836), (2, 150), (3, 200)]), Some(3)),
            ("a majority needs a slow disk in any case", three(&[(1, 800), (2, 5), (3, 800)]), None),
            ("the same, because one is away", three(&[(1, 800), (2, 5), (3, 5)]).away(&[3]), None),
            ("the full disk is no better", three(&[(1, 800), (2, 5), (3, 5)]).full(3), Some(2)),
            ("masters of earlier versions say nothing", three(&[(1, 800)]), None),
            ("one does not say it", three(&[(1, 800), (2, 5)]), None),
            ("its own is not known", three(&[(2, 5), (3, 5)]), None),
            ("three of five are fast", five(&[(1, 800), (2, 5), (3, 5), (4, 5)]).away(&[5]), Some(4)),
            ("two of five are fast", five(&[(1, 800), (2, 5), (3, 5), (4, 700), (5, 700)]), None),
            ("two voters", MembershipFixture::new(&[1, 2], &[]).commit_millis(&[(1, 800), (2, 5)]), None),
            ("alone", MembershipFixture::new(&[1], &[4]).commit_millis(&[(1, 800), (4, 5)]), None),
        ] {
            assert_eq!(successor(&group), expected, "{case}");
        }
    }

    #[test]
    fn a_transfer_that_fails_is_tried_again_after_half_a_minute() {
        let group = three(&[(1, 150), (2, 5), (3, 5)]);
        assert_eq!(transfers(&group, &mut TransferMemory::default(), 0..70), [(0, 3), (30, 3), (60, 3)]);
    }

    #[test]
    fn a_leader_by_transfer_stays_for_five_minutes_although_it_is_elected_again() {
        let mut group = three(&[(1, 150), (2, 5), (3, 5)]);
        let mut memory = TransferMemory::default();
        (group.status.term, group.status.by_transfer) = (7, true);
        assert_eq!(transfers(&group, &mut memory, 10..60), []);
        (group.status.term, group.status.by_transfer) = (9, false);
        assert_eq!(transfers(&group, &mut memory, 70..320), [(310, 3)]);
        // A later transfer counts anew.
        (group.status.term, group.status.by_transfer) = (12, true);
        assert_eq!(transfers(&group, &mut memory, 400..710), [(700, 3)]);
    }

    #[test]
    fn a_slow_disk_is_named_with_its_commit_time() {
        assert_eq!(slowness(Duration::from_micros(99_999)), None);
        let text = slowness(Duration::from_micros(836_500));
        assert_eq!(text.as_deref(), Some("its disk is slow: 836 ms for a commit"));
        let text = slowness(Duration::from_millis(30_900));
        assert_eq!(text.as_deref(), Some("its disk hangs: 30 s or more for a commit"));
    }
}
