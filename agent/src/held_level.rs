//! The feature level to which an unfinished upgrade holds this process, so that the earlier release can take over again.

use std::sync::atomic::{AtomicU8, Ordering};

static LEVEL: AtomicU8 = AtomicU8::new(u8::MAX);

/// Keeps to what agents of this level understand. Call it before the agent starts.
pub fn hold(level: u8) {
    LEVEL.store(level, Ordering::Relaxed);
}

/// Whether the agent may leave files and control groups that one of 0.4 wouldn't find.
pub(crate) fn since_0_5() -> bool {
    LEVEL.load(Ordering::Relaxed) >= 17
}
