//! Definitions of apps and jobs as clients see them.

pub mod definitions;
pub mod field_change;
pub mod hidden_values;
pub mod warnings;
