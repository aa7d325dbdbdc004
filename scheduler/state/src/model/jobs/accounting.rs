//! The CPU and GPU time that tasks have reserved, by group, submitter and day. A task is charged when it leaves the state, and
//! reports add those that are still there, so accounting needs no log entries of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::ids::GroupId;
use base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::limits::{USAGE_ACCOUNTS_MAX, USAGE_DAYS_MAX};
use crate::model::{State, Task};
use crate::past::OldRule;

const DAY_MILLIS: u64 = 24 * 60 * 60 * 1000;
/// Twice what one task is charged for, so that a clock that is far ahead for a while displaces no true day.
const DAYS_KEPT: usize = 2 * USAGE_DAYS_MAX as usize;

/// A group and a submitter in it. Names in parentheses stand for no person, and no token can have them.
pub type Account = (GroupId, Arc<str>);

/// The time of one account, by days since 1970 in UTC.
pub type DailyTime = BTreeMap<u64, ReservedTime>;

/// Resources times the time for which they were reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedTime {
    /// Microseconds of one CPU.
    pub cpu_micros: u64,
    /// Milliseconds of one GPU.
    pub gpu_millis: u64,
}

impl ReservedTime {
    /// Returns what a task has reserved between two times. An unreachable one has most likely ended with its machine.
    fn of(task: &Task, from_millis: u64, to_millis: u64) -> Self {
        let end =
            if task.is_unreachable() { to_millis.min(task.condition_since.millis()) } else { to_millis };
        let millis = end.saturating_sub(from_millis.max(task.staged_at.millis()));
        let reserved = task.app.resources();
        Self {
            cpu_micros: reserved.cpus_milli.saturating_mul(millis),
            gpu_millis: reserved.gpus.saturating_mul(millis),
        }
    }

    fn add(&mut self, more: Self) {
        self.cpu_micros = self.cpu_micros.saturating_add(more.cpu_micros);
        self.gpu_millis = self.gpu_millis.saturating_add(more.gpu_millis);
    }
}

fn day_of(time: Timestamp) -> u64 {
    time.millis() / DAY_MILLIS
}

/// Returns the first of so many days, of which the last is that of `now`.
fn first_day(now: Timestamp, days: u32) -> u64 {
    (day_of(now) + 1).saturating_sub(days.into())
}

impl State {
    fn account_of(&self, task: &Task) -> Account {
        let nobody = || if task.id.run().is_some() { "(unknown)" } else { "(apps)" }.into();
        (task.group(), self.submitter_of(&task.id.instance.owner).cloned().unwrap_or_else(nobody))
    }

    /// Charges a task that was just removed. Its run has not ended yet.
    pub(crate) fn charge(&mut self, task: &Task) {
        if self.follows(OldRule::AnonymousRuns) {
            return;
        }
        let mut account = self.account_of(task);
        if self.usage.len() >= USAGE_ACCOUNTS_MAX && !self.usage.contains_key(&account) {
            account = (GroupId::root(), "(others)".into());
        }
        let now = self.now;
        let days = Arc::make_mut(self.usage.entry(account).or_default());
        let days_charged =
            if mutants::is_enabled(mutants::Mutant::ChargeLastDay) { 1 } else { USAGE_DAYS_MAX };
        for day in first_day(now, days_charged).max(day_of(task.staged_at))..=day_of(now) {
            let start = day * DAY_MILLIS;
            days.entry(day).or_default().add(ReservedTime::of(
                task,
                start,
                now.millis().min(start + DAY_MILLIS),
            ));
        }
        while days.len() > DAYS_KEPT {
            days.pop_first();
        }
    }

    /// Drops the accounts that no report shows any more, if a day has begun since `before`. It waits until room is short, because
    /// the clock may be wrong.
    pub(crate) fn expire_usage(&mut self, before: Timestamp) {
        if day_of(before) < day_of(self.now) && self.usage.len() > USAGE_ACCOUNTS_MAX / 2 {
            let first = first_day(before, USAGE_DAYS_MAX);
            let all = std::mem::take(&mut self.usage).into_iter();
            self.usage = all.filter(|(_, days)| days.range(first..).next().is_some()).collect();
        }
    }

    /// Drops the days that a wrong clock has made up.
    pub(crate) fn forget_future_usage(&mut self) {
        let today = day_of(self.now);
        for account in self.usage.clone().keys() {
            Arc::make_mut(&mut self.usage[account]).retain(|day, _| *day <= today);
        }
    }

    /// Returns the start of the last `days`, which include today, and what each account has reserved since. It reads every task.
    pub fn usage_in(&self, days: u32, now: Timestamp) -> (Timestamp, BTreeMap<Account, ReservedTime>) {
        let first = first_day(now, days);
        let mut sums = BTreeMap::<Account, ReservedTime>::new();
        for (account, days) in &self.usage {
            let sum = sums.entry(account.clone()).or_default();
            days.range(first..).for_each(|(_, time)| sum.add(*time));
        }
        for task in self.tasks.values() {
            sums.entry(self.account_of(task)).or_default().add(ReservedTime::of(
                task,
                first * DAY_MILLIS,
                now.millis(),
            ));
        }
        sums.retain(|_, sum| *sum != ReservedTime::default());
        (Timestamp::from_millis(first * DAY_MILLIS), sums)
    }
}
