//! Who asks, and for what.

pub mod principal;
pub mod query_params;
