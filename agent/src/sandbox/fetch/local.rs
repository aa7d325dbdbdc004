//! Reads files of the machine with the permissions of a user.

use std::fs::{self, File};
use std::io::{self, Read};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rustix::fs::{Mode, OFlags, PROC_SUPER_MAGIC};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{SourceContent, too_large, with_silence_limit};
use crate::host::user::{UnixUser, run_as};
use crate::limits::FETCH_BYTES_MAX;
use fs_tree::confined_dir::open_regular;

/// Maximum number of files that are read at the same time. A file system that does not answer (NFS, FUSE)
/// blocks the thread that reads from it, so this bounds the blocked threads. Other artifacts fail after the
/// usual timeout.
const READERS_MAX: usize = 64;
const PART_BYTES: usize = 256 * 1024;
/// Maximum number of parts that were read and are not written yet.
const PARTS_MAX: usize = 4;

static READERS: Semaphore = Semaphore::const_new(READERS_MAX);

/// Opens a regular file and reads it in a thread of its own. Symbolic links are followed, as the user could
/// do.
pub(super) async fn open(path: &str, user: Option<UnixUser>) -> io::Result<SourceContent> {
    let permit = with_silence_limit(READERS.acquire()).await?.map_err(io::Error::other)?;
    let (sender, mut receiver) = mpsc::channel(PARTS_MAX);
    let (size_sender, size) = oneshot::channel();
    let path = path.to_owned();
    let reading = system::tasks::spawn(run_as(user, move || {
        let _held_until_done = permit;
        read(&path, size_sender, &sender)
    }));
    // Without a size, the file could not be opened. The stream says why.
    let size = with_silence_limit(size).await?.ok();
    let parts = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    // The result of the thread comes last, so that a file that could not be read completely is not taken for
    // a shorter one.
    let end = stream::once(async { reading.await.map_err(io::Error::other)? });
    Ok((parts.chain(end.filter_map(|read| async { read.err().map(Err) })).boxed(), size))
}

fn read(path: &str, size: oneshot::Sender<u64>, parts: &mpsc::Sender<Bytes>) -> io::Result<()> {
    // Links in /proc/self/fd lead to what the agent has open, past directories that the user may not enter. Resolved as
    // text, they need the user's permissions.
    let path = fs::canonicalize(path)?;
    let handle = File::from(rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
    // The user may have put such a link into the path meanwhile.
    if fs::read_link(fs_tree::handle::path_of(&handle))? != path {
        return Err(io::Error::other("its path has changed while it was opened"));
    }
    // In /proc, the kernel would show the agent's own data.
    if rustix::fs::fstatfs(&handle)?.f_type == PROC_SUPER_MAGIC {
        return Err(io::Error::other("files of /proc cannot be fetched"));
    }
    let mut file = open_regular(&handle, OFlags::RDONLY)?;
    // Checked before anything is written: a sparse file needs no disk space here, but all of it in the
    // sandbox.
    let length = file.metadata()?.len();
    if length > FETCH_BYTES_MAX {
        return Err(too_large(FETCH_BYTES_MAX));
    }
    let _fetch_was_cancelled = size.send(length);
    loop {
        let mut part = vec![0; PART_BYTES];
        let length = file.read(&mut part)?;
        part.truncate(length);
        if length == 0 || parts.blocking_send(part.into()).is_err() {
            return Ok(());
        }
    }
}
