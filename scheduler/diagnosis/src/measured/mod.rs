//! What masters measure and do not replicate.

pub mod blocked_transfer;
pub mod host_addresses;
pub mod ingresses;
pub mod load;
pub mod load_history;
pub mod load_series;
pub mod master_status;
pub mod rejected_logins;
pub mod usage;
pub mod visitor_errors;
pub mod volume_copies;
