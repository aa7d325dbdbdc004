//! Passes the measurements of agents to the control loop while best-effort runs wait. Decoding them takes long in a large cluster,
//! so each is passed once, and none if nothing needs them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base::ids::AgentId;
use base::time::Timestamp;
use planner::control::ControlLoop;
use spec::wire::Usage;
use state::State;

use crate::context::MasterContext;

/// Time between two looks at the measurements.
pub(super) const USAGE_INTERVAL: Duration = Duration::from_secs(1);

/// What the control loop of one term has got.
#[derive(Debug, Default)]
pub(super) struct UsageFeed {
    /// The time of each agent's last measurement.
    passed: BTreeMap<AgentId, Timestamp>,
    looked_at: Option<Instant>,
}

impl UsageFeed {
    /// Passes the new measurements, if that is due.
    pub(super) fn pass(
        &mut self,
        cluster: &MasterContext,
        state: &State,
        control: &mut ControlLoop,
        now: Timestamp,
    ) {
        if !control.wants_usage() || self.looked_at.is_some_and(|at| at.elapsed() < USAGE_INTERVAL) {
            return;
        }
        self.looked_at = Some(Instant::now());
        let before = std::mem::take(&mut self.passed);
        for (agent, report) in cluster.usage() {
            if before.get(&agent) != Some(&report.at) {
                let tasks = report.tasks().into_iter().collect();
                control.on_usage(
                    state,
                    &agent,
                    &Usage { at: report.at, machine: report.machine, tasks },
                    now,
                );
            }
            self.passed.insert(agent, report.at);
        }
    }
}
