//! The limits of this crate that users can reach. Each has a row in `docs/limits.md`, which says what happens beyond it.

/// Tasks on a machine whose loss `status` and a drain forecast. `machines forecast` takes any number.
pub const FORECAST_TASKS_MAX: usize = 2_000;
