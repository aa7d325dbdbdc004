//! The zone that one part of a master updates while others answer from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::asked_names::AskedNames;
use crate::zone::Zone;

/// The names of a cluster as they are now. Clones share them. If no query has read the zone since its last change, the next one
/// changes it in place; otherwise the parts that change are copied, and queries do not wait.
#[derive(Clone, Debug)]
pub struct SharedZone(Arc<CurrentZone>);

#[derive(Debug)]
struct CurrentZone {
    zone: Mutex<Arc<Zone>>,
    /// Whether the zone was read since the last update began.
    is_read: AtomicBool,
    asked: Arc<AskedNames>,
}

impl SharedZone {
    /// Shares a zone.
    pub fn new(zone: Zone) -> Self {
        Self(Arc::new(CurrentZone {
            zone: Mutex::new(Arc::new(zone)),
            is_read: AtomicBool::new(false),
            asked: Arc::new(AskedNames::new()),
        }))
    }

    /// Returns the record of when its names were last answered.
    pub fn asked(&self) -> &Arc<AskedNames> {
        &self.0.asked
    }

    /// Returns the present zone, which later updates do not change. May wait for one update.
    pub fn load(&self) -> Arc<Zone> {
        // Before the lock: the next update leaves it to readers.
        self.0.is_read.store(true, Ordering::Relaxed);
        self.0.zone.lock().clone()
    }

    /// Changes the zone. Readers see all of the change or nothing, and may have to wait for it: it must not take longer than a
    /// few milliseconds. Only one part of a master may call this and [`Self::update_copy`].
    pub fn update<T>(&self, change: impl FnOnce(&mut Zone) -> T) -> T {
        let mut zone = self.0.zone.lock();
        if self.0.is_read.swap(false, Ordering::Relaxed) {
            drop(zone);
            return self.update_copy(change);
        }
        change(Arc::make_mut(&mut zone))
    }

    /// Does the same as [`Self::update`] with a copy, in which only the parts that change are new. No reader waits, however long
    /// the change takes.
    pub fn update_copy<T>(&self, change: impl FnOnce(&mut Zone) -> T) -> T {
        let mut next = Zone::clone(&self.0.zone.lock());
        let result = change(&mut next);
        // Dropped after the lock, since it may be large.
        let _earlier = std::mem::replace(&mut *self.0.zone.lock(), Arc::new(next));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zone::ZoneSettings;

    #[test]
    fn a_zone_is_only_copied_if_it_was_read() {
        let shared = SharedZone::new(Zone::new(ZoneSettings::default()));
        let place = || Arc::as_ptr(&shared.0.zone.lock());
        let unread = place();
        shared.update(|zone| zone.set_serial(1));
        assert_eq!(place(), unread);
        let reader = shared.load();
        shared.update(|zone| zone.set_serial(2));
        assert_eq!((reader.serial(), shared.load().serial()), (1, 2));
        // A reader can keep a zone for longer than one update.
        shared.update(|zone| zone.set_serial(3));
        let reader = Arc::clone(&shared.0.zone.lock());
        shared.update(|zone| zone.set_serial(4));
        assert_eq!((reader.serial(), shared.load().serial()), (3, 4));
    }

    #[test]
    fn a_copy_is_changed_without_the_lock() {
        let shared = SharedZone::new(Zone::new(ZoneSettings::default()));
        let is_free = shared.update_copy(|zone| {
            zone.set_serial(1);
            shared.0.zone.try_lock().is_some_and(|current| current.serial() != 1)
        });
        assert!(is_free && shared.load().serial() == 1);
    }
}
