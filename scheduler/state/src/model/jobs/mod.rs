//! Jobs and their runs, with what these have used and saved.

pub(super) mod accounting;
pub(crate) mod array;
pub(super) mod awaited_runs;
pub(crate) mod checkpoints;
pub(crate) mod elastic;
pub(crate) mod gang;
pub(super) mod history;
pub(crate) mod job;
pub(crate) mod job_command;
pub(crate) mod saved_files;
pub(super) mod submitters;
