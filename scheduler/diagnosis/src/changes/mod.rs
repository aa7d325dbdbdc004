//! What a change would collide with, or take away from others.

pub mod deployment_conflicts;
pub mod removal_warnings;
