//! What the stored data of earlier releases needs. No other module knows a release before the last one.
//!
//! | File | Contents |
//! |---|---|
//! | `formats` | Which entries and snapshots have the layout of 0.2, and its record of a failure |
//! | `rules` | The rules by which `apply` replays an old log |
//! | `migrations` | What changes once, when a state leaves its level |
//! | `releases` | The levels and protocols of those releases |
//!
//! A cluster of such a release is stopped as a whole for its upgrade. Each master then replays its log by the old rules. The first
//! entry of the new leader raises the level ([`State::raise_old_masters`](crate::State::raise_old_masters)), and every master takes a
//! snapshot, so that no old entry is replayed again.

mod formats;
mod migrations;
mod releases;
mod rules;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod tests;

pub(crate) use formats::LastFailureRecord;
pub use formats::UnreleasedLevel;
pub(crate) use releases::{UNANNOUNCED_LEVEL, protocol_for};
pub(crate) use rules::OldRule;
