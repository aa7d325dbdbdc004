//! Reads the definitions that people write by hand, for `clusterctl` and the web UI: JSON, JSON with comments and trailing
//! commas, and YAML. The result is the strict JSON that the REST API takes.
//!
//! [`decode`] turns bytes into text. `json` and `yaml` parse it into a [`SourceNode`], which keeps lines and leaves scalars as
//! they were written. `values` then gives each scalar the type of its field, so that `512M` is a number under `mem`, and `1.10`
//! stays a string under `env`.

use crate::validation::violation::shortened;

mod json;
mod locate;
mod text;
mod tree;
mod values;
mod yaml;

#[cfg(test)]
mod tests;

pub use crate::primitives::units::{parse_flag, parse_mebibytes};
pub use text::{decode, decode_lossy};
pub use tree::{Scalar, SourceEntry, SourceNode, SourceValue};
pub use values::to_json;

/// Why a text cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct SourceError {
    /// The line, counted from 1.
    pub line: usize,
    /// What is wrong there.
    pub message: String,
}

impl SourceError {
    fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }

    /// Creates the error for a text that breaks the rules of `syntax`. `key` is the last one before the error.
    fn syntax(line: usize, syntax: &str, reason: &str, key: Option<&str>) -> Self {
        let near = key.map(|key| format!(" (near the key \"{}\")", shortened(key))).unwrap_or_default();
        Self::new(line, format!("this is not {syntax}: {reason}{near}"))
    }
}

/// Parses a text. The extension of `file` decides the syntax; without a known one, the text itself does. Several YAML
/// documents become a list, and a text without any becomes null.
pub fn parse(text: &str, file: &str) -> Result<SourceNode, SourceError> {
    match file.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase()).as_deref() {
        Some("json" | "jsonc" | "json5") => json::parse(text),
        Some("yaml" | "yml") => yaml::parse(text),
        _ => parse_either(text),
    }
}

/// Broken JSON is often valid YAML with another meaning, so only `{id: /web}`, with a bare first key, is tried as both.
fn parse_either(text: &str) -> Result<SourceNode, SourceError> {
    let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
    let mut characters = lines.flat_map(str::chars).filter(|c| !c.is_whitespace());
    match characters.next() {
        Some('/') => json::parse(text),
        Some('{' | '[') => match characters.find(|c| !matches!(c, '{' | '[')) {
            Some(first) if first.is_alphabetic() => json::parse(text).or_else(|_| yaml::parse(text)),
            _ => json::parse(text),
        },
        _ => yaml::parse(text),
    }
}
