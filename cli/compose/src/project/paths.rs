//! Paths as Compose resolves them: by their text, without following links.

use std::path::{Component, Path, PathBuf};

/// Removes `.`, `..` and repeated or trailing slashes.
pub(super) fn cleaned(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        match (component, result.components().next_back()) {
            (Component::CurDir, _) | (Component::ParentDir, Some(Component::RootDir)) => {}
            (Component::ParentDir, Some(Component::Normal(_))) => drop(result.pop()),
            _ => result.push(component),
        }
    }
    if result.as_os_str().is_empty() { ".".into() } else { result }
}

pub(super) fn clean(path: &str) -> String {
    cleaned(Path::new(path)).to_string_lossy().into_owned()
}

pub(super) fn is_windows_path(path: &str) -> bool {
    matches!(path.as_bytes(), [drive, b':', ..] if drive.is_ascii_alphabetic()) || path.starts_with("\\\\")
}

/// Whether a build context is a repository, an image or another service rather than a directory.
pub(super) fn is_remote(context: &str) -> bool {
    context.contains("://")
        || ["github.com/", "git@", "service:"].iter().any(|start| context.starts_with(start))
}

/// Makes a path absolute. One that already is stays as it was written.
pub(super) fn absolute(path: &str, directory: &Path, home: Option<&str>) -> String {
    let joined = match path.strip_prefix('~').zip(home) {
        Some((rest, home)) => Path::new(home).join(rest.trim_start_matches('/')),
        None if path.is_empty() || path.starts_with('/') || is_windows_path(path) => return path.to_owned(),
        None => directory.join(path),
    };
    cleaned(&joined).to_string_lossy().into_owned()
}
