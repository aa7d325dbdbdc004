//! What a change would collide with, or take away from others.

pub mod abandoned_volumes;
pub mod container_starts;
pub mod data_warnings;
pub mod deployment_conflicts;
pub mod machine_reboot;
pub mod machine_removal;
pub mod migrations;
pub mod recovery_steps;
pub mod removal_warnings;
