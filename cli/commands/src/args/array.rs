//! The options of `clusterctl run` for job arrays.

use clap::{ArgGroup, Args};
use spec::job::ArrayIndexes;
use spec::limits::ARRAY_BATCH_MAX;

use super::run::DEFINED;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("named").args(["job", "name", "file"]).multiple(true)))]
#[command(group(ArgGroup::new("indexes").args(["array", "each_line"]).multiple(true)))]
pub struct ArrayArgs {
    /// Run the command once for each index, which it finds in GANTRY_INDEX: 0-299, 1,4,7 or 0-90:10. With %8 at the end, at most 8
    /// run at once. --retries and --time apply to each index, and `clusterctl logs --index` prints the output.
    #[arg(long, value_name = "INDEXES", value_parser = array_option, conflicts_with_all = DEFINED, conflicts_with = "instances")]
    pub array: Option<ArrayOption>,
    /// Run the command once for each line of this file that is not blank, which it finds in GANTRY_LINE; - reads standard input.
    /// Add --array %8 to run at most 8 at once.
    #[arg(long, value_name = "FILE", conflicts_with_all = DEFINED, conflicts_with = "instances")]
    pub each_line: Option<String>,
    /// For short commands: let each task run up to N indexes in turn, in one sandbox and with one log. After a crash, the indexes of
    /// a batch may run again. An image needs a shell, and its ENTRYPOINT is not used.
    #[arg(long, value_name = "N", requires = "indexes", value_parser = clap::value_parser!(u32).range(1..=i64::from(ARRAY_BATCH_MAX)))]
    pub batch: Option<u32>,
    /// When nothing is left to start, give slow indexes a second task on another machine. The first success counts, so the command
    /// has to be one that may run twice.
    #[arg(long, requires = "indexes", conflicts_with_all = ["batch", "checkpoint"])]
    pub backup_tasks: bool,
    /// Run only the indexes that failed or did not finish in the last run of the job, which --job, --name or the file names.
    /// Repeat any --env that applied to that run only.
    #[arg(long, requires = "named")]
    pub failed: bool,
}

/// The value of `--array`.
#[derive(Clone, Debug)]
pub struct ArrayOption {
    pub indexes: Option<ArrayIndexes>,
    pub max_parallel: Option<u32>,
}

impl ArrayArgs {
    /// Whether the options make the command an array.
    pub fn is_array(&self) -> bool {
        self.array.is_some() || self.each_line.is_some()
    }
}

fn array_option(text: &str) -> Result<ArrayOption, String> {
    let (indexes, limit) =
        text.split_once('%').map_or((text, None), |(indexes, limit)| (indexes, Some(limit)));
    let count = |limit: &str| limit.parse::<u32>().ok().filter(|count| *count > 0);
    let max_parallel =
        limit.map(|limit| count(limit).ok_or("write a number from 1 after %, as in 0-299%8")).transpose()?;
    let indexes = (!indexes.is_empty() || limit.is_none()).then(|| indexes.parse::<ArrayIndexes>());
    Ok(ArrayOption { indexes: indexes.transpose().map_err(|error| error.to_string())?, max_parallel })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_has_indexes_a_limit_or_both() {
        let parts = |text| array_option(text).map(|it| (it.indexes.map(|all| all.count()), it.max_parallel));
        assert_eq!(parts("0-299%8"), Ok((Some(300), Some(8))));
        assert_eq!(parts("1,4"), Ok((Some(2), None)));
        assert_eq!(parts("%8"), Ok((None, Some(8))));
        for text in ["", "%", "0-9%0", "9-0%2"] {
            assert!(parts(text).is_err(), "{text}");
        }
    }
}
