//! Keeps transfers from filling a disk that running tasks write to.

use std::io::{self, ErrorKind, Read};

use system::disk_space::{DISK_HEADROOM, DiskPressure, DiskSpace};

/// Bytes of a stream between two looks at the disk.
const UNCHECKED_BYTES_MAX: u64 = 1 << 20;

/// What a transfer is about to add to a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceNeed {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

/// Refuses data that would leave the disk so full that the agent takes no task.
pub(crate) fn check_space(space: DiskSpace, need: SpaceNeed) -> io::Result<()> {
    let is_critical = |after: DiskSpace| after.pressure(DISK_HEADROOM, false) == DiskPressure::Critical;
    let free_bytes = space.free_bytes.saturating_sub(need.bytes);
    let free_files = space.free_files.saturating_sub(need.files);
    let text = if is_critical(DiskSpace { free_bytes, total_files: 0, ..space }) {
        format!(
            "needs another {} MiB, and {} MiB are free",
            need.bytes.div_ceil(1 << 20),
            space.free_bytes >> 20
        )
    } else if is_critical(DiskSpace { free_files, ..space }) {
        format!("needs another {} inodes, and {} are free", need.files, space.free_files)
    } else {
        return Ok(());
    };
    let text = format!("the disk is too full: the data {text}, but tasks need some of that space");
    Err(io::Error::new(ErrorKind::StorageFull, text))
}

/// A stream that is written to a disk, and that fails before that is full. Others may be filling it too.
pub(crate) struct SpaceGuard<R, M> {
    input: R,
    measure: M,
    unchecked: u64,
}

impl<R, M: Fn() -> io::Result<DiskSpace>> SpaceGuard<R, M> {
    pub(crate) fn new(input: R, measure: M) -> Self {
        Self { input, measure, unchecked: 0 }
    }
}

impl<R: Read, M: Fn() -> io::Result<DiskSpace>> Read for SpaceGuard<R, M> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.unchecked += length as u64;
        if self.unchecked >= UNCHECKED_BYTES_MAX {
            let need = SpaceNeed { bytes: std::mem::take(&mut self.unchecked), files: 0 };
            check_space((self.measure)()?, need)?;
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_would_fill_the_disk_is_refused() {
        let space = DiskSpace { total_bytes: 100 << 30, free_bytes: 50 << 30, total_files: 0, free_files: 0 };
        assert!(check_space(space, SpaceNeed { bytes: 40 << 30, files: 1 << 30 }).is_ok());
        for bytes in [(50 << 30) - 1, 60 << 30] {
            let error = check_space(space, SpaceNeed { bytes, files: 0 }).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::StorageFull);
        }
    }

    #[test]
    fn files_that_would_take_the_last_inodes_are_refused() {
        let space =
            DiskSpace { total_bytes: 1 << 30, free_bytes: 1 << 30, total_files: 1000, free_files: 500 };
        assert!(check_space(space, SpaceNeed { bytes: 0, files: 450 }).is_ok());
        for files in [451, 2000] {
            let error = check_space(space, SpaceNeed { bytes: 0, files }).unwrap_err();
            assert!(error.to_string().contains("inodes"), "{error}");
        }
    }

    #[test]
    fn a_stream_ends_while_its_disk_still_has_space() {
        let written = std::cell::Cell::new(0);
        let disk = DiskSpace { total_bytes: 100 << 20, ..DiskSpace::default() };
        let measure = || Ok(DiskSpace { free_bytes: (20 << 20) - written.get(), ..disk });
        let (mut input, mut buffer) = (SpaceGuard::new(io::repeat(1), measure), vec![0; 1 << 16]);
        while let Ok(length) = input.read(&mut buffer) {
            written.set(written.get() + length as u64);
        }
        assert_eq!(written.get() >> 20, 14);
    }
}
