//! What selects a project.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// What the command line and the shell say about a project.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The working directory.
    pub directory: PathBuf,
    /// `-f`. The file `-` is standard input.
    pub files: Vec<PathBuf>,
    /// `-p`.
    pub project_name: Option<String>,
    /// `--profile`.
    pub profiles: Vec<String>,
    /// `--env-file`.
    pub env_files: Vec<PathBuf>,
    /// The variables of the shell.
    pub environment: BTreeMap<String, String>,
}
