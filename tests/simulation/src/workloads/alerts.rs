//! I59: a channel hears once of each problem that lasts and once of its end, and never of the end of one that goes on.
//!
//! The receiver is away at times, the channel is replaced, and records of deliveries arrive twice. Besides problems that
//! are made up, there are the cluster's automatic rollbacks, each of which has to arrive once (I81).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use diagnosis::alerts::{AlertTimers, Findings};
use state::{Alert, AlertCommand, Channel, Command};

use super::{Checked, Workload, World, require};

/// The steps for which a channel lives.
const CHANNEL_STEPS: usize = 40;
const DELAY: Duration = Duration::from_secs(3);
const NAME: &str = "ops";

#[derive(Default)]
pub(super) struct Alerts {
    steps: usize,
    /// The leader's, with its term.
    timers: (u64, AlertTimers),
    now: Duration,
    /// Until then the leader sees no problems, since its agents have not connected.
    blind_until: Duration,
    problems: BTreeSet<String>,
    /// What the receiver believes.
    told: BTreeSet<String>,
    records: Vec<AlertCommand>,
}

impl Workload for Alerts {
    fn step(&mut self, world: &mut World<'_>) -> Checked {
        if self.steps.is_multiple_of(CHANNEL_STEPS) {
            if self.steps > 0 {
                self.settle(world)?;
            }
            let channel = Arc::new(Channel { id: world.rng.u64(..), ..Channel::default() });
            world.run(Command::Alert(AlertCommand::RemoveChannel { name: NAME.to_owned() }))?;
            world.run(Command::Alert(AlertCommand::AddChannel { name: NAME.to_owned(), channel }))?;
            self.told.clear();
        }
        self.steps += 1;
        if self.timers.0 != world.term {
            self.timers = (world.term, AlertTimers::default());
            self.blind_until = self.now + Duration::from_secs(world.rng.u64(..8));
        }
        let key = format!("/app-{}", world.rng.u8(..4));
        match (world.rng.u8(..12), world.rng.choice(&self.records)) {
            (0..2, _) => drop(self.problems.insert(key)),
            (2..4, _) => drop(self.problems.remove(&key)),
            (4..8, Some(record)) => drop(world.run(Command::Alert(record.clone()))?),
            _ => {}
        }
        let is_reachable = world.rng.bool();
        self.check(world, is_reachable)
    }

    fn settle(&mut self, world: &mut World<'_>) -> Checked {
        (0..12).try_for_each(|_| self.check(world, true))?;
        let (rollbacks, told): (BTreeSet<_>, BTreeSet<_>) =
            self.told.iter().cloned().partition(|key| key.starts_with("RolledBack"));
        let expected = rollback_alerts(world).present;
        require(rollbacks == expected, "I81", || {
            format!("the channel knows of {rollbacks:?}, not of {expected:?}")
        })?;
        require(told == self.problems, "I59", || {
            format!("the channel knows of {told:?}, not of {:?}", self.problems)
        })
    }
}

fn rollback_alerts(world: &World<'_>) -> Findings {
    let state = &world.state();
    let problems = Vec::from_iter(diagnosis::problems::standing_rollbacks(state));
    Findings::by_cause(state, &problems, &base::ids::GroupId::root(), state.now)
}

impl Alerts {
    fn check(&mut self, world: &mut World<'_>, is_reachable: bool) -> Checked {
        self.now += Duration::from_secs(1);
        let is_partial = self.now < self.blind_until;
        let mut present = if is_partial { BTreeSet::new() } else { self.problems.clone() };
        let mut alerts: Vec<_> = present
            .iter()
            .map(|key| Arc::new(Alert { key: key.clone(), subject: key.clone(), ..Alert::default() }))
            .collect();
        let rollbacks = rollback_alerts(world);
        alerts.extend(rollbacks.alerts);
        present.extend(rollbacks.present);

        let channel = world.state().alerting.channels[NAME].clone();
        let changes = self.timers.1.due(
            &Findings { alerts, present, down: Default::default(), is_partial },
            &channel.firing,
            DELAY,
            self.now,
        );
        if changes.is_empty() || !is_reachable {
            return Ok(());
        }
        for Alert { key, .. } in changes.fired.iter().map(Arc::as_ref) {
            require(self.told.insert(key.clone()), "I59", || format!("{key} was sent twice"))?;
        }
        for key in changes.resolved.iter().map(|alert| &alert.key) {
            require(!self.problems.contains(key) && self.told.remove(key), "I59", || {
                format!("the all-clear for {key} is false")
            })?;
        }
        world.run(Command::Alert(AlertCommand::Record(changes.clone())))?;
        let record = AlertCommand::Delivered {
            name: NAME.to_owned(),
            id: channel.id,
            number: channel.delivered + 1,
            changes,
        };
        self.records.push(record.clone());
        world.run(Command::Alert(record)).map(drop)
    }
}
