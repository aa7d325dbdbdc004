//! I79: a clock that was ahead decides neither which backup is restored nor which are deleted, also once its date has passed.
//!
//! Months pass on one state. Now and then the leader's clock jumps ahead and comes back, and a person repairs the time. Each backup
//! is named by the true time, which the product never sees.

use base::time::Timestamp;
use serde_json::json;
use spec::backups::{BackupSnapshot, BackupSubject, RECENT_SECONDS, Retention};
use state::testing::cluster::{TestState, info_with_disk, resident};
use state::{BackupCommand, BackupResult, BackupSettings, Backups, Command, correct_dates};

const STEPS: usize = 200;
const HOUR: u64 = 3_600_000;
const NAME: &str = "simulated";
const RETENTION: Retention = Retention { last: 1, daily: 1, weekly: 0, monthly: 0 };

struct ClockHistory {
    rng: fastrand::Rng,
    cluster: TestState,
    true_millis: u64,
    /// How far the clock of the leader's machine is ahead.
    error_millis: u64,
    snapshots: Vec<BackupSnapshot>,
}

/// Runs the history of a seed.
pub(crate) fn run(seed: u64) -> Result<(), String> {
    let mut cluster = TestState::new(0);
    cluster.run(Command::RegisterAgent { id: None, info: info_with_disk() });
    cluster.run_app(resident(json!({"instances": 1})));
    let settings = BackupSettings {
        repository: NAME.into(),
        schedule: "0 3 * * *".into(),
        retention: RETENTION,
        ..BackupSettings::default()
    };
    cluster.run(Command::Backup(BackupCommand::Enable(Box::new(settings))));

    let (rng, true_millis) = (fastrand::Rng::with_seed(seed), cluster.at);
    let mut history = ClockHistory { rng, cluster, true_millis, error_millis: 0, snapshots: Vec::new() };
    for _ in 0..STEPS {
        history.pass_time();
        history.take_due_steps()?;
        history.check_choice()?;
    }
    crate::replay::check(state::State::default(), &mut history.cluster)
}

fn made_at(snapshot: &BackupSnapshot) -> u64 {
    snapshot.id.parse().expect("it is named by a time")
}

impl ClockHistory {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.cluster.at)
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_millis(self.true_millis + self.error_millis)
    }

    fn backups(&self) -> &Backups {
        self.cluster.state.backups.as_ref().expect("they are enabled")
    }

    fn pass_time(&mut self) {
        let millis = self.rng.u64(HOUR..12 * HOUR);
        self.true_millis += millis;
        self.cluster.advance(millis);

        let is_time_ahead = self.cluster.at > self.true_millis + HOUR;
        if self.error_millis > 0 {
            if self.rng.bool() {
                self.error_millis = 0;
            }
        } else if is_time_ahead {
            if self.rng.bool() {
                self.cluster.run(Command::SetTimeBack { to: self.wall() });
                self.cluster.at = self.true_millis;
            }
        } else if self.rng.u8(..25) == 0 {
            self.error_millis = self.rng.u64(3..30) * 24 * HOUR;
            self.cluster.at = self.wall().millis();
        }
    }

    /// Does what the leader does.
    fn take_due_steps(&mut self) -> Result<(), String> {
        let is_round_due =
            self.backups().round_after(self.backups().scheduled_at).is_some_and(|due| due <= self.now());
        if is_round_due || self.rng.u8(..4) == 0 {
            self.cluster.run(Command::Backup(BackupCommand::BeginRound));
        }

        while let Some(subject) = self.cluster.state.due_backups(self.now()).into_iter().flatten().next() {
            if self.backups().has_dates_to_correct() {
                self.snapshots = self.listed();
            }
            match subject {
                BackupSubject::Check => {}
                BackupSubject::Prune => self.prune()?,
                _ => self.save(&subject),
            }
            let result = BackupResult::Succeeded { began_at: self.now(), bytes: 0 };
            let finish = BackupCommand::Finish { repository: NAME.into(), subject, served: u32::MAX, result };
            self.cluster.run(Command::Backup(finish));
        }
        Ok(())
    }

    fn save(&mut self, subject: &BackupSubject) {
        if *subject == BackupSubject::Cluster {
            return;
        }
        // The agent may be on the leader's machine.
        let saved_at = if self.rng.bool() { self.wall() } else { Timestamp::from_millis(self.true_millis) };
        self.snapshots.push(BackupSnapshot {
            id: self.true_millis.to_string(),
            subject: subject.clone(),
            origin: NAME.to_owned(),
            at: self.now(),
            bytes: 0,
            saved_at: Some(saved_at),
            misdated: None,
        });
    }

    fn listed(&self) -> Vec<BackupSnapshot> {
        let mut snapshots = self.snapshots.clone();
        correct_dates(&mut snapshots, self.now(), self.backups().time_repaired_at);
        snapshots
    }

    fn prune(&mut self) -> Result<(), String> {
        if !self.backups().may_prune(self.now(), self.wall()) {
            return Ok(());
        }
        self.snapshots = self.listed();

        let expired = RETENTION.expired(&self.snapshots, NAME);
        for gone in self.snapshots.extract_if(.., |snapshot| expired.contains(&snapshot.id)) {
            let age_millis = self.true_millis - made_at(&gone);
            // Each command takes a millisecond of the cluster's time.
            if age_millis + HOUR < RECENT_SECONDS * 1000 {
                return Err(format!("{gone:?} was pruned at the age of {} hours", age_millis / HOUR));
            }
        }
        Ok(())
    }

    fn check_choice(&self) -> Result<(), String> {
        let listed = self.listed();
        let chosen = listed.iter().max_by_key(|snapshot| snapshot.at);
        if chosen.map(made_at) != listed.iter().map(made_at).max() {
            return Err(format!("a restore takes {chosen:?}, which is not the latest backup"));
        }
        Ok(())
    }
}
