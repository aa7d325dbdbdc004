//! Finds the problems of masters.

use base::limits::CLOCK_DIFFERENCE_SECONDS_MAX;
use state::{MasterInfo, State};

use super::{Problem, ProblemCause, ProblemKind, Severity};
use crate::measured::master_status::{self, MasterRole, MasterStatus};
use crate::reasons::{ClockGap, ProblemReason};

/// Returns the problems of all masters. `masters` is empty if their statuses are not known.
pub(super) fn problems(state: &State, masters: &[MasterStatus]) -> impl Iterator<Item = Problem> {
    let found = masters.iter().filter_map(unreachable).chain(masters.iter().flat_map(disk_problems));
    let found =
        found.chain(proxy_problems(masters)).chain(clock_problems(masters)).chain(two_voters(masters));
    found.chain(without_keys(state)).chain(older_masters(state)).chain(held_upgrade(state))
}

fn problem(severity: Severity, name: String, cause: ProblemCause, reason: ProblemReason) -> Problem {
    Problem::new(severity, ProblemKind::Master, name, cause, reason)
}

/// Returns the problem of a master that has known no leader for a while.
pub fn no_leader(master: &str) -> Problem {
    problem(Severity::Critical, master.to_owned(), ProblemCause::NoLeader, ProblemReason::NoLeader)
}

/// Whether the leader does not reach a master that takes part.
fn is_unreachable(master: &MasterStatus) -> bool {
    master.reachable == Some(false) && master.role != MasterRole::Outside
}

fn unreachable(master: &MasterStatus) -> Option<Problem> {
    // A master whose disk hangs does not answer either.
    let disk = master.commit_time.and_then(master_status::slowness);
    let reason =
        master.no_answer().map_or(ProblemReason::MasterUnreachable { disk }, ProblemReason::MasterRefuses);
    is_unreachable(master)
        .then(|| problem(Severity::Critical, master.name(), ProblemCause::MasterUnreachable, reason))
}

/// Returns the masters that cannot pass requests on to the leader.
fn proxy_problems(masters: &[MasterStatus]) -> impl Iterator<Item = Problem> {
    let leader = masters.iter().find(|master| master.leader).and_then(|master| master.info.as_ref());
    masters.iter().filter(|master| master.cannot_proxy).filter_map(move |master| {
        let reason = ProblemReason::CannotProxy(leader?.http.clone());
        Some(problem(Severity::Critical, master.name(), ProblemCause::CannotProxy, reason))
    })
}

/// Returns a warning about all masters, under the name of the leader.
fn of_all(masters: &[MasterStatus], cause: ProblemCause, reason: ProblemReason) -> Option<Problem> {
    let leader = masters.iter().find(|master| master.leader)?;
    Some(problem(Severity::Warning, leader.name(), cause, reason))
}

/// Two masters need each other for a majority, so they fail more often than one.
fn two_voters(masters: &[MasterStatus]) -> Option<Problem> {
    let voters = masters.iter().filter(|master| master.role == MasterRole::Voter).count();
    of_all(masters, ProblemCause::TwoMasters, ProblemReason::TwoMasters).filter(|_| voters == 2)
}

/// Returns the problem that the cluster's time is ahead, and those of masters whose clocks differ from the others.
fn clock_problems(masters: &[MasterStatus]) -> impl Iterator<Item = Problem> {
    let ahead = master_status::time_ahead_millis(masters);
    let of_masters = masters.iter().filter_map(move |master| {
        let offset = master.clock_offset_millis?.saturating_add_unsigned(ahead.unwrap_or(0));
        let gap = ClockGap(offset.unsigned_abs());
        let reason =
            if offset > 0 { ProblemReason::ClockAhead(gap) } else { ProblemReason::ClockBehind(gap) };
        (gap.0 > CLOCK_DIFFERENCE_SECONDS_MAX * 1000)
            .then(|| problem(Severity::Warning, master.name(), ProblemCause::Clock, reason))
    });
    let of_cluster = ahead.and_then(|millis| {
        of_all(masters, ProblemCause::TimeAhead, ProblemReason::TimeAhead(ClockGap(millis)))
    });
    of_cluster.into_iter().chain(of_masters)
}

