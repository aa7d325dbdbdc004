//! Which releases work together: this one and the last one.

/// The oldest release whose masters and agents work with those of this one.
pub const OLDEST: &str = "0.7.0";
/// Its feature level.
pub const OLDEST_LEVEL: u8 = 19;
/// The header of a REST response with the feature level that its master reads. The last release sends none.
pub const LEVEL_HEADER: &str = "x-gantry-level";
/// Separates the version of a master from its feature level, as in `0.8.0+level.20`. The last release reads it only there.
pub const LEVEL_MARK: &str = "+level.";

/// Returns the feature level that a master announces with its version.
pub fn level_in(version: &str) -> Option<u8> {
    version.split_once(LEVEL_MARK)?.1.parse().ok()
}

/// Says what to do about a master, an agent or a cluster of a release before [`OLDEST`].
pub fn too_old(subject: &str) -> String {
    format!(
        "{subject} is older than {OLDEST}, and can't work with {}: stop all masters and agents that are that old \
         (for masters, first save their state with the old program), install the new version, and start them again. Their tasks go on meanwhile",
        env!("CARGO_PKG_VERSION")
    )
}
