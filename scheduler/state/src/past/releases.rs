//! The levels and protocols of the releases whose data is only read.

use spec::task::template::Template;

use super::OldRule;
use crate::model::FeatureLevel;

/// The formats of a release.
#[derive(Clone, Copy)]
pub(super) struct Release {
    pub(super) level: u8,
    pub(super) protocol: u16,
}

pub(super) const RELEASE_0_2: Release = Release { level: 3, protocol: 4 };
pub(super) const RELEASE_0_3: Release = Release { level: 15, protocol: 8 };
pub(super) const RELEASE_0_4: Release = Release { level: 16, protocol: 9 };
pub(super) const RELEASE_0_5: Release = Release { level: 17, protocol: 10 };
pub(super) const RELEASE_0_6: Release = Release { level: 18, protocol: 11 };

/// The highest tag of an app's field that agents of 0.4 knew.
const LAST_APP_TAG_OF_0_4: u8 = 55;

/// That of a master whose version names none.
pub(crate) const UNANNOUNCED_LEVEL: FeatureLevel = FeatureLevel(RELEASE_0_2.level);

/// Returns the oldest protocol whose agents know all fields of a task, unless those of every release do.
pub(crate) fn protocol_for(template: Template<'_>) -> Option<u16> {
    let release = if OldRule::IgnoresNewerFields.is_switched_off() {
        return None;
    } else if template.is_replicated() || template.has_marker() {
        RELEASE_0_6
    } else if template.has_fields_after(LAST_APP_TAG_OF_0_4) {
        RELEASE_0_5
    } else if template.is_composite()
        || template.is_best_effort()
        || template.has_trees()
        || template.has_recent_fields()
    {
        RELEASE_0_4
    } else if template.is_indexed() {
        RELEASE_0_3
    } else {
        return None;
    };
    Some(release.protocol)
}
