//! Converts a parsed document into the canonical form (marathon.md section 2): deprecated fields become the
//! fields that replaced them, defaults are filled in, and a validated document becomes an [`App`].
//!
//! The rules are in [`super::validate`], which runs between these steps.

mod defaults;
mod deprecated;
pub(super) mod finish;
mod pod;

pub(super) use defaults::{complete, unreachable_strategy};
pub(super) use deprecated::translate;
pub(super) use finish::finish;

use base::ids::{canonical_path, is_canonical};

use super::raw::RawApp;
use crate::limits::DEPENDENCIES_MAX;

/// Makes the ids of a document absolute: they are relative to the group `base`. An invalid path stays as it
/// is, and validation refuses it.
pub(super) fn resolve_ids(raw: &mut RawApp, base: &str) {
    let mut has_changed = false;
    // More dependencies are refused, and with the path of their group they could take far more memory than the document.
    let dependencies = raw.dependencies.iter_mut().filter(|all| all.len() <= DEPENDENCIES_MAX).flatten();
    let ids = raw.id.iter_mut().chain(dependencies);
    for id in ids.filter(|id| !is_canonical(id)) {
        let from_root = if id.starts_with('/') { id.clone() } else { format!("{base}/{id}") };
        if let Ok(path) = canonical_path(&from_root) {
            *id = path.into_owned();
            has_changed = true;
        }
    }
    // The parser has left out equal texts. Different ones may have become the same path.
    if has_changed {
        raw.dependencies = raw.dependencies.take().map(super::read::json::distinct);
    }
}
