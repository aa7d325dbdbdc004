//! I45: when the cluster's time is set back, no time in the state stays in the future, and every task stays as current as it was.

use base::ids::GroupId;
use state::{Event, State, times_in};

use super::Checks;
use crate::master::ObservedEntry;
use crate::queue::Millis;

impl Checks {
    /// Checks an entry that sets the time back, and gives the times that other checks remember their new values.
    pub(super) fn check_time_repair(&mut self, now: Millis, before: &State, entry: &ObservedEntry) {
        let after = &entry.after;
        if !entry.applied.events.contains(&Event::TimeSetBack) {
            return;
        }
        if let Some((field, time)) = times_in(after).find(|(_, time)| *time > after.now) {
            self.fail(now, "I45", format!("the time is set back to {}, but not {field}{time}", after.now));
        }
        let summaries = |state: &State| state.apps.values().map(|app| app.task_summary).collect::<Vec<_>>();
        let outdated = |state: &State| {
            let tasks = state.tasks.values();
            tasks.map(|task| state.app_of(&task.id).map(|app| task.is_outdated(&app.app))).collect::<Vec<_>>()
        };
        self.require(
            summaries(before) == summaries(after) && outdated(before) == outdated(after),
            now,
            "I45",
            || "setting the time back has changed which tasks are current".to_owned(),
        );
        let [old, new] = [before, after].map(|state| state.group_versions(&GroupId::root()));
        let former = std::mem::take(&mut self.former);
        let kept = old.iter().zip(new).filter_map(|(old, new)| Some((new, former.get(old)?.clone())));
        self.former = kept.collect();
        self.runs.planned.retain(|_, planned_for| *planned_for <= after.now);
    }
}
