//! The tree that JSON and YAML are parsed into: values as they were written, with their lines.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use super::SourceError;
use crate::limits::JSON_DEPTH_MAX;
use crate::validation::violation::shortened;

/// Bytes that a value counts for besides its text.
const VALUE_BYTES: usize = 8;

/// A value and the line where it begins. Clones share the value, so a YAML alias takes no memory.
#[derive(Clone, Debug)]
pub struct SourceNode {
    /// The line, counted from 1.
    pub line: usize,
    value: Arc<SourceValue>,
    /// Levels of lists and maps.
    depth: usize,
    /// Approximate size with all aliases expanded.
    pub(super) bytes: usize,
}

/// The content of a [`SourceNode`].
#[derive(Debug)]
pub enum SourceValue {
    /// A string, a number, a boolean or null.
    Scalar(Scalar),
    /// A list.
    List(Vec<SourceNode>),
    /// A map, in the order of the text. Of equal keys the last one counts.
    Map(Vec<SourceEntry>),
}

/// A single value, as it was written.
#[derive(Debug)]
pub enum Scalar {
    /// A string in quotes, or a block of YAML.
    Quoted(String),
    /// YAML without quotes. Only its field tells whether it is a string.
    Plain(String),
    /// A number, a boolean or null of JSON.
    Literal(serde_json::Value),
}

/// A key of a map with its value.
#[derive(Clone, Debug)]
pub struct SourceEntry {
    /// The key.
    pub key: String,
    /// The line of the key.
    pub line: usize,
    /// The value.
    pub node: SourceNode,
}

impl SourceNode {
    /// Fails if the value is nested more deeply than a request may be.
    pub(super) fn new(line: usize, value: SourceValue) -> Result<Self, SourceError> {
        let own_bytes = match &value {
            SourceValue::Scalar(Scalar::Quoted(text) | Scalar::Plain(text)) => text.len(),
            SourceValue::Map(entries) => entries.iter().map(|entry| entry.key.len()).sum(),
            _ => 0,
        };
        let levels = usize::from(!matches!(value, SourceValue::Scalar(_)));
        let node = Self { line, value: Arc::new(value), depth: 0, bytes: 0 };
        let depth = levels + node.children().map(|child| child.depth).max().unwrap_or(0);
        check_depth(line, depth)?;
        let bytes = VALUE_BYTES + own_bytes + node.children().map(|child| child.bytes).sum::<usize>();
        Ok(Self { depth, bytes, ..node })
    }

    /// Returns the content.
    pub fn value(&self) -> &SourceValue {
        &self.value
    }

    /// Returns the entries of a map; none for other values.
    pub fn entries(&self) -> &[SourceEntry] {
        if let SourceValue::Map(entries) = self.value() { entries } else { &[] }
    }

    /// Returns the elements of a list; none for other values.
    pub fn elements(&self) -> &[Self] {
        if let SourceValue::List(elements) = self.value() { elements } else { &[] }
    }

    /// Returns the elements of a list, or else the value itself.
    pub fn parts(&self) -> &[Self] {
        if let SourceValue::List(elements) = self.value() { elements } else { slice::from_ref(self) }
    }

    /// Returns the entry of a map that counts for this key.
    pub fn entry(&self, key: &str) -> Option<&SourceEntry> {
        self.entries().iter().rfind(|entry| entry.key == key)
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entry(key).map(|entry| &entry.node)
    }

    /// Returns the text of a quoted or plain scalar.
    pub fn text(&self) -> Option<&str> {
        match self.value() {
            SourceValue::Scalar(Scalar::Quoted(text) | Scalar::Plain(text)) => Some(text),
            _ => None,
        }
    }

    /// Whether this is null, which YAML also writes as `~` or as nothing.
    pub fn is_null(&self) -> bool {
        match self.value() {
            SourceValue::Scalar(Scalar::Plain(text)) => {
                matches!(&**text, "" | "~" | "null" | "Null" | "NULL")
            }
            SourceValue::Scalar(Scalar::Literal(value)) => value.is_null(),
            _ => false,
        }
    }

    fn children(&self) -> impl Iterator<Item = &Self> {
        self.elements().iter().chain(self.entries().iter().map(|entry| &entry.node))
    }

    /// Fails if a map has a key twice, since the first value would be dropped. Keys that stand for comments in JSON may repeat.
    pub fn check_unique_keys(&self) -> Result<(), SourceError> {
        let mut seen = BTreeSet::new();
        for SourceEntry { key, line, .. } in self.entries() {
            let is_comment = key.starts_with(['/', '#']) || key.trim_matches('_') == "comment";
            if !is_comment && !seen.insert(key) {
                let message =
                    format!("\"{}\" is written more than once: merge the two, or delete one", shortened(key));
                return Err(SourceError::new(*line, message));
            }
        }
        self.children().try_for_each(Self::check_unique_keys)
    }
}

pub(super) fn check_depth(line: usize, depth: usize) -> Result<(), SourceError> {
    if depth > JSON_DEPTH_MAX {
        return Err(SourceError::new(
            line,
            format!("lists and maps are nested more than {JSON_DEPTH_MAX} levels deep"),
        ));
    }
    Ok(())
}
