//! Keeps a clock that was ahead from deciding which backup is restored, and which are deleted.
//!
//! A backup is dated by the leader. If its clock jumps a month ahead, the nightly round runs at once and gets that date. Three rules
//! keep this harmless:
//!
//! 1. While the clock is wrong, nobody can tell the jump from a month without power. So after either, nothing is pruned for two
//!    days, and never while the cluster's time is ahead of the leader's machine ([`Backups::may_prune`]).
//! 2. Once the time is right again, such a backup lies in the future. Whoever lists the repository gives it its probable date
//!    ([`correct_dates`]) before choosing one.
//! 3. The leader stores that date in the repository, so that it still holds when the wrong one has passed. It does so before the
//!    first backup after a repair, and before each prune.

use std::collections::BTreeMap;

use base::time::Timestamp;
use mutants::Mutant;
use spec::backups::{BackupSnapshot, BackupSubject, RECENT_SECONDS};

use crate::model::Backups;

/// A round that begins later than this may follow a jump of the clock.
const LATE_SECONDS: u64 = 86_400;
/// Clocks may differ by this much before one counts as wrong.
const TOLERANCE_SECONDS: u64 = 60;

impl Backups {
    /// Whether the next scheduled round should have begun more than a day ago.
    pub(crate) fn is_round_late(&self, now: Timestamp) -> bool {
        self.round_after(self.scheduled_at).is_some_and(|due| due.plus_seconds(LATE_SECONDS) < now)
    }

    /// Whether the dates of the latest backups can be trusted to displace earlier ones. `wall` is the clock of the leader's machine.
    pub fn may_prune(&self, now: Timestamp, wall: Timestamp) -> bool {
        if mutants::is_enabled(Mutant::PruneAfterJump) {
            return true;
        }
        let follows_late_round = self.late_round_at.is_some_and(|at| now < at.plus_seconds(RECENT_SECONDS));
        let is_time_ahead = now > wall.plus_seconds(TOLERANCE_SECONDS);
        !self.is_round_late(now) && !follows_late_round && !is_time_ahead
    }

    /// Whether the repository may have wrong dates from before the last repair of the time.
    pub fn has_dates_to_correct(&self) -> bool {
        let saved_at = self.record(&BackupSubject::Cluster).succeeded_at;
        self.time_repaired_at.is_some() && saved_at < self.time_repaired_at
    }
}

/// Gives each snapshot from the future its probable date, and returns those. Afterwards all are sorted, the oldest first.
///
/// Such snapshots keep their order, and those of one instant stay together. Each gets the time of its agent's clock, if that was
/// right. Otherwise it lies just before the next one, or before `repaired_at`, the last repair of the time. If none of this is known,
/// it counts as the oldest, and is restored only if there is no other.
pub fn correct_dates(
    snapshots: &mut [BackupSnapshot],
    now: Timestamp,
    repaired_at: Option<Timestamp>,
) -> Vec<BackupSnapshot> {
    if mutants::is_enabled(Mutant::TrustFutureDates) {
        return Vec::new();
    }
    let horizon = now.plus_seconds(TOLERANCE_SECONDS);
    let just_before = |time: Timestamp| Timestamp::from_millis(time.millis().saturating_sub(1));

    // If the time was wrong for longer than it was ahead, the first wrong dates have passed. The others have to stay after these.
    let before_repair =
        snapshots.iter().map(|snapshot| snapshot.at).filter(|at| Some(*at) < repaired_at).max();
    let is_plausible = |at: &Timestamp| *at <= horizon && Some(*at) > before_repair;

    // The wrong instants, each with the time that an agent has witnessed.
    let mut dates = BTreeMap::<Timestamp, Option<Timestamp>>::new();
    for snapshot in snapshots.iter().filter(|snapshot| snapshot.at > horizon) {
        let witnessed = dates.entry(snapshot.at).or_default();
        *witnessed = witnessed.or(snapshot.saved_at.filter(is_plausible));
    }

    let mut oldest = snapshots.iter().map(|snapshot| snapshot.at).fold(now, Timestamp::min);
    let mut next = repaired_at;
    for date in dates.values_mut().rev() {
        let known = date.iter().copied().chain(next.map(just_before)).min();
        if known.is_some() {
            next = known;
        } else {
            oldest = just_before(oldest);
        }
        *date = Some(known.unwrap_or(oldest));
    }

    let mut corrected = Vec::new();
    for snapshot in snapshots.iter_mut() {
        if let Some(Some(date)) = dates.get(&snapshot.at) {
            snapshot.misdated = Some(snapshot.at);
            snapshot.at = *date;
            corrected.push(snapshot.clone());
        }
    }
    snapshots.sort_by_key(|snapshot| snapshot.at);
    corrected
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp::from_millis(number * 86_400_000)
    }

    /// Takes the ids with their days by the leader's and the agent's clock. Returns the ids in their order on day 20.
    fn order(written: &[(&str, u64, u64)], repaired_on: Option<u64>) -> String {
        let mut snapshots = Vec::from_iter(written.iter().map(|(id, at, saved_at)| BackupSnapshot {
            id: (*id).to_owned(),
            subject: BackupSubject::Cluster,
            origin: "own".into(),
            at: day(*at),
            bytes: 0,
            saved_at: Some(day(*saved_at)),
            misdated: None,
        }));
        correct_dates(&mut snapshots, day(20), repaired_on.map(day));
        assert!(snapshots.iter().all(|snapshot| snapshot.at <= day(20)));
        snapshots.iter().map(|snapshot| snapshot.id.as_str()).collect()
    }

    #[test]
    fn a_backup_from_the_future_gets_its_place_from_the_repair_or_from_its_agent() {
        assert_eq!(order(&[("a", 10, 10), ("d", 15, 15), ("b", 40, 40), ("c", 41, 41)], Some(12)), "abcd");
        assert_eq!(order(&[("a", 10, 10), ("d", 15, 15), ("b", 40, 40), ("c", 41, 12)], None), "abcd");
    }

    #[test]
    fn a_jump_that_was_repaired_only_after_its_first_dates_had_passed_keeps_the_order() {
        assert_eq!(order(&[("a", 10, 10), ("b", 18, 13), ("c", 21, 16), ("d", 24, 19)], Some(20)), "abcd");
    }

    #[test]
    fn without_either_it_counts_as_the_oldest() {
        assert_eq!(order(&[("c", 10, 10), ("d", 15, 15), ("a", 40, 40), ("b", 41, 41)], None), "abcd");
    }
}
