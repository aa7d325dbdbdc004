//! The one rule by which an agent deletes what tasks have written: to a volume, to a `VOLUME` of their image, or to their `files`.
//!
//! All of it is in copies before the task's container or sandbox goes, and [`fate`] decides about each copy. Data goes only if a
//! person has named it, if no task has ever had it, or if the leader knows of a complete copy and the agent's own label agrees.
//! Everything else is set aside. A volume then waits for a person. What was written outside of volumes stays until it has
//! [`expired`], since every task of an app may leave some.
//!
//! Before a container is removed, the agent compares its anonymous volumes with the image (`docker/written_volumes.rs`), and
//! makes copies of those that differ (`image_volumes.rs`). It expires these itself, from their labels.

use std::collections::BTreeMap;

use base::time::Timestamp;
use spec::wire::volume_copies::{CopyLabel, EndedWriter, ReleaseGround};

use crate::mutants::{self, Mutant};

/// Number of successive later tasks whose copies displace that of a task.
const SUCCESSORS_KEPT: usize = 5;
/// How long the copy of a run stays on a disk that is nearly full.
const SHORT_DISK_SECONDS: u64 = 86_400;

/// What becomes of a copy that the leader has released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFate {
    /// Its data is deleted.
    Deleted,
    /// It stays, and is listed.
    SetAside,
    /// The same, and no task may start with it any more.
    Superseded,
}

/// Decides about a copy that no task uses now. `may_have_writes` is false if it is empty, or if no task has started with it since
/// the agent created it.
pub fn fate(ground: ReleaseGround, label: &CopyLabel, may_have_writes: bool) -> CopyFate {
    match ground {
        ReleaseGround::Requested => CopyFate::Deleted,
        ReleaseGround::Expired if label.ended.is_some() => CopyFate::Deleted,
        // The store has the files that a task has not changed.
        ReleaseGround::Redundant if label.writes.as_ref().is_some_and(|writes| writes.paths.is_empty()) => {
            CopyFate::Deleted
        }
        // Even an empty one may be mounted in its task.
        _ if label.writes.is_some() => CopyFate::SetAside,
        ReleaseGround::Redundant if label.is_superseded || label.is_incomplete || label.is_mirror => {
            CopyFate::Deleted
        }
        ReleaseGround::Unclaimed if !may_have_writes || mutants::is_enabled(Mutant::DeleteUnclaimed) => {
            CopyFate::Deleted
        }
        ReleaseGround::Superseded => CopyFate::Superseded,
        ReleaseGround::Redundant | ReleaseGround::Unclaimed | ReleaseGround::Expired => CopyFate::SetAside,
    }
}

/// Returns the positions of the copies whose time is over, or that later ones of the same owner and paths have displaced.
pub fn expired(labels: &[CopyLabel], now: Timestamp, is_disk_short: bool) -> Vec<usize> {
    let mut found = Vec::new();
    let mut series: BTreeMap<_, Vec<(usize, EndedWriter)>> = BTreeMap::new();
    for (position, label) in labels.iter().enumerate() {
        let (Some(key), Some(writes), Some(ended)) = (&label.key, &label.writes, label.ended) else {
            continue;
        };
        let makes_room =
            is_disk_short && label.is_of_run() && ended.ended_at.plus_seconds(SHORT_DISK_SECONDS) <= now;
        // The deletion of an incomplete one has begun.
        if makes_room || label.is_incomplete || label.expires_at().is_some_and(|at| at <= now) {
            found.push(position);
        } else {
            series
                .entry((series_name(&key.owner), writes.task.container(), &writes.paths))
                .or_default()
                .push((position, ended));
        }
    }
    for copies in series.values_mut() {
        copies.sort_by_key(|(_, task)| task.ended_at);
        for (index, (position, task)) in copies.iter().enumerate() {
            if is_displaced(task, copies[index + 1..].iter().map(|(_, later)| later)) {
                found.push(*position);
            }
        }
    }
    found
}

