//! Answers of masters for tests.

/// Versions of an app, the oldest first.
pub const V1: &str = "2019-01-01T00:00:00.000Z";
pub const V2: &str = "2020-01-01T00:00:00.000Z";
pub(crate) const V3: &str = "2021-01-01T00:00:00.000Z";

/// Reads JSON, written as for `json!`, as the type that its place needs.
macro_rules! typed {
    ($($json:tt)+) => {
        serde_json::from_value(serde_json::json!($($json)+)).unwrap()
    };
}

pub(crate) use typed;
