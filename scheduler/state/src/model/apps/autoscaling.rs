//! The decisions of the autoscaler, as the log and the state have them.

use std::fmt;

use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::model::{Deployment, State};

/// Number of decisions that are kept of each app.
pub const SCALE_DECISIONS_KEPT: usize = 20;

/// What the number of instances can follow. It is stored by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScaleMetric {
    /// Percent of the reserved `cpus`.
    Cpu,
    /// Percent of the reserved `mem`.
    Memory,
    /// Requests a second through the ingresses.
    Requests,
}

impl ScaleMetric {
    /// Returns the field of `autoscale` that has its target.
    pub fn field(self) -> &'static str {
        match self {
            Self::Cpu => "cpuPercent",
            Self::Memory => "memPercent",
            Self::Requests => "requestsPerSecond",
        }
    }
}

/// Why the autoscaler changes the number of instances. It is stored by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScaleReason {
    /// The number was below `min` or above `max`.
    Bounds,
    /// The load differs from its target.
    Load {
        /// The metric that asks for the most instances.
        metric: ScaleMetric,
        /// Its average over the instances. Before a step down it is the highest of the last minutes.
        measured: u32,
        /// What it should be.
        target: u32,
    },
}

impl ScaleReason {
    /// Tasks were killed for memory. No real target is 0, and masters of 0.4 can read this.
    pub const MEMORY_KILLS: Self = Self::Load { metric: ScaleMetric::Memory, measured: 100, target: 0 };
}

/// One change of the number of instances by the autoscaler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScaleDecision {
    /// The version of the app that it was made for.
    pub replaces: Timestamp,
    /// The version that it has led to; `apply` sets it.
    pub version: Timestamp,
    /// Instances before.
    pub from: u32,
    /// Instances afterwards.
    pub to: u32,
    /// Why.
    pub reason: ScaleReason,
}

base::tagged_fields!(ScaleDecision {
    1 replaces;
    2 version = Timestamp::default();
    3 from;
    4 to;
    5 reason;
});

base::serde_as_tagged_fields!(ScaleDecision);

impl ScaleDecision {
    /// Returns the reason in words.
    pub fn reason_text(&self) -> String {
        if self.reason == ScaleReason::MEMORY_KILLS {
            return "tasks were killed for exceeding their memory".to_owned();
        }
        let ScaleReason::Load { metric, measured, target } = self.reason else {
            return format!("`{}` is {}", if self.to > self.from { "min" } else { "max" }, self.to);
        };
        let at_most = if self.to < self.from { "at most " } else { "" };
        let used =
            |what| format!("instances used {at_most}{measured}% of their {what}; the target is {target}%");
        match metric {
            ScaleMetric::Cpu => used("CPU"),
            ScaleMetric::Memory => used("memory"),
            ScaleMetric::Requests => {
                format!(
                    "requests a second for each instance were {at_most}{measured}; the target is {target}"
                )
            }
        }
    }
}

impl fmt::Display for ScaleDecision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "from {} to {} instances: {}", self.from, self.to, self.reason_text())
    }
}

impl State {
    /// Whether the autoscaler has started this deployment. It holds up no other change, which cancels it without `force`.
    pub fn is_autoscaling(&self, deployment: &Deployment) -> bool {
        let [(app, _)] = &*deployment.originals else { return false };
        let last = self.app(app).and_then(|entry| entry.scale_decisions.last());
        last.is_some_and(|decision| decision.version == deployment.version)
    }
}
