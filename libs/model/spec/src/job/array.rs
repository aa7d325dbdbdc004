//! Job arrays: one run that executes its command once for each of many indexes.
//!
//! The indexes are numbered in ascending order from 0. That number is the *position*, by which runs keep track of them.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use base::ids::RunId;
use serde::{Deserialize, Serialize};

use super::model::Job;
use crate::app::{App, EnvValue};
use crate::limits::{
    ARRAY_BATCH_MAX, ARRAY_INDEXES_MAX, ARRAY_LINE_BYTES_MAX, ARRAY_PARALLEL_MAX, ARRAY_RANGES_MAX,
};
use crate::validation::violation::Violation;

/// The field `array` of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobArray {
    /// The indexes; by default one for each line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<ArrayIndexes>,
    /// What the tasks find in `GANTRY_LINE`, by index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<String>,
    /// Maximum number of tasks at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_parallel: Option<u32>,
    /// Maximum number of indexes that one task runs, one after the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<u32>,
    /// Whether slow indexes get a second task when nothing is left to start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup_tasks: bool,
}

/// A set of indexes that is not empty, written as `0-99,200-298:2,500`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ArrayIndexes(Arc<[IndexRange]>);

/// Every `step`th number from `first` to `last`, which is one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct IndexRange {
    first: u32,
    last: u32,
    step: u32,
}

/// Why a text is not a set of indexes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArrayIndexesError {
    /// A part is neither a number nor a range.
    #[error("write numbers or ascending ranges with an optional step, such as 0-299, 1,4,7 or 0-90:10")]
    Syntax,
    /// A range begins at this index, before the previous one has ended.
    #[error("two ranges overlap at {0}")]
    Overlap(u32),
    /// There are too many indexes or ranges.
    #[error("an array may have at most {ARRAY_INDEXES_MAX} indexes in {ARRAY_RANGES_MAX} ranges")]
    TooLarge,
}

impl IndexRange {
    fn parse(text: &str) -> Option<Self> {
        let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+'));
        let Some((first, rest)) = text.split_once('-') else {
            return number(text).map(|only| Self { first: only, last: only, step: 1 });
        };
        let (end, step) = rest.split_once(':').unwrap_or((rest, "1"));
        let (first, end, step) = (number(first)?, number(end)?, number(step)?);
        Some(Self { first, last: end - end.checked_sub(first)?.checked_rem(step)?, step })
    }

    fn count(&self) -> u32 {
        ((self.last - self.first) / self.step).saturating_add(1)
    }
}

impl ArrayIndexes {
    /// Returns the number of indexes.
    pub fn count(&self) -> u32 {
        self.0.iter().map(IndexRange::count).fold(0, u32::saturating_add)
    }

    /// Returns the index at a position; the highest one if there is no such position.
    pub fn at(&self, mut position: u32) -> u32 {
        for range in self.0.iter() {
            if position < range.count() {
                return range.first + position * range.step;
            }
            position -= range.count();
        }
        self.0.last().map_or(0, |range| range.last)
    }

    /// Returns the position of an index, if it is in the set.
    pub fn position_of(&self, index: u32) -> Option<u32> {
        let (before, rest) = self.0.split_at(self.0.partition_point(|range| range.last < index));
        let range = rest.first()?;
        let offset = index.checked_sub(range.first).filter(|offset| offset.is_multiple_of(range.step))?;
        Some(before.iter().map(IndexRange::count).sum::<u32>() + offset / range.step)
    }
}

impl FromStr for ArrayIndexes {
    type Err = ArrayIndexesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let ranges = text.split(',').take(ARRAY_RANGES_MAX + 1).map(|part| IndexRange::parse(part.trim()));
        let mut ranges = ranges.collect::<Option<Vec<_>>>().ok_or(ArrayIndexesError::Syntax)?;
        ranges.sort();
        if let Some(pair) = ranges.windows(2).find(|pair| pair[1].first <= pair[0].last) {
            return Err(ArrayIndexesError::Overlap(pair[1].first));
        }
        let indexes = Self(ranges.into());
        let fits = indexes.0.len() <= ARRAY_RANGES_MAX && indexes.count() <= ARRAY_INDEXES_MAX;
        fits.then_some(indexes).ok_or(ArrayIndexesError::TooLarge)
    }
}

impl fmt::Display for ArrayIndexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, IndexRange { first, last, step }) in self.0.iter().enumerate() {
            write!(f, "{}{first}", if number == 0 { "" } else { "," })?;
            match step {
                1 if first == last => {}
                1 => write!(f, "-{last}")?,
                _ => write!(f, "-{last}:{step}")?,
            }
        }
        Ok(())
    }
}

impl TryFrom<String> for ArrayIndexes {
    type Error = ArrayIndexesError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ArrayIndexes> for String {
    fn from(indexes: ArrayIndexes) -> Self {
        indexes.to_string()
    }
}

/// Returns the name of an index in lists of tasks: `index-7`.
pub fn index_name(index: u32) -> String {
    format!("index-{index}")
}

impl JobArray {
    /// Returns the indexes that a run has.
    pub fn all_indexes(&self) -> ArrayIndexes {
        let last = u32::try_from(self.lines.len().saturating_sub(1)).unwrap_or(u32::MAX);
        self.indexes.clone().unwrap_or_else(|| ArrayIndexes([IndexRange { first: 0, last, step: 1 }].into()))
    }

