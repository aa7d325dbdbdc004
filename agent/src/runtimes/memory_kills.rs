//! Processes that the kernel has killed because their task used up its memory. A task may survive that, when a shell or a
//! supervisor goes on. Its later end must not be blamed on memory. Pure.

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use base::time::Timestamp;
use serde::{Deserialize, Serialize};

/// A task that still runs so long after a kill has survived it.
const SURVIVED_MILLIS: u64 = 10_000;

/// The kills that were seen while their task was running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SeenKills {
    /// Number of kills since the task was started.
    pub count: u32,
    /// Time at which the last of them was seen.
    pub at: Timestamp,
}

impl SeenKills {
    /// Whether a task that ends at `end`, after this many kills in all, has survived all of them.
    pub(crate) fn were_survived(&self, count: u32, end: Timestamp) -> bool {
        count <= self.count && end.millis_since(self.at) >= SURVIVED_MILLIS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kills_long_before_the_end_were_survived() {
        let seen = SeenKills { count: 2, at: Timestamp::from_millis(5_000) };
        for (count, end, expected) in
            [(2, 15_000, true), (2, 14_999, false), (3, 60_000, false), (1, 60_000, true)]
        {
            assert_eq!(seen.were_survived(count, Timestamp::from_millis(end)), expected, "{count} {end}");
        }
    }
}
