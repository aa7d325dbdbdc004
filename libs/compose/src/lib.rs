//! Reads Compose projects, and translates them into definitions.

mod error;
mod project;
pub mod translate;

pub use error::ComposeError;
pub use project::{Options, Project, is_compose_file, load, project_name};
