//! Which steps a round has: by the seed, or as a person writes them.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, bail, ensure};

use super::steps::{ACTIONS, Action, MISHAPS, Mishap, PLANTED_BUG};

pub(super) const PAIRS: usize = ACTIONS.len() * MISHAPS.len();
/// How many pairs later the next seed begins: about the rounds of half an hour. It shares no factor with [`PAIRS`].
const SEED_STRIDE: usize = 13;
/// The machine that a round is about: that of the database, that of its mirror, or the third.
const TARGETS: [&str; 3] = ["db", "mirror", "third"];

/// A round, written as `move+power-cut+empty-spool@mirror`. Each part may be missing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    pub action: Option<&'static Action>,
    pub mishap: Option<&'static Mishap>,
    pub has_empty_spool: bool,
    /// An index into [`TARGETS`].
    pub target: usize,
}

impl Plan {
    /// Both the action and the mishap change from each round to the next.
    pub fn of_seed(seed: u64, round: usize) -> Self {
        let pair = ((seed % PAIRS as u64) as usize * SEED_STRIDE + round) % PAIRS;
        let (lap, action) = (pair / ACTIONS.len(), pair % ACTIONS.len());
        let mut rng = fastrand::Rng::with_seed(seed.rotate_left(32) ^ round as u64);
        Self {
            action: Some(&ACTIONS[action]),
            mishap: Some(&MISHAPS[(lap + action) % MISHAPS.len()]),
            has_empty_spool: rng.u8(..3) == 0,
            target: rng.usize(..6).saturating_sub(3),
        }
    }

    pub fn steps(&self) -> Vec<&'static str> {
        let spool = self.has_empty_spool.then_some("empty-spool");
        [self.action.map(|it| it.name), self.mishap.map(|it| it.name), spool].into_iter().flatten().collect()
    }

    pub fn pair(&self) -> Option<String> {
        Some(format!("{}+{}", self.action?.name, self.mishap?.name))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.steps().join("+"), TARGETS[self.target])
    }
}

impl FromStr for Plan {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (steps, target) = text.split_once('@').unwrap_or((text, TARGETS[0]));
        let target = TARGETS.iter().position(|name| *name == target);
        let mut plan = Self { target: target.context("write @db, @mirror or @third")?, ..Self::default() };
        for name in steps.split('+') {
            if let Some(action) = ACTIONS.iter().chain([&PLANTED_BUG]).find(|it| it.name == name) {
                ensure!(plan.action.replace(action).is_none(), "a round has at most one action");
            } else if let Some(mishap) = MISHAPS.iter().find(|it| it.name == name) {
                ensure!(plan.mishap.replace(mishap).is_none(), "a round has at most one mishap");
            } else if name == "empty-spool" {
                plan.has_empty_spool = true;
            } else {
                let names =
                    Vec::from_iter(ACTIONS.iter().map(|it| it.name).chain(MISHAPS.iter().map(|it| it.name)));
                bail!("the steps are {} and empty-spool", names.join(", "));
            }
        }
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn one_long_run_and_many_short_ones_both_cover_every_pair() {
        let rounds = BTreeSet::from_iter((0..PAIRS).map(|round| Plan::of_seed(u64::MAX, round).pair()));
        let seeds = BTreeSet::from_iter((0..PAIRS).map(|seed| Plan::of_seed(1000 + seed as u64, 0).pair()));
        assert_eq!((rounds.len(), seeds.len()), (PAIRS, PAIRS));
    }

    #[test]
    fn a_printed_plan_is_read_back_and_nonsense_is_not() {
        for text in (0..500).map(|seed| Plan::of_seed(seed, 1).to_string()) {
            assert_eq!(text.parse::<Plan>().unwrap().to_string(), text);
        }
        for text in ["", "move+", "move+drain", "blackout+partition", "move@m1", "jump"] {
            assert!(text.parse::<Plan>().is_err(), "{text}");
        }
    }
}
