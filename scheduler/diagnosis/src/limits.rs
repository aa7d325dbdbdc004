//! The limits of this crate. Those that ordinary use can reach also have a row in `docs/limits.md`.

/// Tasks on a machine whose loss `status` and a drain forecast. `machines forecast` takes any number.
pub const FORECAST_TASKS_MAX: usize = 2_000;
