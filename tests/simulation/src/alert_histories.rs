//! I59: a channel hears once of each problem that lasts and once of its end, and never of the end of one that goes on.
//!
//! Like [`volume_histories`](crate::volume_histories), this runs on one state. Leaders change and start from snapshots, the receiver
//! is away, the channel is replaced, and records of deliveries arrive twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use diagnosis::alerts::{AlertTimers, Findings};
use state::testing::cluster::TestState;
use state::{Alert, AlertCommand, Channel, Command, State};

const ROUNDS: usize = 6;
const DELAY: Duration = Duration::from_secs(3);
const NAME: &str = "ops";

struct AlertHistory {
    cluster: TestState,
    timers: AlertTimers,
    now: Duration,
    /// Until then the leader sees no problems, since its agents have not connected.
    blind_until: Duration,
    problems: BTreeSet<String>,
    /// What the receiver believes.
    told: BTreeSet<String>,
    records: Vec<AlertCommand>,
}

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut history = AlertHistory {
        cluster: TestState::new(0),
        timers: AlertTimers::default(),
        now: Duration::ZERO,
        blind_until: Duration::ZERO,
        problems: BTreeSet::new(),
        told: BTreeSet::new(),
        records: Vec::new(),
    };
    for _ in 0..ROUNDS {
        history.replace_channel(rng.u64(..));
        for _ in 0..40 {
            history.disturb(&mut rng)?;
            history.check(rng.bool())?;
        }
        (0..12).try_for_each(|_| history.check(true))?;
        if history.told != history.problems {
            return Err(format!("the channel knows of {:?}, not of {:?}", history.told, history.problems));
        }
    }
    Ok(())
}

impl AlertHistory {
    fn apply(&mut self, command: AlertCommand) {
        self.cluster.run(Command::Alert(command));
    }

    fn replace_channel(&mut self, id: u64) {
        self.apply(AlertCommand::RemoveChannel { name: NAME.to_owned() });
        self.apply(AlertCommand::AddChannel {
            name: NAME.to_owned(),
            channel: Arc::new(Channel { id, ..Channel::default() }),
        });
        self.told.clear();
    }

    fn disturb(&mut self, rng: &mut fastrand::Rng) -> Result<(), String> {
        let key = format!("/app-{}", rng.u8(..4));
        match rng.u8(..12) {
            0..2 => drop(self.problems.insert(key)),
            2..4 => drop(self.problems.remove(&key)),
            4 => {
                let restored =
                    State::restore(self.cluster.state.snapshot()).map_err(|error| error.to_string())?;
                if restored.alerting != self.cluster.state.alerting {
                    return Err("a snapshot has changed the channels or the timeline".to_owned());
                }
                self.timers = AlertTimers::default();
                self.blind_until = self.now + Duration::from_secs(rng.u64(..8));
            }
            _ => rng.choice(&self.records).cloned().into_iter().for_each(|record| self.apply(record)),
        }
        Ok(())
    }

    fn check(&mut self, is_reachable: bool) -> Result<(), String> {
        self.now += Duration::from_secs(1);
        let is_partial = self.now < self.blind_until;
        let present = if is_partial { BTreeSet::new() } else { self.problems.clone() };
        let alerts = present
            .iter()
            .map(|key| Arc::new(Alert { key: key.clone(), subject: key.clone(), ..Alert::default() }))
            .collect();
        let channel = self.cluster.state.alerting.channels[NAME].clone();
        let changes =
            self.timers.due(&Findings { alerts, present, is_partial }, &channel.firing, DELAY, self.now);
        if changes.is_empty() || !is_reachable {
            return Ok(());
        }
        if let Some(alert) = changes.fired.iter().find(|alert| !self.told.insert(alert.key.clone())) {
            return Err(format!("{} was sent twice", alert.key));
        }
        if let Some(alert) = changes
            .resolved
            .iter()
            .find(|alert| self.problems.contains(&alert.key) || !self.told.remove(&alert.key))
        {
            return Err(format!("the all-clear for {} is false", alert.key));
        }
        self.apply(AlertCommand::Record(changes.clone()));
        let record = AlertCommand::Delivered {
            name: NAME.to_owned(),
            id: channel.id,
            number: channel.delivered + 1,
            changes,
        };
        self.records.push(record.clone());
        self.apply(record);
        Ok(())
    }
}
