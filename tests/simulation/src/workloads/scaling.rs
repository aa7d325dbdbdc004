//! I54: autoscaling keeps an app within its bounds, undoes nobody's change, shrinks it only after a long time of low load, and ends
//! at the size that a steady load asks for.
//!
//! The autoscaler has a clock of its own, which runs faster than the cluster's. Ingresses fall silent, people deploy, and decisions
//! arrive late or twice.

use std::time::Duration;

use planner::autoscaling::{Autoscaler, DOWN_AFTER, LoadReading};
use serde_json::json;
use state::testing::cluster::{app, id};
use state::{Command, Outcome, ScaleDecision};

use super::{Checked, Workload, World, require};
use crate::checks::convergence::needs_decision;

const APP: &str = "/web";
const STEP: Duration = Duration::from_secs(20);
/// Enough for two steps down: the first may still be sized by the earlier load.
const STEADY_STEPS: usize = 40;
const REQUESTS_PER_INSTANCE: u32 = 100;

#[derive(Default)]
pub(super) struct Scaling {
    /// The leader's, with its term.
    autoscaler: (u64, Autoscaler),
    /// The instances that the real load has needed at each step.
    demands: Vec<u32>,
    demand: u32,
    is_partial: bool,
    proposed: Vec<ScaleDecision>,
    /// The bounds that the user has last deployed, and the number of that release.
    bounds: [u32; 2],
    release: u32,
}

impl Workload for Scaling {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        match world.rng.u32(..100) {
            _ if self.release == 0 => self.deploy(world)?,
            0..6 => self.demand = world.rng.u32(0..10),
            6..9 => self.deploy(world)?,
            11..14 => self.is_partial = !self.is_partial,
            _ => {}
        }
        let decision = self.decide(world)?;
        self.proposed.extend(decision);
        let late = world.rng.choice(self.proposed.iter().rev().take(3)).copied();
        late.map_or(Ok(()), |decision| self.apply(world, decision))
    }

    fn settle(&mut self, world: &mut World<'_>) -> Checked {
        self.is_partial = false;
        for _ in 0..STEADY_STEPS {
            world.expect(240_000, "I54", "the app is deployed", |world| {
                let state = world.state();
                state.deployment_of(&id(APP)).is_none_or(|deployment| needs_decision(&state, deployment))
            })?;
            if world.state().deployment_of(&id(APP)).is_some() {
                self.deploy(world)?;
                return self.settle(world);
            }
            self.decide(world)?.map_or(Ok(()), |decision| self.apply(world, decision))?;
        }
        let expected = self.demand.clamp(self.bounds[0], self.bounds[1]);
        let found = world.state().apps[APP].app.instances;
        require(found == expected, "I54", || {
            format!("a steady load asks for {expected} instances, and the app has {found}")
        })
    }
}

impl Scaling {
    fn deploy(&mut self, world: &mut World<'_>) -> Checked {
        let min = world.rng.u32(1..4);
        let max = min + world.rng.u32(1..6);
        let fields = json!({
            "cmd": format!("serve {}", self.release + 1),
            "instances": min,
            "cpus": 0.01,
            "portDefinitions": [],
            "autoscale": {"min": min, "max": max, "requestsPerSecond": REQUESTS_PER_INSTANCE},
        });
        let deploy = world.change(vec![app(APP, fields)]);
        if matches!(world.run(Command::Deploy(deploy))?, Outcome::Deployed { .. }) {
            (self.bounds, self.release) = ([min, max], self.release + 1);
        }
        Ok(())
    }

    fn decide(&mut self, world: &World<'_>) -> Checked<Option<ScaleDecision>> {
        if self.autoscaler.0 != world.term {
            self.autoscaler = (world.term, Autoscaler::default());
        }
        self.demands.push(self.demand);
        let counted = self.demand * REQUESTS_PER_INSTANCE / if self.is_partial { 4 } else { 1 };
        let reading = LoadReading {
            requests: Some(counted.into()),
            are_requests_partial: self.is_partial,
            ..LoadReading::default()
        };
        let now = STEP * self.demands.len() as u32;
        let Some((_, _, Some(decision))) = self.autoscaler.1.decide(&world.state(), now, |_| reading).pop()
        else {
            return Ok(None);
        };
        let mut recent = self.demands.iter().rev().take((DOWN_AFTER.as_secs() / STEP.as_secs()) as usize);
        let needed = recent.find(|needed| decision.to < decision.from && **needed > decision.to);
        require(needed.is_none(), "I54", || {
            format!("the app shrinks to {}, and has recently needed {needed:?}", decision.to)
        })?;
        Ok(Some(decision))
    }

    fn apply(&mut self, world: &mut World<'_>, decision: ScaleDecision) -> Checked {
        let deployment = world.change(Vec::new()).id;
        let is_stale = world.state().apps[APP].app.version != decision.replaces;
        let outcome = world.run(Command::Autoscale { id: deployment, app: id(APP), decision })?;
        require(!is_stale || !matches!(outcome, Outcome::Deployed { .. }), "I54", || {
            format!("{decision:?} is applied to a later version of the app")
        })?;
        let (app, [min, max]) = (world.state().apps[APP].app.clone(), self.bounds);
        require(
            (min..=max).contains(&app.instances) && app.cmd == Some(format!("serve {}", self.release)),
            "I54",
            || {
                format!(
                    "release {} allows {min} to {max} instances, and {} run {:?}",
                    self.release, app.instances, app.cmd
                )
            },
        )
    }
}
