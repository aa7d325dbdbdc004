//! What a group may see of the leader's measurements.

use std::sync::Arc;

use base::ids::GroupId;
use diagnosis::waits::QueueReports;
use planner::placement::{PlacementReason, RunReasons};

use super::MasterContext;

impl MasterContext {
    /// Returns why the tasks of a group wait for an agent, by app.
    pub fn queue_reports_in(&self, group: &GroupId) -> Arc<QueueReports> {
        let all = self.queue_reports.load_full();
        if group.is_root() {
            return all;
        }
        let visible = all.iter().filter(|(app, _)| group.contains(app.as_str()));
        Arc::new(visible.map(|(app, report)| (app.clone(), Arc::new(report.visible_in(group)))).collect())
    }

    /// Returns why the runs of a group wait for an agent.
    pub fn waiting_runs_in(&self, group: &GroupId) -> Arc<RunReasons> {
        let all = self.waiting_runs.load_full();
        if group.is_root() {
            return all;
        }
        let visible = all.iter().filter(|(run, _)| group.contains(&run.job.path()));
        let hidden = |reason: &PlacementReason| {
            let mut reason = reason.clone();
            reason.hide_outside(group);
            reason
        };
        Arc::new(visible.map(|(run, reason)| (run.clone(), hidden(reason))).collect())
    }
}
