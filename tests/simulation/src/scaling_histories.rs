//! I54: autoscaling keeps an app within its bounds, undoes nobody's change, shrinks it only after a long time of low load, and ends
//! at the size that a steady load asks for.
//!
//! A step down takes longer than a simulated cluster lives, so these histories run on one state. Leaders change, ingresses fall
//! silent, people deploy, and decisions arrive late or twice.

use std::ops::RangeInclusive;
use std::time::Duration;

use planner::autoscaling::{Autoscaler, DOWN_AFTER, LoadReading};
use serde_json::json;
use state::testing::cluster::{TestState, app, id};
use state::{Command, Deploy, ScaleDecision};

const APP: &str = "/web";
const STEP: Duration = Duration::from_secs(20);
const STEPS_WITH_FAULTS: usize = 250;
/// Enough for two steps down: the first may still be sized by the earlier load.
const STEADY_STEPS: usize = 40;
const REQUESTS_PER_INSTANCE: u32 = 100;

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut history = ScalingHistory {
        rng: fastrand::Rng::with_seed(seed),
        cluster: TestState::new(0),
        autoscaler: Autoscaler::default(),
        demands: Vec::new(),
        bounds: 1..=1,
        release: 0,
    };
    history.deploy();
    let mut demand = 1;
    let mut proposed = Vec::new();
    let mut is_partial = false;
    for _ in 0..STEPS_WITH_FAULTS {
        match history.rng.u32(..100) {
            0..6 => demand = history.rng.u32(0..10),
            6..9 => history.deploy(),
            9..11 => history.autoscaler = Autoscaler::default(),
            11..14 => is_partial = !is_partial,
            _ => {}
        }
        proposed.extend(history.decide(demand, is_partial)?);
        if let Some(decision) = history.rng.choice(proposed.iter().rev().take(3)) {
            history.apply(*decision)?;
        }
    }
    for _ in 0..STEADY_STEPS {
        if let Some(decision) = history.decide(demand, false)? {
            history.apply(decision)?;
        }
    }
    let expected = demand.clamp(*history.bounds.start(), *history.bounds.end());
    match history.cluster.entry(APP).app.instances {
        found if found == expected => Ok(()),
        found => Err(format!("a steady load asks for {expected} instances, and the app has {found}")),
    }
}

struct ScalingHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    autoscaler: Autoscaler,
    /// The instances that the real load needed at each step.
    demands: Vec<u32>,
    /// What the user has last deployed.
    bounds: RangeInclusive<u32>,
    release: u32,
}

impl ScalingHistory {
    fn command(&self) -> String {
        format!("serve {}", self.release)
    }

    fn deploy(&mut self) {
        let min = self.rng.u32(1..4);
        let max = min + self.rng.u32(1..6);
        self.bounds = min..=max;
        self.release += 1;
        let fields = json!({
            "cmd": self.command(),
            "instances": min,
            "autoscale": {"min": min, "max": max, "requestsPerSecond": REQUESTS_PER_INSTANCE},
        });
        let deploy = self.cluster.change(vec![app(APP, fields)]);
        self.cluster.run(Command::Deploy(Deploy { force: true, ..deploy }));
        self.cluster.complete_all();
    }

    fn decide(&mut self, demand: u32, is_partial: bool) -> Result<Option<ScaleDecision>, String> {
        self.demands.push(demand);
        self.cluster.advance(STEP.as_millis() as u64);
        let counted = demand * REQUESTS_PER_INSTANCE / if is_partial { 4 } else { 1 };
        let reading = LoadReading {
            requests: Some(counted.into()),
            are_requests_partial: is_partial,
            ..LoadReading::default()
        };
        let now = STEP * self.demands.len() as u32;
        let Some((_, _, Some(decision))) =
            self.autoscaler.decide(&self.cluster.state, now, |_| reading).pop()
        else {
            return Ok(None);
        };
        let mut recent = self.demands.iter().rev().take((DOWN_AFTER.as_secs() / STEP.as_secs()) as usize);
        if decision.to < decision.from
            && let Some(needed) = recent.find(|needed| **needed > decision.to)
        {
            return Err(format!("the app shrinks to {}, and has recently needed {needed}", decision.to));
        }
        Ok(Some(decision))
    }

    fn apply(&mut self, decision: ScaleDecision) -> Result<(), String> {
        let deployment = self.cluster.change(Vec::new()).id;
        self.cluster.run(Command::Autoscale { id: deployment, app: id(APP), decision });
        self.cluster.complete_all();
        let app = &self.cluster.entry(APP).app;
        if !self.bounds.contains(&app.instances) || app.cmd != Some(self.command()) {
            return Err(format!(
                "release {} allows {:?} instances, and {} run {:?}",
                self.release, self.bounds, app.instances, app.cmd
            ));
        }
        Ok(())
    }
}
