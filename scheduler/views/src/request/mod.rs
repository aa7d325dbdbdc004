//! Who asks, and for what.

pub mod embed;
pub mod principal;
pub mod query_params;
