//! The elementary types of Marathon's RAML: texts, numbers and names with their bounds.
//!
//! Patterns match whole texts, as those of play-json do. Fractional minima are absent: Marathon's generator
//! truncates them (marathon.md section 2.1, `cpus`).

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base::ids::is_canonical;
use regex::Regex;

use super::json::{JsonNode, TextRule};
use crate::limits::{ID_BYTES_MAX, ID_SEGMENTS_MAX};

static PATH_ID: LazyLock<Regex> = LazyLock::new(|| {
    let segment = r"(([a-z0-9]|[a-z0-9][a-z0-9\-]*[a-z0-9])\.)*([a-z0-9]|[a-z0-9][a-z0-9\-]*[a-z0-9])";
    full_match(&format!(r"(/?((\.\.)|{segment})?($|/))+"))
});
static EXECUTOR: LazyLock<Regex> = LazyLock::new(|| full_match("(//cmd)|(/?[^/]+(/[^/]+)*)|"));
static PORT_NAME: LazyLock<Regex> = LazyLock::new(|| full_match("[a-z0-9]([-a-z0-9]*[a-z0-9])?"));
static NETWORK_NAME: LazyLock<Regex> = LazyLock::new(|| full_match("[a-z0-9]([-a-z0-9_]*[a-z0-9])?"));
const NETWORK_NAME_CHARS_MAX: usize = 63;
/// Longest text that is read as an id, in bytes. What is wrong inside a group or an app is told with its id, up to thousands of
/// times, so that of a document may not be of any length. A relative id can be longer than what it names.
const ID_TEXT_BYTES_MAX: usize = 8 * ID_BYTES_MAX;
static READY_PORT_NAME: LazyLock<Regex> = LazyLock::new(|| full_match("[a-z][-a-z0-9]*"));

fn full_match(pattern: &str) -> Regex {
    Regex::new(&format!(r"\A(?:{pattern})\z")).expect("a constant")
}

const NON_EMPTY: TextRule = TextRule { min: 1, max: usize::MAX, pattern: None };
const SHORT: TextRule = TextRule { min: 1, max: 1024, pattern: None };

/// Parses a text of at least one character.
pub(crate) fn non_empty(node: JsonNode<'_>) -> Option<String> {
    node.text_like(&NON_EMPTY)
}

/// Parses a URI or path: 1 to 1024 characters.
pub(crate) fn short_text(node: JsonNode<'_>) -> Option<String> {
    node.text_like(&SHORT)
}

/// Parses an app, pod or group id, absolute or relative.
pub(crate) fn path_id(node: JsonNode<'_>) -> Option<String> {
    if node.value().as_str().is_some_and(|id| id.len() > ID_TEXT_BYTES_MAX) {
        let message = format!("must have at most {ID_BYTES_MAX} characters and {ID_SEGMENTS_MAX} segments");
        return node.error(&message);
    }
    // Most ids are canonical, which is found out faster than with the regular expression.
    if let Some(id) = node.value().as_str().filter(|id| is_canonical(id)) {
        return Some(id.to_owned());
    }
    let id = node.text_like(&TextRule { min: 1, max: usize::MAX, pattern: Some(&PATH_ID) });
    // Marathon's message does not say which character it is about, and old releases accepted some more.
    if id.is_none()
        && let Some(text) = node.value().as_str().filter(|text| text.len() <= ID_BYTES_MAX)
    {
        let valid = text.to_lowercase().replace(['_', ' '], "-");
        if valid != text && PATH_ID.is_match(&valid) {
            return node.error(&format!("only a-z, 0-9, - and . may be in names: write `{valid}`"));
        }
    }
    id
}

/// Parses a command or a path to a custom executor.
pub(crate) fn executor(node: JsonNode<'_>) -> Option<String> {
    node.text_like(&TextRule { min: 0, max: usize::MAX, pattern: Some(&EXECUTOR) })
}

/// Parses the name of a port.
pub(super) fn port_name(node: JsonNode<'_>) -> Option<String> {
    node.text_like(&TextRule { min: 0, max: usize::MAX, pattern: Some(&PORT_NAME) })
}

/// Parses the name of a container, an endpoint or a volume of a pod: a label in DNS.
pub(super) fn part_name(node: JsonNode<'_>) -> Option<String> {
    node.text_like(&TextRule { min: 1, max: 63, pattern: Some(&PORT_NAME) })
}

/// Parses the name of a container network. That of the deprecated `ipAddress` may be any text.
pub(super) fn network_name(node: JsonNode<'_>) -> Option<String> {
    let max = NETWORK_NAME_CHARS_MAX;
    node.text_like(&TextRule { min: 1, max, pattern: Some(&NETWORK_NAME) })
}

/// Parses the name of the port that a readiness check uses.
pub(super) fn ready_port_name(node: JsonNode<'_>) -> Option<String> {
    node.text_like(&TextRule { min: 1, max: usize::MAX, pattern: Some(&READY_PORT_NAME) })
}

/// Parses a port number, 0 included.
pub(crate) fn port(node: JsonNode<'_>) -> Option<u16> {
    node.int(0, 65_535).and_then(|port| u16::try_from(port).ok())
}

/// Parses a count or a number of seconds.
pub(crate) fn count(node: JsonNode<'_>) -> Option<u32> {
    node.int(0, u32::MAX)
}

/// Parses an amount of a resource.
pub(crate) fn amount(node: JsonNode<'_>) -> Option<f64> {
    node.number(0.0, f64::MAX)
}

/// Parses a fraction between 0 and 1.
pub(super) fn fraction(node: JsonNode<'_>) -> Option<f64> {
    node.number(0.0, 1.0)
}

/// Parses labels: an object with text values.
pub(crate) fn labels(node: JsonNode<'_>) -> Option<BTreeMap<String, String>> {
    node.map(JsonNode::text)
}

/// Parses a list of texts.
pub(crate) fn texts(node: JsonNode<'_>) -> Option<Vec<String>> {
    node.list(JsonNode::text)
}