/// Returns the problems of a master whose disk is nearly full or slow.
fn disk_problems(master: &MasterStatus) -> impl Iterator<Item = Problem> {
    let full = master.disk.as_ref().and_then(master_status::shortage).map(|disk| {
        problem(Severity::Critical, master.name(), ProblemCause::Disk, ProblemReason::MasterDiskFull { disk })
    });
    let slow = master.commit_time.filter(|_| !is_unreachable(master)).and_then(master_status::slowness);
    let slow = slow.map(|disk| match master.leader {
        true => ProblemReason::LeaderDiskSlow { disk },
        false => ProblemReason::FollowerDiskSlow { disk },
    });
    full.into_iter()
        .chain(slow.map(|reason| problem(Severity::Warning, master.name(), ProblemCause::SlowDisk, reason)))
}

/// Returns the masters that have proved no key although the cluster has a CA. They were there before it.
fn without_keys(state: &State) -> impl Iterator<Item = Problem> {
    let trust = &state.trust;
    // After a restore, the leader has yet to record even its own key.
    let masters = state.masters.values().filter(move |_| !trust.master_keys.is_empty());
    masters.filter(move |master| !trust.master_keys.contains_key(&master.id)).map(|master| {
        let name = master.info.name.clone();
        problem(Severity::Warning, name, ProblemCause::MasterWithoutKeys, ProblemReason::MasterWithoutKeys)
    })
}

/// Returns the masters that read an older feature level than others, because an upgrade is not finished. The cluster
/// stays at the lowest level, also for a master that is gone.
fn older_masters(state: &State) -> impl Iterator<Item = Problem> {
    let cluster = state.feature_level();
    let newest = state.masters.values().map(|master| master.info.feature_level()).max();
    state.masters.values().filter_map(move |master| {
        let (reads, newest) = (master.info.feature_level(), newest?);
        let reason = ProblemReason::OlderMaster { id: master.id, reads, cluster, newest };
        (reads < newest)
            .then(|| problem(Severity::Notice, master.info.name.clone(), ProblemCause::OlderMaster, reason))
    })
}

/// Returns one notice while masters run this release but announce an older level (`--hold-level`). Once one of them announces
/// the newest level, the upgrade is being finished, and [`older_masters`] lists the others.
fn held_upgrade(state: &State) -> Option<Problem> {
    let infos = || state.masters.values().map(|master| &master.info);
    let level = infos().map(MasterInfo::feature_level).max().filter(|level| !level.reads_newest())?;
    let own = MasterInfo::own_version();
    let held = infos().find(|info| info.version.split('+').next() == own.split('+').next())?;
    Some(problem(
        Severity::Notice,
        held.name.clone(),
        ProblemCause::OlderMaster,
        ProblemReason::UpgradeHeld(level),
    ))
}

#[cfg(test)]
mod tests {
    use state::testing::master_fixture;

    use super::*;

    #[test]
    fn an_upgrade_is_held_from_the_first_switched_master_until_the_first_finished_one() {
        let count = |versions: [&str; 2]| {
            let mut state = State::default();
            for (id, version) in (1..).zip(versions) {
                let mut master = master_fixture::entry(id, &format!("m{id}"));
                version.clone_into(&mut master.info.version);
                state.masters.insert(master.id, master.into());
            }
            problems(&state, &[])
                .filter(|found| matches!(found.reason, ProblemReason::UpgradeHeld(_)))
                .count()
        };
        let old = "0.7.0+level.19";
        let held = &*MasterInfo::held_version(19);
        let new = &*MasterInfo::own_version();
        assert_eq!(
            [[old, old], [old, held], [held, held], [held, new], [new, new]].map(count),
            [0, 1, 1, 0, 0]
        );
    }
}
