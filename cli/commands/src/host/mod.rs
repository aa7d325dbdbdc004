//! What the program needs of its process and machine: signals, name lookups and files.

pub mod ended_by_signal;
pub mod git;
pub mod hidden_tokens;
mod image_archive;
pub mod local_docker;
pub mod local_port;
pub mod name_lookup;
pub mod release;
pub mod ssh;
pub mod text_file;
