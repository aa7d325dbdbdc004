//! The file that says where the two parts of a rotated log begin.

use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use rustix::fs::OFlags;
use spec::wire::LogFile;

use super::{LOG_MODE, file_name, rotated_name};
use crate::sandbox::ConfinedDir;

/// Largest offset that is believed, so that adding the length of a file cannot overflow.
const OFFSET_MAX: u64 = i64::MAX as u64;

/// Rotation holds this while a log is truncated and its offsets don't say so yet.
pub(super) static TRUNCATION: RwLock<()> = RwLock::new(());

/// Returns which part of all that a process has written is in its log, without the rotated part.
pub(crate) fn positions(sandbox: &Path, file: LogFile) -> io::Result<Range<u64>> {
    let directory = ConfinedDir::open(sandbox)?;
    let log = directory.open_file(file_name(file), OFlags::RDONLY)?;
    let _consistent = TRUNCATION.read();
    let start = LogOffsets::read(&directory, file).current;
    Ok(start..start + log.metadata()?.len())
}

/// Where the two files of a log begin in all that the task has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogOffsets {
    /// Offset of the first byte of the rotated part.
    pub(super) rotated: u64,
    /// Offset of the first byte of the log itself.
    pub(super) current: u64,
}

impl LogOffsets {
    /// Reads the offsets. Without them, or if the task has made them up, the rotated part is all that came before the
    /// log.
    pub(super) fn read(directory: &ConfinedDir, file: LogFile) -> Self {
        let read = || -> Option<Self> {
            let mut text = String::new();
            let offsets = directory.open_file(&offsets_name(file), OFlags::RDONLY).ok()?;
            offsets.take(64).read_to_string(&mut text).ok()?;
            let (rotated, current) = text.trim().split_once(' ')?;
            let offsets = Self { rotated: rotated.parse().ok()?, current: current.parse().ok()? };
            (offsets.rotated <= offsets.current && offsets.current <= OFFSET_MAX).then_some(offsets)
        };
        read().unwrap_or_else(|| {
            let rotated = directory.open_file(&rotated_name(file), OFlags::RDONLY);
            let current = rotated.and_then(|log| log.metadata()).map_or(0, |metadata| metadata.len());
            Self { rotated: 0, current }
        })
    }

    /// Writes the offsets. Readers see the old ones or the new ones.
    pub(super) fn write(self, directory: &ConfinedDir, file: LogFile) -> io::Result<()> {
        let text = format!("{} {}\n", self.rotated, self.current);
        directory.write_atomic(&offsets_name(file), LOG_MODE, text.as_bytes()).map(drop)
    }
}

pub(super) fn offsets_name(file: LogFile) -> PathBuf {
    file_name(file).with_extension("offsets")
}
