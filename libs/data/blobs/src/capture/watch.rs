//! Hears of the changes in directories from inotify, which reports all but writes through mappings and asynchronous I/O.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fs_tree::handle::path_of;
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

/// Time between two reads. The kernel usually keeps 16,384 events.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// With more changed names, it is better to list everything again than to keep them in memory.
const NAMES_MAX: usize = 200_000;

/// Watches directories until it is dropped.
#[derive(Debug)]
pub(super) struct Watch {
    events: Arc<Mutex<Events>>,
    directories: HashMap<i32, PathBuf>,
    /// Half of the user's limit, which containers that run as root share.
    directories_max: usize,
}

#[derive(Debug)]
struct Events {
    inotify: OwnedFd,
    /// The names in each directory that have changed, and whether a directory has come or gone there. `None` if some were lost.
    names: Option<HashMap<(i32, OsString), bool>>,
}

impl Watch {
    /// Returns `None` if the kernel refuses.
    pub(super) fn new() -> Option<Self> {
        let limit: usize =
            std::fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").ok()?.trim().parse().ok()?;
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        let events = Arc::new(Mutex::new(Events { inotify, names: Some(HashMap::new()) }));
        let weak = Arc::downgrade(&events);
        let read = move || {
            while let Some(events) = weak.upgrade() {
                events.lock().read();
                drop(events);
                std::thread::sleep(READ_INTERVAL);
            }
        };
        std::thread::Builder::new().name("capture-watch".to_owned()).spawn(read).ok()?;
        Some(Self { events, directories: HashMap::new(), directories_max: limit / 2 })
    }

    /// Watches a directory, or notes its new path. Returns whether that has worked.
    pub(super) fn add(&mut self, directory: &File, path: &Path) -> bool {
        let flags = WatchFlags::MODIFY
            | WatchFlags::ATTRIB
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE;
        let events = self.events.lock();
        let added = inotify::add_watch(&events.inotify, path_of(directory), flags);
        added.map(|number| self.directories.insert(number, path.to_owned())).is_ok()
            && self.directories.len() <= self.directories_max
    }

    /// Returns the paths that have changed since the last call, each with whether all below it may have too. `None` if some were lost.
    pub(super) fn take_changes(&self) -> Option<BTreeMap<PathBuf, bool>> {
        let mut events = self.events.lock();
        events.read();
        let mut changes = BTreeMap::new();
        for ((number, name), is_deep) in std::mem::take(events.names.as_mut()?) {
            let directory = self.directories.get(&number)?;
            changes.entry(directory.clone()).or_default();
            if !name.is_empty() {
                *changes.entry(directory.join(name)).or_default() |= is_deep;
            }
        }
        Some(changes)
    }
}

impl Events {
    fn read(&mut self) {
        let mut buffer = [MaybeUninit::uninit(); 32 << 10];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let entered_or_left =
            ReadFlags::CREATE | ReadFlags::DELETE | ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO;
        while let Some(names) = &mut self.names {
            match reader.next() {
                Err(Errno::AGAIN) => return,
                Ok(event)
                    if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) && names.len() < NAMES_MAX =>
                {
                    let name = OsStr::from_bytes(event.file_name().unwrap_or_default().to_bytes());
                    *names.entry((event.wd(), name.to_owned())).or_default() |=
                        event.events().contains(ReadFlags::ISDIR)
                            && event.events().intersects(entered_or_left);
                }
                _ => self.names = None,
            }
        }
    }
}
