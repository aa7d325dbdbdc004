//! Warnings about documents.

use spec::validation::violation::Violation;

/// Maximum number of warnings of one kind in a response: more would not be read.
pub const WARNINGS_MAX: usize = 16;

/// Returns the warning about a field that does something else than it seems to.
pub fn warning_text(field: &Violation) -> String {
    format!("\"{}\" {}", field.path.trim_start_matches('/'), field.message)
}
