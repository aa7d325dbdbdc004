//! The versions with which this master has lately answered changes. One that alters nothing leaves no trace in the state, and its
//! client still asks for its outcome.

use std::collections::VecDeque;

use base::time::Timestamp;
use parking_lot::Mutex;

/// A client asks at once, so this only has to outlast a burst of other changes.
const KEPT: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct AnsweredVersions(Mutex<VecDeque<Timestamp>>);

impl AnsweredVersions {
    pub fn add(&self, version: Timestamp) {
        let mut versions = self.0.lock();
        if versions.len() == KEPT {
            versions.pop_back();
        }
        versions.push_front(version);
    }

    pub fn contains(&self, version: Timestamp) -> bool {
        self.0.lock().contains(&version)
    }
}
