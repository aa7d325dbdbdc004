//! The six rules, as functions of the drill's records. None of them knows a step.

use std::collections::BTreeSet;
use std::fmt;

use base::time::Timestamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// No acknowledged write is gone, beyond the loss that was announced.
    Writes = 1,
    /// There is a problem and an alert when visitors fail, and none when all is well.
    Alerts,
    /// Advice is accepted, and leads to a working cluster.
    Advice,
    /// A command that exits with 0 did what it says.
    Commands,
    /// Everything is protected again, and nothing grows.
    Settling,
    /// A backup that is reported as good has the rows that were there at its time.
    Backups,
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding(pub Rule, pub String);

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {}: {}", self.0 as u8, self.1)
    }
}

/// A write from its request to its acknowledgement, or the time whose writes a loss takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period(pub Timestamp, pub Timestamp);

/// Rule 1. An order is named by the time of its request.
pub(super) fn lost_writes(
    acknowledged: &[Period],
    stored: &BTreeSet<Timestamp>,
    announced: &[Period],
) -> Option<Finding> {
    let may_go = |write: &Period| announced.iter().any(|loss| loss.0 <= write.1 && write.0 <= loss.1);
    let lost =
        Vec::from_iter(acknowledged.iter().filter(|write| !stored.contains(&write.0) && !may_go(write)));
    let (first, last) = (lost.first()?.0, lost.last()?.0);
    Some(Finding(Rule::Writes, format!("{} orders are gone unannounced, from {first} to {last}", lost.len())))
}

/// Rule 6. `before` has the rows that were there when the backup began.
pub(super) fn incomplete_backup(
    name: &str,
    before: &BTreeSet<Timestamp>,
    restored: &BTreeSet<Timestamp>,
) -> Option<Finding> {
    if before.is_empty() {
        return Some(Finding(Rule::Backups, format!("{name} had no rows to save")));
    }
    let missing = Vec::from_iter(before.difference(restored));
    let first = missing.first()?;
    Some(Finding(
        Rule::Backups,
        format!("the backup of {name} lacks {} of {} rows, from {first} on", missing.len(), before.len()),
    ))
}

/// How long visitors may fail before Gantry has to say so.
pub(super) const SILENCE_MAX_MILLIS: u64 = 120_000;

/// Rule 2, during an outage.
pub(super) fn silent_outage(failing_millis: u64, problems: usize, alerts: usize) -> Option<Finding> {
    let missing = if problems == 0 { "a problem" } else { "an alert" };
    (failing_millis >= SILENCE_MAX_MILLIS && problems.min(alerts) == 0)
        .then(|| Finding(Rule::Alerts, format!("visitors have failed for two minutes without {missing}")))
}

/// The versions of a release's code, and of its key and password.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Release {
    pub code: u32,
    pub key: u32,
    pub password: u32,
}

/// What visitors find.
#[derive(Debug, Default)]
pub(super) struct Live {
    /// `SERVICE|CODE|KEY` of each task that has answered.
    pub parts: BTreeSet<String>,
    /// The versions of the password that open the protected route. 0 has never been one.
    pub passwords: Vec<u32>,
}

/// Rule 4. Several releases may be the current one after a command has failed, but never a mixture of them.
pub(super) fn wrong_release(live: &Live, possible: &[Release]) -> Option<Finding> {
    let has_code = |it: &&Release| live.parts.iter().all(|part| part.contains(&format!("|{}|", it.code)));
    let has_secrets = |it: &Release| {
        // Routes take the password of a later release at once, even if its tasks fail.
        possible.iter().skip_while(|other| *other != it).any(|later| live.passwords == [later.password])
            && live.parts.iter().all(|part| part.ends_with(&format!("|key-{}", it.key)))
    };
    let wrong = match possible.iter().find(has_code) {
        Some(release) if has_secrets(release) => return None,
        Some(_) => "secrets are not those",
        None => "code is not that",
    };
    Some(Finding(
        Rule::Commands,
        format!("the live {wrong} of the current release: {live:?}, expected {possible:?}"),
    ))
}

/// Whether a problem or an alert is about an automatic rollback, which stays one until the next release.
pub(super) fn is_about_rollback(words: &serde_json::Value) -> bool {
    words.as_str().is_some_and(|words| words.contains("was rolled back"))
}

