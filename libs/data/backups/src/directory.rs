//! A directory as the storage of a repository.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use system::files::AtomicFile;

use crate::backend::Storage;

pub(crate) struct Directory(pub(crate) PathBuf);

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

impl Storage for Directory {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in if_found(fs::read_dir(self.0.join(directory)))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            match if_found(entry.metadata())? {
                Some(found) if found.is_dir() => files.extend(self.list(&format!("{directory}/{name}"))?),
                found => files.extend(found.map(|found| (name, found.len()))),
            }
        }
        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Option<Bytes>> {
        let Some(mut file) = if_found(File::open(self.0.join(path)))? else { return Ok(None) };
        let range = range.unwrap_or(0..u32::MAX.into());
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(range.start))?;
        file.take(range.end - range.start).read_to_end(&mut bytes)?;
        Ok(Some(bytes.into()))
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        // The root is never created, since its disk may not be mounted.
        let mut directory = self.0.clone();
        for name in Path::new(path).parent().into_iter().flatten() {
            match fs::create_dir(directory.join(name)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                created => created.and_then(|()| File::open(&directory)?.sync_all())?,
            }
            directory.push(name);
        }
        let mut file = AtomicFile::new(&self.0.join(path))?;
        parts.iter().try_for_each(|part| file.write_all(part))?;
        file.commit(true)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.0.join(path))).map(drop)
    }
}