/// Returns an owner without the random number in the job of a `clusterctl run` without a name. The unnamed runs of a group then count
/// as one job, and a script that starts many leaves few copies.
fn series_name(owner: &str) -> &str {
    let is_random =
        |number: &str| number.len() == 32 && number.bytes().all(|digit| digit.is_ascii_hexdigit());
    match owner.rsplit_once("/run-") {
        Some((_, number)) if is_random(number) => &owner[..owner.len() - number.len()],
        _ => owner,
    }
}

/// Whether enough tasks have followed `task`, one after the other. `later` is in the order of their ends.
///
/// Tasks that ran side by side count once, so an update of many instances displaces none of their copies. Those that ran less than
/// half as long don't count, so a crash loop displaces only its own.
fn is_displaced<'a>(task: &EndedWriter, later: impl Iterator<Item = &'a EndedWriter>) -> bool {
    let millis = |task: &EndedWriter| task.ended_at.millis_since(task.started_at);
    let mut last_end = task.ended_at;
    let mut successors = 0;
    for other in later {
        if other.started_at >= last_end && millis(other) >= millis(task) / 2 {
            last_end = other.ended_at;
            successors += 1;
        }
        if successors == SUCCESSORS_KEPT {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use spec::task::volumes::VolumeKey;
    use spec::wire::volume_copies::TaskWrites;

    use super::*;

    /// Returns the label of a task of `owner` that ran between these seconds.
    fn left_by(owner: &str, from: u64, to: u64) -> CopyLabel {
        let task = "db.instance-0f4a3c5e-0000-4000-8000-000000000001._app.1".parse().unwrap();
        let [started_at, ended_at] = [from, to].map(|seconds| Timestamp::default().plus_seconds(seconds));
        CopyLabel {
            key: Some(VolumeKey::first_of(owner)),
            writes: Some(TaskWrites { task, paths: vec!["/data".to_owned()] }),
            ended: Some(EndedWriter { started_at, ended_at, is_volume: true }),
            ..CopyLabel::default()
        }
    }

    #[test]
    fn a_crash_loop_displaces_only_its_own_copies() {
        let mut labels = vec![left_by("/db", 0, 60), left_by("/other", 60, 61)];
        labels.extend((0..8).map(|crash| left_by("/db", 70 + crash * 10, 71 + crash * 10)));
        assert_eq!(expired(&labels, Timestamp::default().plus_seconds(200), true), [2, 3, 4]);
    }

    #[test]
    fn unnamed_runs_count_as_one_job() {
        let run = |number: u64| left_by(&format!("files:/run-{number:032x}"), number * 10, number * 10 + 1);
        assert_eq!(
            expired(&Vec::from_iter((0..7).map(run)), Timestamp::default().plus_seconds(100), false),
            [0, 1]
        );
    }

    #[test]
    fn instances_that_ran_side_by_side_count_once() {
        let generation = |number: u64| vec![left_by("/db", number * 100, number * 100 + 90); 20];
        let now = Timestamp::default().plus_seconds(1_000);
        assert!(expired(&Vec::from_iter((0..5).flat_map(generation)), now, false).is_empty());
        assert_eq!(expired(&Vec::from_iter((0..6).flat_map(generation)), now, false), Vec::from_iter(0..20));
    }

    #[test]
    fn a_copy_without_the_end_of_its_task_never_expires() {
        let labels = [CopyLabel { ended: None, ..left_by("/db", 0, 1) }, left_by("/db", 0, 1)];
        assert_eq!(expired(&labels, Timestamp::default().plus_seconds(1 << 30), true), [1]);
    }

    #[test]
    fn only_a_person_deletes_a_copy_that_the_agent_knows_nothing_about() {
        use ReleaseGround::{Expired, Redundant, Requested, Superseded, Unclaimed};
        for ground in [Requested, Redundant, Superseded, Unclaimed, Expired] {
            let is_deleted = fate(ground, &CopyLabel::default(), true) == CopyFate::Deleted;
            assert_eq!(is_deleted, ground == Requested, "{ground:?}");
        }
    }
}
