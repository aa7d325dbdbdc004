//! One file of batches. Sealing compresses it as it is, so offsets stay valid.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use serde::Serialize;
use serde::de::DeserializeOwned;
use system::files;

use crate::Batch;

/// The size at which a segment is sealed. A search holds one segment of each app in memory.
pub(crate) const SEAL_BYTES: u64 = 2 << 20;
/// Bounds what a damaged file can expand to.
const DECODED_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub dir: Arc<Path>,
    pub number: u64,
    pub first: u64,
    pub last: u64,
    /// Its size on disk.
    pub bytes: u64,
    pub is_sealed: bool,
    /// For requests: no batch has a later position, which is a time.
    pub position: u64,
}

impl Segment {
    pub fn new(dir: Arc<Path>, number: u64) -> Self {
        Self { dir, number, first: u64::MAX, last: 0, bytes: 0, is_sealed: false, position: 0 }
    }

    /// Lists the segments in order. An open one has no times yet, and follows a sealed one with the same number.
    pub fn list(dir: &Arc<Path>) -> io::Result<Vec<Self>> {
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let (numbers, extension) = name.split_once('.')?;
            let numbers: Vec<u64> =
                numbers.split('-').map(|text| text.parse().ok()).collect::<Option<_>>()?;
            let file = entry.metadata().ok()?;
            let written_at = file.modified().ok()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let open = Self {
                bytes: file.len(),
                position: written_at.as_nanos() as u64,
                ..Self::new(dir.clone(), numbers[0])
            };
            match (&numbers[1..], extension) {
                ([], "open") => Some(open),
                (&[first, last], "zst") => Some(Self { first, last, is_sealed: true, ..open }),
                _ => None,
            }
        };
        let mut segments: Vec<Self> = fs::read_dir(dir)?.flatten().filter_map(parse).collect();
        segments.sort_by_key(|segment| (segment.number, !segment.is_sealed));
        Ok(segments)
    }

    fn path(&self) -> PathBuf {
        let Self { dir, number, first, last, .. } = self;
        dir.join(if self.is_sealed {
            format!("{number}-{first}-{last}.zst")
        } else {
            format!("{number}.open")
        })
    }

    /// Extends its times to those of a batch.
    pub(crate) fn cover<S: Serialize + DeserializeOwned>(&mut self, batch: &Batch<S>) {
        self.position = self.position.max(batch.cursor.position);
        for (first, last) in batch.lines().map(|(time, _)| (time, time)).chain(batch.gaps.iter().copied()) {
            self.first = self.first.min(first);
            self.last = self.last.max(last);
        }
    }

    pub fn append<S: Serialize + DeserializeOwned>(&mut self, batch: &Batch<S>) -> io::Result<()> {
        let file = files::private_options().write(true).create(true).truncate(false).open(self.path())?;
        let bytes = batch.encode();
        // A crash or a full disk may have left a part of a batch.
        file.set_len(self.bytes)?;
        file.write_all_at(&bytes, self.bytes)?;
        self.bytes += bytes.len() as u64;
        self.cover(batch);
        Ok(())
    }

    pub fn seal(&mut self) -> io::Result<()> {
        let mut sealed = Self { is_sealed: true, ..self.clone() };
        let mut file = files::AtomicFile::new(&sealed.path())?;
        zstd::stream::copy_encode(File::open(self.path())?.take(self.bytes), &mut file, 1)?;
        file.commit(true)?;
        sealed.bytes = fs::metadata(sealed.path())?.len();
        std::mem::replace(self, sealed).remove()
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(self.path())
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Reads the batches from an offset on, without those that were appended after this value was cloned.
    pub fn read(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if self.is_sealed {
            let decoded = zstd::bulk::decompress(&fs::read(self.path())?, DECODED_BYTES_MAX);
            bytes = decoded.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            bytes.drain(..bytes.len().min(offset as usize));
        } else if offset < self.bytes {
            match File::open(self.path()) {
                Ok(mut file) => {
                    file.seek(SeekFrom::Start(offset))?;
                    file.take(self.bytes - offset).read_to_end(&mut bytes)?;
                }
                // A search holds no lock, so it may have been sealed meanwhile.
                Err(error) => {
                    let mut all = Self::list(&self.dir)?.into_iter();
                    bytes = all
                        .find(|other| other.is_sealed && other.number == self.number)
                        .ok_or(error)?
                        .read(offset)?;
                    bytes.truncate((self.bytes - offset) as usize);
                }
            }
        }
        Ok(bytes)
    }
}
