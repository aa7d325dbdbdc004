//! The loops that do their work while this master leads.

pub mod bad_releases;
mod cached_names;
pub mod control_driver;
pub mod expiry_driver;
pub mod front_door_driver;
pub mod load_driver;
pub mod log_shipping;
pub mod problem_reporter;
pub mod registry_logins;
mod usage_feed;
