//! The formats of entries and snapshots before records had tagged fields.

use base::ids::{AgentId, TaskId};
use base::time::Timestamp;
use serde::{Deserialize, Serialize};
use spec::wire::TaskState;

use super::releases::{RELEASE_0_2, RELEASE_0_3};
use crate::model::FeatureLevel;

/// One of the levels 4 to 14, which no release had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "feature level {0} is that of a development build before 0.3.0: make a backup with 0.3.0, and restore that"
)]
pub struct UnreleasedLevel(FeatureLevel);

impl FeatureLevel {
    /// Returns the format, unless it lies between those of two releases.
    pub(crate) fn released(self) -> Result<Self, UnreleasedLevel> {
        if self.0 > RELEASE_0_2.level && self.0 < RELEASE_0_3.level {
            Err(UnreleasedLevel(self))
        } else {
            Ok(self)
        }
    }

    /// Whether this format has records as serde writes them, and no record of groups.
    pub(crate) fn is_untagged(self) -> bool {
        self.0 <= RELEASE_0_2.level
    }
}

/// The only failure that an app has in an untagged snapshot.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct LastFailureRecord {
    pub(crate) task: TaskId,
    pub(crate) host: String,
    pub(crate) agent: AgentId,
    pub(crate) message: String,
    pub(crate) state: TaskState,
    pub(crate) at: Timestamp,
    pub(crate) version: Timestamp,
}
