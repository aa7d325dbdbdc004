//! Reads Compose projects, and translates them into definitions.

mod error;
pub mod limits;
mod project;
pub mod translate;

pub use error::ComposeError;
pub use project::{
    EnvFile, Options, Project, UnsetVariable, env_file, is_compose_file, load, load_from_memory,
    naming_directory, normalized_name, pinned_context, project_name,
};
