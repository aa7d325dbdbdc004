//! The keys of tasks in the maps of a zone. A new task copies a part of a map that a reader has. Keys are therefore plain
//! numbers: copying them counts no references to an app id.

use std::hash::{DefaultHasher, Hash, Hasher};

use base::ids::{AppId, TaskId};
use uuid::Uuid;

/// The key of a task. Those of an app are adjacent; an app whose hash is equal may have tasks between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskKey {
    app: u64,
    position: (u64, u64),
    incarnation: u32,
}

impl TaskKey {
    /// Returns the key of a task of `app`. The ids of instances that began at the same time are close to each other; their
    /// keys are spread over the whole range (Fibonacci hashing), so that each task of a large app is as likely as the
    /// others to follow a random position.
    pub(super) fn new(app: &AppId, task: &TaskId) -> Self {
        const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
        let position = Uuid::from_u128(task.instance.uuid.as_u128().wrapping_mul(ODD)).as_u64_pair();
        Self { app: hash_of(app), position, incarnation: task.incarnation }
    }

    /// Returns the position from which [`Self::bounds`] finds this key first.
    pub(super) fn position(self) -> u64 {
        self.position.0
    }

    /// Returns the lowest key, the lowest one from a position on, and the highest key that a task of `app` can have.
    pub(super) fn bounds(app: &AppId, position: u64) -> [Self; 3] {
        let app = hash_of(app);
        [
            Self { app, position: (0, 0), incarnation: 0 },
            Self { app, position: (position, 0), incarnation: 0 },
            Self { app, position: (u64::MAX, u64::MAX), incarnation: u32::MAX },
        ]
    }
}

fn hash_of(app: &AppId) -> u64 {
    let mut hasher = DefaultHasher::new();
    app.hash(&mut hasher);
    hasher.finish()
}
