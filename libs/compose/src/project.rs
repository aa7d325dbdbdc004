//! A project as Compose reads it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::error::ComposeError;

/// What the command line and the shell say about a project.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The working directory.
    pub directory: PathBuf,
    /// `-f`.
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

/// A project with all its files merged and every short form written out.
#[derive(Debug, Clone, Default)]
pub struct Project {
    /// The name of the project.
    pub name: String,
    /// The directory that relative paths started from.
    pub directory: PathBuf,
    /// What `docker compose config --format json` prints, but with `$` not doubled.
    pub config: serde_json::Value,
    /// What Compose would warn about.
    pub warnings: Vec<String>,
    /// The `x-` keys of each service.
    pub extensions: BTreeMap<String, serde_json::Map<String, serde_json::Value>>,
    /// The variables of the shell and of `.env`.
    pub environment: BTreeMap<String, String>,
    /// The services of inactive profiles.
    pub disabled: Vec<String>,
    /// The sources of bind mounts that were written as relative paths.
    pub relative_sources: std::collections::BTreeSet<PathBuf>,
}

impl Project {
    /// The text of `config --format json`.
    pub fn to_json(&self) -> String {
        format!("{:#}\n", self.config).replace('$', "$$")
    }

    /// The text of `config`.
    pub fn to_yaml(&self) -> String {
        self.to_json()
    }

    /// The file and line of a key, such as `compose.yaml:12`.
    pub fn locate(&self, _keys: &[&str]) -> Option<String> {
        None
    }
}

/// Reads a project.
pub fn load(_: &Options) -> Result<Project, ComposeError> {
    Err(ComposeError("Compose files cannot be read yet".into()))
}

/// The name of a project.
pub fn project_name(options: &Options) -> Result<String, ComposeError> {
    load(options).map(|project| project.name)
}

/// Whether a file is Compose's rather than a definition.
pub fn is_compose_file(_: &Path) -> bool {
    false
}
