//! What the rules for apps and jobs share: descriptions of fields, violations, and the options that affect them.

pub mod features;
pub mod field;
pub(crate) mod grant;
pub(crate) mod other_names;
pub mod repeated_fields;
pub mod violation;
