//! The formats in which clients get the logs, the output and the usage of a task.

pub mod log_frame;
pub mod log_stream;
pub mod log_time;
pub mod run_output;
pub mod usage_history;
