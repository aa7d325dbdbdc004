//! Batches: tasks of an array that run several indexes, one after the other.
//!
//! Such a task has the definition of its first index, and one more variable. An agent that does not know it runs only that index.

use std::ops::Range;

use super::array::JobArray;
use crate::app::{App, EnvValue};

/// The variable with the indexes after the first one, each followed by its line, as words of the shell.
pub const NEXT_INDEXES: &str = "GANTRY_NEXT_INDEXES";

/// Linux allows 128 KiB for a variable.
const VARIABLE_BYTES_MAX: usize = 100 << 10;

fn words(index: u32, line: &str) -> String {
    format!("{index} '{}' ", line.replace('\'', r"'\''"))
}

impl JobArray {
    /// Returns the maximum number of indexes that follow the first one of a task.
    pub fn followers_max(&self) -> u32 {
        let Some(batch) = self.batch else { return 0 };
        let longest = self.lines.iter().map(|line| words(u32::MAX, line).len()).max().unwrap_or(1);
        batch.saturating_sub(1).min((VARIABLE_BYTES_MAX / longest) as u32)
    }

    /// Has a task also run the indexes at these positions.
    pub fn add_followers(&self, app: &mut App, positions: Range<u32>) {
        if positions.is_empty() {
            return;
        }
        let all = self.all_indexes();
        let indexes = positions.map(|position| all.at(position));
        let text =
            indexes.map(|index| words(index, self.lines.get(index as usize).map_or("", String::as_str)));
        app.env.insert(NEXT_INDEXES.to_owned(), EnvValue::Plain(text.collect()));
    }
}
