//! How the volumes of an app survive their machine: `mirror` and `failover`. `fields` describes each field.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::limits::{MIRROR_PAUSE_MILLIS_MAX, MIRROR_SECONDS_MAX};

/// How a mirror is kept up to date. Of two policies, the lesser has the shorter interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MirrorPolicy {
    pub every_seconds: u32,
    pub max_pause_millis: u32,
}

impl MirrorPolicy {
    pub const SECONDS: RangeInclusive<u32> = 1..=MIRROR_SECONDS_MAX;
    pub const PAUSE_MILLIS: RangeInclusive<u32> = 1..=MIRROR_PAUSE_MILLIS_MAX;
}

impl Default for MirrorPolicy {
    fn default() -> Self {
        Self { every_seconds: 60, max_pause_millis: 2_000 }
    }
}

/// When the leader starts an app from its mirror without being asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailoverPolicy {
    pub lease_seconds: u32,
    pub max_age_seconds: u32,
}

impl Default for FailoverPolicy {
    /// The lease outlasts an election, and leaves a database a third of a minute to recover within that minute.
    fn default() -> Self {
        Self { lease_seconds: 20, max_age_seconds: 300 }
    }
}