/// What is said about the live release.
#[derive(Clone, Copy, Debug)]
pub(super) struct Told {
    /// By the list of releases, the masters have rolled the last one back.
    pub is_rolled_back: bool,
    pub in_status: bool,
    pub in_alerts: bool,
}

/// Rule 4, for words. An alert may outlast the next release.
pub(super) fn wrong_words(told: Told) -> Option<Finding> {
    let is_right = told.in_status == told.is_rolled_back && (told.in_alerts || !told.is_rolled_back);
    (!is_right)
        .then(|| Finding(Rule::Commands, format!("the releases, `status` and the alerts disagree: {told:?}")))
}

/// What `use.sh` measures, and by how much its sum over the machines may rise as tasks, images and copies spread.
pub(super) const RESOURCES: [(&str, u64); 5] =
    [("containers", 10), ("mounts", 25), ("descriptors", 150), ("MiB of memory", 300), ("MiB of disk", 1000)];

/// Rule 5, for growth: the last two rounds have both ended well above the first two.
pub(super) fn growth(rounds: &[[u64; RESOURCES.len()]]) -> Option<Finding> {
    let [first, second, .., before, last] = rounds else { return None };
    RESOURCES.iter().enumerate().find_map(|(at, (name, slack))| {
        let series = Vec::from_iter(rounds.iter().map(|round| round[at]));
        (before[at].min(last[at]) > first[at].max(second[at]) + slack)
            .then(|| Finding(Rule::Settling, format!("the {name} grow: {series:?}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_that_overlap_an_announced_loss_may_be_gone() {
        let period = |from, to| Period(Timestamp::from_millis(from), Timestamp::from_millis(to));
        for (write, is_found) in
            [(period(1, 9), true), (period(9, 11), false), (period(19, 30), false), (period(21, 22), true)]
        {
            assert_eq!(
                lost_writes(&[write], &BTreeSet::new(), &[period(10, 20)]).is_some(),
                is_found,
                "{write:?}"
            );
            assert_eq!(lost_writes(&[write], &[write.0].into(), &[]), None);
        }
    }

    #[test]
    fn a_backup_may_have_later_rows_but_must_have_all_earlier_ones() {
        let rows = |times: &[u64]| BTreeSet::from_iter(times.iter().copied().map(Timestamp::from_millis));
        let is_found =
            |before, restored| incomplete_backup("orders", &rows(before), &rows(restored)).is_some();
        assert!(!is_found(&[1, 2], &[1, 2, 3]));
        assert!(is_found(&[1, 2], &[1, 3]) && is_found(&[1], &[]) && is_found(&[], &[]));
    }

    #[test]
    fn an_automatic_rollback_has_to_be_in_the_status_and_the_alerts() {
        let is_wrong = |is_rolled_back, in_status, in_alerts| {
            wrong_words(Told { is_rolled_back, in_status, in_alerts }).is_some()
        };
        assert!(is_wrong(true, false, true) && is_wrong(true, true, false) && is_wrong(false, true, false));
        assert!(!is_wrong(true, true, true) && !is_wrong(false, false, true));
    }

    #[test]
    fn a_long_outage_needs_both_a_problem_and_an_alert() {
        let found = [(119_000, 0, 0), (120_000, 1, 1), (120_000, 1, 0), (120_000, 0, 1)]
            .map(|(millis, problems, alerts)| silent_outage(millis, problems, alerts).is_some());
        assert_eq!(found, [false, false, true, true]);
    }

    #[test]
    fn a_mixture_of_releases_or_an_open_route_is_wrong() {
        let possible = [1, 2].map(|code| Release { code, key: code, password: code });
        for (worker, passwords, is_wrong) in [
            ("worker|2|key-2", vec![2], false),
            ("worker|1|key-2", vec![2], true),
            ("worker|2|key-1", vec![2], true),
            ("worker|2|key-2", vec![1], true),
            ("worker|2|key-2", vec![0, 1, 2], true),
        ] {
            let live = Live { parts: ["web|2|key-2", worker].map(str::to_owned).into(), passwords };
            assert_eq!(wrong_release(&live, &possible).is_some(), is_wrong, "{live:?}");
        }
    }

    #[test]
    fn a_leak_is_growth_and_a_spike_is_not() {
        let grows = |containers: [u64; 5]| growth(&containers.map(|count| [count, 0, 0, 0, 0])).is_some();
        assert!(grows([12, 12, 18, 24, 24]));
        assert!(!grows([12, 13, 40, 12, 40]));
    }
}
