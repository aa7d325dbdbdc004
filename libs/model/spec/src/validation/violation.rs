//! Violations of the rules for documents, with the messages and paths of Marathon's error bodies
//! (marathon.md section 3).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::{Value, json};

use crate::validation::grant::{Grant, MissingGrant};
use crate::validation::other_names::{fields_called, without_field};

/// The error for a text with the character NUL. Commands, variables and paths end there, so no task could start with it.
pub(crate) const NUL_MESSAGE: &str = "must not contain the character NUL";
/// The error for a variable whose name contains `=`: its tasks would see another variable.
pub(crate) const VARIABLE_MESSAGE: &str = "the name of a variable must not contain '='";

/// The error for an app of a document with several: Marathon's paths are those in the app, and do not say in which one.
pub const OTHER_ERRORS_MESSAGE: &str = "has the other errors of this list";

/// Messages of refusals that say less than their errors: for fields of the wrong shape, and for violated rules.
const HEADLINES: [&str; 2] = ["Invalid JSON", "Object is not valid"];

/// Begins the part of a message that names the field that was probably meant.
const MEANT: &str = "; did you mean ";
/// A known field is suggested in place of an unknown one if their similarity is at least this, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.8;

/// Returns whether a text contains the character NUL.
pub(crate) fn has_nul(text: &str) -> bool {
    text.as_bytes().contains(&0)
}

/// Returns whether all elements are different.
pub(crate) fn all_distinct<T: Ord>(mut elements: impl Iterator<Item = T>) -> bool {
    // Most lists have one element at most, which needs no set.
    let (Some(first), Some(second)) = (elements.next(), elements.next()) else { return true };
    let mut seen = BTreeSet::from([first]);
    seen.insert(second) && elements.all(|element| seen.insert(element))
}

/// One violation. `path` has Marathon's format: `/field/sub`, list elements `(n)`, `/` for the whole
/// document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The path of the field.
    pub path: String,
    /// The message, in Marathon's words.
    pub message: String,
    /// The change of a policy that resolves it.
    pub grant: Option<Box<MissingGrant>>,
}

/// All violations for which a document was refused. Both kinds give HTTP 422.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Violations {
    /// True for fields of the wrong type, missing, or out of their elementary bounds ("Invalid JSON"), false
    /// for a violated rule ("Object is not valid").
    pub malformed: bool,
    /// The violations; never empty.
    pub list: Vec<Violation>,
}

impl Violation {
    /// Creates a violation at `path`.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into(), grant: None }
    }

    /// Adds the change of a group's policy that resolves it.
    #[must_use]
    pub fn with_grant(self, group: impl fmt::Display, grant: Grant) -> Self {
        Self { grant: Some(Box::new(MissingGrant { group: group.to_string(), grant })), ..self }
    }

    /// Creates the one for the field `name` at `path`, which `subject` does not have there. It names the one of the `known`
    /// fields that was probably meant, also if another program calls it so, or the `place` where the subject has a field of this name.
    /// For a field of Docker Compose it says what takes its place.
    pub(crate) fn unknown_field(
        path: String,
        name: &str,
        subject: &str,
        known: &[&'static str],
        place: Option<&str>,
    ) -> Self {
        let similar = most_similar(name, known);
        let meant = match place {
            Some(place) if similar.is_none_or(|known| !known.eq_ignore_ascii_case(name)) => {
                Some(shown_at(place, subject))
            }
            _ => similar.map(|known| format!("\"{known}\"")),
        };
        let meant = fields_called(name, known).or(meant);
        let instead = without_field(name).filter(|_| subject == "an app").map(|text| format!("; {text}"));
        let advice = instead.or_else(|| meant.map(|meant| format!("{MEANT}{meant}?"))).unwrap_or_default();
        Self::new(path, format!("is not a field of {subject}{advice}"))
    }

    /// Whether this is an unknown field for which a known one, or another place, was probably meant.
    pub fn is_misspelt_field(&self) -> bool {
        self.message.contains(MEANT)
    }
}

/// Shows where a field belongs, as it is written: `"container": {"portMappings": ...}`.
fn shown_at(place: &str, subject: &str) -> String {
    let Some((around, name)) = place.rsplit_once('.') else {
        return format!("\"{place}\" directly in the {}", subject.rsplit(' ').next().unwrap_or(subject));
    };
    around.rsplit('.').fold(format!("\"{name}\": ..."), |inner, step| match step.strip_suffix("[]") {
        Some(list) => format!("\"{list}\": [{{{inner}}}]"),
        None => format!("\"{step}\": {{{inner}}}"),
    })
}

/// Returns the known name that was probably meant.
pub(crate) fn most_similar<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    let name = name.to_lowercase();
    let similarity = |known: &&str| strsim::jaro_winkler(&name, &known.to_lowercase());
    let candidates = known.iter().map(|known| (similarity(known), *known));
    let best = candidates.max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, known)| known)
}

/// Returns the known path that was probably meant: at most every third character of its last name is another one.
pub fn similar_path<'k>(path: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let name = path.rsplit('/').next().unwrap_or_default();
    let known = known.map(|known| (strsim::osa_distance(path, known), known));
    let (distance, similar) = known.min()?;
    (distance <= name.chars().count() / 3).then_some(similar)
}

impl Violations {
    /// Creates the error for fields of the wrong shape.
    pub fn malformed(list: Vec<Violation>) -> Self {
        Self { malformed: true, list }
    }

    /// Creates the error for violated rules.
    pub fn invalid(list: Vec<Violation>) -> Self {
        Self { malformed: false, list }
    }

    /// Returns `Ok` when the list is empty, else the error for violated rules.
    pub fn check(list: Vec<Violation>) -> Result<(), Self> {
        if list.is_empty() { Ok(()) } else { Err(Self::invalid(list)) }
    }

    /// Returns the changes of policies that resolve all violations; `None` if that takes more.
    pub fn grants(&self) -> Option<BTreeSet<MissingGrant>> {
        self.list.iter().map(|violation| violation.grant.as_deref().cloned()).collect()
    }

    /// Returns `Invalid JSON` or `Object is not valid`.
    pub fn headline(&self) -> &'static str {
        HEADLINES[usize::from(!self.malformed)]
    }

    /// Whether the message of a refusal says nothing beside its errors.
    pub fn is_headline(message: &str) -> bool {
        HEADLINES.contains(&message)
    }

    /// Returns the body `{"message", "details": [{"path", "errors": []}]}`, with one entry for each path.
    pub fn to_json(&self) -> Value {
        let mut by_path: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for violation in &self.list {
            by_path.entry(&violation.path).or_default().push(&violation.message);
        }
        let details: Vec<Value> =
            by_path.iter().map(|(path, errors)| json!({"path": path, "errors": errors})).collect();
        json!({"message": self.headline(), "details": details})
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.headline())?;
        for violation in &self.list {
            write!(f, "; {}: {}", violation.path, violation.message)?;
        }
        Ok(())
    }
}

/// Cuts a key or a value to the length that a message quotes.
pub(crate) fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(64)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_nothing_has_is_taken_for_one_that_differs_little() {
        let meant = |path: &str| similar_path(path, ["/a", "/shop/web", "/web"].into_iter());
        assert_eq!(["/wbe", "/shpo/web"].map(meant), [Some("/web"), Some("/shop/web")]);
        assert_eq!(["/b", "/shop/none"].map(meant), [None, None]);
    }
}
