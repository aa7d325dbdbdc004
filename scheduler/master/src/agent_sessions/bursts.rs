//! Gathers the assignments of each agent while tasks start or stop by the ten thousand. Such a burst gives an agent one task at a
//! time, and each would cost a write, a report and a command. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;

use base::ids::AgentId;

/// A burst goes on while each period has this many changes.
const PERIOD_CHANGES_MIN: usize = 4_000;
/// So many changes of a burst are sent at once, which covers the largest gang.
const PROMPT_CHANGES_MAX: usize = 10_000;
/// An entry for fewer agents is no part of a burst, and never waits.
const ENTRY_AGENTS_MIN: usize = 200;
/// The longest wait of a change.
const PERIOD_TICKS: u8 = 3;

/// The changes of each agent, in the order of the log.
pub(super) type ByAgent<T> = BTreeMap<AgentId, Vec<T>>;

pub(super) struct Bursts<T> {
    held: ByAgent<T>,
    ticks: u8,
    in_period: usize,
    in_burst: usize,
}

impl<T> Bursts<T> {
    pub(super) fn new() -> Self {
        Self { held: ByAgent::new(), ticks: 0, in_period: 0, in_burst: 0 }
    }

    /// Takes the changes of one entry, and returns what is to be sent now.
    pub(super) fn on_entry(&mut self, changes: BTreeMap<AgentId, T>) -> ByAgent<T> {
        let counted = if changes.len() < ENTRY_AGENTS_MIN { 0 } else { changes.len() };
        let waits = counted > 0 && self.in_burst >= PROMPT_CHANGES_MAX;
        (self.in_period, self.in_burst) = (self.in_period + counted, self.in_burst + counted);
        let mut due = ByAgent::new();
        for (agent, change) in changes {
            match waits {
                true => self.held.entry(agent).or_default(),
                false => due.entry(agent).or_insert_with_key(|it| self.held.remove(it).unwrap_or_default()),
            }
            .push(change);
        }
        due
    }

    /// Returns all that waits, at the end of a period.
    pub(super) fn on_tick(&mut self) -> ByAgent<T> {
        self.ticks = (self.ticks + 1) % PERIOD_TICKS;
        if self.ticks > 0 {
            return ByAgent::new();
        }
        if std::mem::take(&mut self.in_period) < PERIOD_CHANGES_MIN {
            self.in_burst = 0;
        }
        self.take_all()
    }

    pub(super) fn take_all(&mut self) -> ByAgent<T> {
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bulk_of_a_burst_waits_and_no_change_overtakes_another() {
        let agent = |number: usize| AgentId::new(format!("a{number}"));
        let entry = |agents, index| (0..agents).map(|number| (agent(number), index)).collect();
        let period =
            |bursts: &mut Bursts<_>| ByAgent::from_iter((0..PERIOD_TICKS).flat_map(|_| bursts.on_tick()));
        let mut bursts = Bursts::new();
        assert_eq!(bursts.on_entry(entry(10_000, 1)).len(), 10_000);
        assert!(bursts.on_entry(entry(500, 2)).is_empty() && bursts.on_entry(entry(500, 3)).is_empty());
        assert_eq!(bursts.on_entry(entry(1, 4)), [(agent(0), vec![2, 3, 4])].into());
        assert_eq!(period(&mut bursts), (1..500).map(|number| (agent(number), vec![2, 3])).collect());
        assert!(period(&mut bursts).is_empty());
        assert_eq!(bursts.on_entry(entry(500, 5)).len(), 500, "the burst is over");
    }
}
