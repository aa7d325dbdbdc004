//! Slurm's notations for times, sizes, signals and job ids.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use spec::job::{ArrayIndexes, JobArray, NoticeSignal};

/// Lists have a row for each index.
pub(crate) const INDEXES_MAX: u32 = 100_000;
/// `srun` has a connection for each task.
pub(crate) const TASKS_MAX: u32 = 10_000;

/// Writes seconds as Slurm does. `is_short` leaves out hours that are 0.
pub(crate) fn duration(seconds: Option<u64>, is_short: bool) -> String {
    let Some(all) = seconds else { return "UNLIMITED".to_owned() };
    match [all / 86_400, all / 3600 % 24, all / 60 % 60, all % 60] {
        [0, 0, minutes, seconds] if is_short => format!("{minutes}:{seconds:02}"),
        [0, hours, minutes, seconds] if is_short => format!("{hours}:{minutes:02}:{seconds:02}"),
        [0, hours, minutes, seconds] => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        [days, hours, minutes, seconds] => format!("{days}-{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

/// Reads `M`, `M:S`, `H:M:S`, `D-H`, `D-H:M` or `D-H:M:S` as seconds.
pub fn seconds(text: &str) -> Option<u32> {
    let (days, clock) = text.split_once('-').map_or((None, text), |(days, clock)| (Some(days), clock));
    let units: &[u32] = match (days, clock.split(':').count()) {
        (None, 1 | 2) => &[60, 1],
        (_, 1..=3) => &[3600, 60, 1],
        _ => return None,
    };
    let mut parts = clock.split(':').zip(units).chain(days.map(|days| (days, &86_400)));
    parts.try_fold(0_u32, |sum, (part, unit)| sum.checked_add(part.parse::<u32>().ok()?.checked_mul(*unit)?))
}

/// Reads a time limit as seconds, rounded up to a minute as in Slurm. 0 is no limit.
pub(crate) fn time_limit(text: &str) -> Result<u32, &'static str> {
    let is_unlimited = ["unlimited", "infinite"].contains(&&*text.to_lowercase());
    let limit = if is_unlimited { Some(0) } else { seconds(text) };
    limit
        .and_then(|limit| limit.checked_next_multiple_of(60))
        .ok_or("write MINUTES, HH:MM:SS or DAYS-HH:MM:SS")
}

pub(crate) fn mebibytes(text: &str) -> Result<u32, &'static str> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let shift = match &*unit.to_uppercase() {
        "K" | "KB" => 0,
        "" | "M" | "MB" => 10,
        "G" | "GB" => 20,
        "T" | "TB" => 30,
        _ => return Err("write a whole number with K, M, G or T"),
    };
    let size = number
        .parse::<u32>()
        .ok()
        .and_then(|number| (u64::from(number) << shift).div_ceil(1024).try_into().ok());
    size.ok_or("write the size that the job needs, such as 4G")
}

/// Reads `MIN` or `MIN-MAX`.
pub(crate) fn node_range(text: &str) -> Result<(u32, u32), &'static str> {
    let (min, max) = text.split_once('-').unwrap_or((text, text));
    let range = count(min).ok().zip(count(max).ok());
    range.filter(|(min, max)| min <= max).ok_or("write a number of machines, or a range such as 2-4")
}

pub(crate) fn count(text: &str) -> Result<u32, String> {
    text.parse()
        .ok()
        .filter(|count| (1..=TASKS_MAX).contains(count))
        .ok_or_else(|| format!("write a number from 1 to {TASKS_MAX}"))
}

/// Splits `[TYPE:]COUNT`, or a bare `TYPE`.
pub(crate) fn typed_count(text: &str) -> (Option<&str>, u32) {
    let (kind, count) = text.rsplit_once(':').unwrap_or(("", text));
    let (kind, count) = count.parse().map_or((text, 1), |count| (kind, count));
    (Some(kind).filter(|kind| !kind.is_empty()), count)
}

pub(crate) fn gpus(text: &str) -> Result<u32, &'static str> {
    (!text.contains(',')).then(|| typed_count(text).1).ok_or("a job has GPUs of one type")
}

/// Returns what follows `gpu:` in an item of `--gres`.
pub(crate) fn gpu_item(item: &str) -> Option<&str> {
    item.strip_prefix("gpu:").or((item == "gpu").then_some("1"))
}

pub(crate) fn gres(text: &str) -> Result<u32, &'static str> {
    let items = Vec::from_iter(text.split(',').filter_map(gpu_item));
    if items.is_empty() { Ok(0) } else { gpus(&items.join(",")) }
}

pub(crate) fn array(text: &str) -> anyhow::Result<JobArray> {
    let (indexes, parallel) = text.split_once('%').unwrap_or((text, "0"));
    let indexes: ArrayIndexes = indexes.parse()?;
    anyhow::ensure!(indexes.count() <= INDEXES_MAX, "at most {INDEXES_MAX} indexes are supported");
    let max_parallel = Some(parallel.parse()?).filter(|count| *count > 0);
    Ok(JobArray { indexes: Some(indexes), max_parallel, ..JobArray::default() })
}

/// The value of `--signal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WarningSignal {
    /// What is sent.
    pub signal: NoticeSignal,
    /// How long before the end.
    pub seconds: u32,
    /// Whether it goes to the script, instead of the commands of `srun`.
    pub is_for_shell: bool,
}

impl FromStr for WarningSignal {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (name, seconds) = text.split_once('@').unwrap_or((text, "60"));
        let name = name.to_uppercase();
        let signal = match name.trim_start_matches("R:").trim_start_matches("B:").trim_start_matches("SIG") {
            "HUP" | "1" => NoticeSignal::Sighup,
            "INT" | "2" => NoticeSignal::Sigint,
            "QUIT" | "3" => NoticeSignal::Sigquit,
            "USR1" | "10" => NoticeSignal::Sigusr1,
            "USR2" | "12" => NoticeSignal::Sigusr2,
            "TERM" | "15" => NoticeSignal::Sigterm,
            _ => anyhow::bail!("write [B:]SIGNAL[@SECONDS] with one of {}", NoticeSignal::NAMES.join(", ")),
        };
        Ok(Self { signal, seconds: seconds.parse()?, is_for_shell: name.starts_with("B:") })
    }
}

/// `12`, `12_3` or `12_[3-9]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlurmId {
    /// The number of a run, or of one of its indexes.
    pub number: u64,
    /// Some indexes of that run.
    pub indexes: Option<ArrayIndexes>,
}

impl FromStr for SlurmId {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (number, indexes) = match text.split_once('_') {
            Some((number, indexes)) => (number, array(indexes.trim_matches(['[', ']']))?.indexes),
            None => (text, None),
        };
        Ok(Self { number: number.parse()?, indexes })
    }
}
