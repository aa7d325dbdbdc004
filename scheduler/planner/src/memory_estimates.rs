//! Estimates the memory of apps that state none: the most that one task has used within a week, and a little more. Pure.
//!
//! An estimate changes only by a fifth or more, so a steady app causes no log entries.

use std::collections::BTreeMap;

use base::ids::AppId;
use base::time::Timestamp;
use spec::wire::RestartStage;
use state::State;

const DAY_MILLIS: u64 = 86_400_000;
const DAYS_KEPT: u64 = 7;
const HEADROOM_PERCENT: u64 = 115;
/// Changes in one command. Others follow in the next round.
const CHANGES_MAX: usize = 1_000;

/// What this leader has seen: for each app since when, and the highest use on each day.
#[derive(Debug, Default)]
pub struct MemoryEstimator(BTreeMap<AppId, (Timestamp, BTreeMap<u64, u64>)>);

impl MemoryEstimator {
    /// Returns the estimates that change. `used_mib` measures the largest task of an app.
    pub fn decide(
        &mut self,
        state: &State,
        now: Timestamp,
        mut used_mib: impl FnMut(&AppId) -> Option<u64>,
    ) -> Vec<(AppId, Option<u64>)> {
        let is_old = |at: Timestamp| now.millis_since(at) >= DAYS_KEPT * DAY_MILLIS;
        // A container that has exited stays a task, and uses nothing.
        let has_exited = |app: &AppId| {
            let mut tasks = state.tasks_of(app).peekable();
            tasks.peek().is_some() && tasks.all(|task| task.restart_stage() == RestartStage::Stopped)
        };
        let is_needed =
            |app: &state::AppEntry| State::has_unstated_memory(&app.app) && !has_exited(&app.app.id);
        let unneeded = state
            .memory_estimates
            .iter()
            .filter(|(app, estimate)| state.app(app).map_or(is_old(estimate.at), |entry| !is_needed(entry)));
        let mut changes = Vec::from_iter(unneeded.map(|(app, _)| (app.clone(), None)));
        let (today, mut seen) = (now.millis() / DAY_MILLIS, std::mem::take(&mut self.0));
        for app in
            state.apps.values().filter(|entry| !entry.is_removed && is_needed(entry)).map(|entry| &entry.app)
        {
            let (since, mut days) = seen.remove(&app.id).unwrap_or((now, BTreeMap::new()));
            days.retain(|day, _| (today.saturating_sub(DAYS_KEPT)..=today).contains(day));
            if let Some(used) = used_mib(&app.id) {
                let peak = days.entry(today).or_default();
                *peak = used.max(*peak);
            }
            let Some(peak) = days.values().max().copied() else { continue };
            self.0.insert(app.id.clone(), (since, days));
            let (reserved, limit) =
                (app.resources().mem_mib, app.memory_limit().map_or(u64::MAX, |mib| mib as u64));
            let wanted = (peak * HEADROOM_PERCENT / 100).min(limit).max(reserved);
            let known = state.memory_estimates.get(&app.id);
            // A new leader has not seen what has led to the estimate.
            let may_fall =
                known.is_some_and(|known| is_old(known.at)) && now.millis_since(since) >= DAY_MILLIS;
            let current = known.map_or(reserved, |known| known.mib);
            if 5 * wanted >= 6 * current || may_fall && 5 * wanted <= 4 * current {
                changes.push((app.id.clone(), Some(wanted).filter(|mib| *mib > reserved)));
            }
        }
        changes.truncate(CHANGES_MAX);
        changes
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use state::testing::cluster::{TestState, app};
    use state::{Command, MachineCommand};

    use super::*;

    #[test]
    fn an_estimate_rises_at_once_falls_after_a_week_and_ends_with_a_stated_size() {
        let sized = |mem: u64| app("/web", json!({"mem": mem, "resourceLimits": {"mem": 900}}));
        let (mut test, _) = TestState::with_running(sized(128));
        let mut estimator = MemoryEstimator::default();
        let mut see = |test: &mut TestState, days: u64, used: u64| {
            test.advance(days * DAY_MILLIS);
            test.run(Command::Machine(MachineCommand::Estimate(Vec::new())));
            let changes = estimator.decide(&test.state, test.state.now, |_| Some(used));
            test.run(Command::Machine(MachineCommand::Estimate(changes.clone())));
            changes.first().map(|(_, mib)| *mib)
        };
        for (days, used, expected) in [
            (0, 100, None),
            (0, 400, Some(Some(460))),
            (0, 440, None),
            (0, 2_000, Some(Some(900))),
            (6, 200, None),
            (2, 200, Some(Some(230))),
            (1, 200, None),
        ] {
            assert_eq!(see(&mut test, days, used), expected, "{days} {used}");
        }
        assert_eq!(test.state.agents.values().map(|agent| agent.expected_mib()).sum::<u64>(), 3 * 230);
        test.deploy(vec![sized(200)]);
        assert_eq!(see(&mut test, 0, 800), Some(None));
    }
}
