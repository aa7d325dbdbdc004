//! What selects a project.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// What the command line and the shell say about a project.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The working directory.
    pub directory: PathBuf,
    /// The names of the symbolic links through which the shell has reached that directory, by the directories that they lead to.
    pub linked_names: BTreeMap<PathBuf, String>,
    /// `-f`. The file `-` is standard input.
    pub files: Vec<PathBuf>,
    /// `-p`.
    pub project_name: Option<String>,
    /// `--project-directory`.
    pub project_directory: Option<PathBuf>,
    /// The services that the command names. Their profiles are active.
    pub services: Vec<String>,
    /// The text of one more file, which overrides all others.
    pub overlay: Option<String>,
    /// `--profile`.
    pub profiles: Vec<String>,
    /// `--env-file`.
    pub env_files: Vec<PathBuf>,
    /// The variables of the shell.
    pub environment: BTreeMap<String, String>,
    /// The variables that the cluster has for the project. They win over the shell and over files, which may then be missing. A name
    /// such as `db.env:USER` is for that env file alone.
    pub stored: BTreeMap<String, String>,
}