    /// Returns the number of tasks that a run may have at once.
    pub fn parallel(&self) -> u32 {
        self.max_parallel.unwrap_or(ARRAY_PARALLEL_MAX).min(self.all_indexes().count())
    }
}

impl Job {
    /// Whether it is an array whose slow indexes get a second task.
    pub fn has_backup_tasks(&self) -> bool {
        self.array.as_ref().is_some_and(|array| array.backup_tasks)
    }

    /// Returns the definition of the task for one index of an array. Its variables are part of it, so that agents need not know
    /// about arrays.
    pub fn index_definition(&self, run: &RunId, index: u32) -> App {
        let mut app = self.definition(run);
        let Some(array) = &self.array else { return app };
        let numbers = [("GANTRY_INDEX", index), ("GANTRY_COUNT", array.all_indexes().count())];
        let line = array.lines.get(index as usize).map(|line| ("GANTRY_LINE", line.clone()));
        for (name, value) in numbers.map(|(name, number)| (name, number.to_string())).into_iter().chain(line)
        {
            app.env.insert(name.to_owned(), EnvValue::Plain(value));
        }
        app
    }
}

/// Returns the violation of a document whose `array.indexes` cannot be read.
pub(super) fn array_values(job: &serde_json::Value) -> Option<Violation> {
    let error = job["array"]["indexes"].as_str()?.parse::<ArrayIndexes>().err()?;
    Some(Violation::new("/array/indexes", error.to_string()))
}

/// Returns the first rule for arrays that a job violates.
pub(super) fn array_rules(job: &Job) -> Option<Violation> {
    let array = job.array.as_ref()?;
    let (highest, lines) = (array.all_indexes().at(u32::MAX), array.lines.len());
    let (path, message) = if !job.roles.is_empty() {
        ("/array", "cannot be combined with roles".to_owned())
    } else if array.indexes.is_none() && lines == 0 {
        ("/array", "needs indexes or lines".to_owned())
    } else if lines > 0 && highest as usize >= lines {
        (
            "/array/indexes",
            format!("there is no line {highest}: the lines are numbered from 0 to {}", lines - 1),
        )
    } else if array.lines.iter().any(|line| line.len() > ARRAY_LINE_BYTES_MAX) {
        ("/array/lines", format!("a line may have at most {ARRAY_LINE_BYTES_MAX} bytes"))
    } else if array.max_parallel.is_some_and(|count| count > ARRAY_PARALLEL_MAX) {
        ("/array/maxParallel", format!("must be at most {ARRAY_PARALLEL_MAX}"))
    } else if array.batch.is_some_and(|count| count > ARRAY_BATCH_MAX) {
        ("/array/batch", format!("must be at most {ARRAY_BATCH_MAX}"))
    } else if array.batch.is_some() && (job.run.cmd.is_none() || job.run.pod().is_some()) {
        ("/array/batch", "needs run.cmd, and cannot be combined with sidecars or init containers".to_owned())
    } else if array.batch.is_some() && job.results.as_ref().is_some_and(|results| !results.paths.is_empty()) {
        let reason = "indexes that share a sandbox would overwrite each other's. Print the results instead";
        ("/array/batch", format!("cannot be combined with collected files: {reason}"))
    } else if array.backup_tasks && array.batch.is_some() {
        (
            "/array/backupTasks",
            "cannot be combined with batch, since a backup task repeats a single index".to_owned(),
        )
    } else if array.backup_tasks && job.checkpoint.is_some() {
        (
            "/array/backupTasks",
            "cannot be combined with a checkpoint, which two tasks would write at once".to_owned(),
        )
    } else {
        return None;
    };
    Some(Violation::new(path, message))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn job(array: Value) -> Option<Job> {
        let run = json!({"cpus": 1, "mem": 32, "disk": 0, "cmd": "true"});
        crate::job::create(&json!({"id": "sweep", "run": run, "array": array})).ok()
    }

    #[test]
    fn indexes_are_numbered_in_ascending_order() {
        let indexes: ArrayIndexes = "500, 10-21:5,0-2".parse().unwrap();
        assert_eq!(indexes.to_string(), "0-2,10-20:5,500");
        let all: Vec<u32> = (0..indexes.count()).map(|position| indexes.at(position)).collect();
        assert_eq!(all, [0, 1, 2, 10, 15, 20, 500]);
        assert_eq!(
            [15, 500, 16, 5, 501].map(|index| indexes.position_of(index)),
            [Some(4), Some(6), None, None, None]
        );
    }

    #[test]
    fn indexes_that_are_malformed_repeated_or_too_many_are_refused() {
        let error = |text: &str| text.parse::<ArrayIndexes>().unwrap_err();
        for text in ["", "1,", "3-1", "1-5:0", "1:2", "-1", "+1", "a", "4294967296"] {
            assert_eq!(error(text), ArrayIndexesError::Syntax, "{text}");
        }
        assert_eq!(error("0-5,5"), ArrayIndexesError::Overlap(5));
        assert_eq!(error("0-4294967295"), ArrayIndexesError::TooLarge);
    }

    #[test]
    fn a_task_gets_the_line_of_its_index() {
        let sweep = job(json!({"lines": ["a b", "c"]})).unwrap();
        let env = sweep.index_definition(&RunId::lowest(sweep.id.clone()), 1).env;
        assert_eq!(json!(env), json!({"GANTRY_INDEX": "1", "GANTRY_COUNT": "2", "GANTRY_LINE": "c"}));
        for array in [
            json!({}),
            json!({"lines": ["a"], "indexes": "0-1"}),
            json!({"indexes": "x"}),
            json!({"indexes": "0-9", "batch": 2, "backupTasks": true}),
        ] {
            assert!(job(array.clone()).is_none(), "{array}");
        }
    }
}
