//! Parses YAML, with anchors, aliases and merge keys.

use std::collections::{BTreeMap, BTreeSet};

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};

use super::SourceError;
use super::tree::{Scalar, SourceEntry, SourceNode, SourceValue, check_depth};
use crate::limits::ALIAS_BYTES_MAX;
use crate::validation::violation::shortened;

/// A list or a map whose end has not been read yet. The children of a map are keys and values in turn.
struct OpenCollection {
    line: usize,
    anchor: usize,
    is_map: bool,
    children: Vec<SourceNode>,
}

#[derive(Default)]
struct YamlBuilder {
    open: Vec<OpenCollection>,
    documents: Vec<SourceNode>,
    anchors: BTreeMap<usize, SourceNode>,
    /// Size of all that aliases have repeated so far.
    alias_bytes: usize,
    last_key: Option<SourceNode>,
}

pub(super) fn parse(text: &str) -> Result<SourceNode, SourceError> {
    let mut builder = YamlBuilder::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| builder.syntax_error(&error, text))?;
        builder.add(event, span.start.line())?;
    }
    let mut documents = builder.documents;
    documents.retain(|document| !document.is_null());
    match &documents[..] {
        [] => SourceNode::new(1, SourceValue::Scalar(Scalar::Plain(String::new()))),
        [document] => Ok(document.clone()),
        _ => SourceNode::new(
            1,
            SourceValue::List(documents.iter().flat_map(SourceNode::parts).cloned().collect()),
        ),
    }
}

impl YamlBuilder {
    fn syntax_error(&self, error: &ScanError, text: &str) -> SourceError {
        let line = error.marker().line();
        let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        let advice = if written.trim_start_matches(' ').starts_with('\t') {
            "; indent with spaces, not tabs"
        } else if text.lines().take(line).any(|line| line.contains(":\u{a0}") || line.starts_with('\u{a0}')) {
            "; the text has no-break spaces, as copied from a web page: replace them with spaces"
        } else if error.info().starts_with("mapping values are not allowed") {
            "; check the indentation, and quote a value that contains \": \""
        } else {
            ""
        };
        let reason = format!("{} in column {}{advice}", error.info(), error.marker().col() + 1);
        SourceError::syntax(line, "YAML", &reason, self.last_key.as_ref().and_then(SourceNode::text))
    }

    fn add(&mut self, event: Event<'_>, line: usize) -> Result<(), SourceError> {
        let is_map = matches!(event, Event::MappingStart(..));
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_string = core_tag(tag.as_deref(), line)? == Some("str") || style != ScalarStyle::Plain;
                let scalar = if is_string { Scalar::Quoted } else { Scalar::Plain };
                self.attach(SourceNode::new(line, SourceValue::Scalar(scalar(text.into_owned())))?, anchor);
            }
            Event::SequenceStart(anchor, tag) | Event::MappingStart(anchor, tag) => {
                core_tag(tag.as_deref(), line)?;
                self.open.push(OpenCollection { line, anchor, is_map, children: Vec::new() });
                check_depth(line, self.open.len())?;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let Some(OpenCollection { line, anchor, is_map, children }) = self.open.pop() else {
                    return Ok(());
                };
                let value =
                    if is_map { SourceValue::Map(entries(&children)?) } else { SourceValue::List(children) };
                self.attach(SourceNode::new(line, value)?, anchor);
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let node = node
                    .ok_or_else(|| SourceError::new(line, "an alias refers to a value that contains it"))?;
                self.alias_bytes += node.bytes;
                if self.alias_bytes > ALIAS_BYTES_MAX {
                    let message = format!("the aliases expand to more than {} MiB", ALIAS_BYTES_MAX >> 20);
                    return Err(SourceError::new(line, message));
                }
                self.attach(node, 0);
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds a complete value to the collection around it. The parser numbers anchors from 1.
    fn attach(&mut self, node: SourceNode, anchor: usize) {
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        let Some(parent) = self.open.last_mut() else { return self.documents.push(node) };
        if parent.is_map && parent.children.len().is_multiple_of(2) {
            self.last_key = Some(node.clone());
        }
        parent.children.push(node);
    }
}

/// Returns the name of a tag such as `!!str`. Other tags are rejected: ignoring one would drop a part of `cmd: ! test -f x`.
fn core_tag(tag: Option<&Tag>, line: usize) -> Result<Option<&str>, SourceError> {
    match tag {
        Some(tag) if !tag.is_yaml_core_schema() || tag.suffix == "binary" => {
            let name = shortened(tag.suffix.trim_start_matches('!'));
            Err(SourceError::new(
                line,
                format!("the tag !{name} is not supported: quote a value that begins with !"),
            ))
        }
        _ => Ok(tag.map(|tag| tag.suffix.as_str())),
    }
}

/// Pairs keys with values and resolves `<<`. The map's own keys win, and then the earlier of the merged maps.
fn entries(children: &[SourceNode]) -> Result<Vec<SourceEntry>, SourceError> {
    let (mut own, mut merged) = (Vec::new(), Vec::new());
    for [key, node] in children.as_chunks::<2>().0 {
        let line = key.line;
        if matches!(key.value(), SourceValue::Scalar(Scalar::Plain(text)) if text == "<<") {
            if node.parts().iter().any(|part| !matches!(part.value(), SourceValue::Map(_))) {
                return Err(SourceError::new(line, "\"<<\" takes a map or a list of maps"));
            }
            merged.extend(node.parts().iter().rev().flat_map(SourceNode::entries));
            continue;
        }
        let message =
            "a key has to be a string; quote a value that begins with {{, or fill in the template first";
        let key = key.text().ok_or_else(|| SourceError::new(line, message))?.to_owned();
        own.push(SourceEntry { key, line, node: node.clone() });
    }
    let mut seen: BTreeSet<&str> = own.iter().map(|entry| entry.key.as_str()).collect();
    let kept = merged.into_iter().rev().filter(|&entry| seen.insert(entry.key.as_str()));
    let mut all: Vec<SourceEntry> = kept.cloned().collect();
    all.reverse();
    all.extend(own);
    Ok(all)
}
