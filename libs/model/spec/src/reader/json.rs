//! Parses JSON, also with comments, trailing commas, single quotes and bare keys.

use std::borrow::Cow;
use std::sync::LazyLock;

use jsonc_parser::ast;
use jsonc_parser::common::Ranged;
use jsonc_parser::errors::ParseError;
use jsonc_parser::{CollectOptions, ParseOptions, parse_to_ast};
use regex::{Captures, Regex};
use serde_json::{Number, Value};

use super::SourceError;
use super::tree::{Scalar, SourceEntry, SourceNode, SourceValue, check_depth};

/// Strings and comments, which [`respelled`] skips, and the tokens that it replaces.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?s)"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|/\*.*?\*/|(?://|#)[^\n]*|True|TRUE|False|FALSE"#;
    Regex::new(pattern).expect("a constant")
});
static KEY: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#""([^"\n]*)"\s*:"#).expect("a constant"));

pub(super) fn parse(text: &str) -> Result<SourceNode, SourceError> {
    parse_as_written(text).or_else(|_| parse_as_written(&respelled(text)))
}

/// Rewrites `#` comments and `True` or `FALSE`, which the parser does not know. All lines keep their numbers.
fn respelled(text: &str) -> Cow<'_, str> {
    TOKEN.replace_all(text, |found: &Captures<'_>| match found[0].as_bytes()[0] {
        b'#' => String::new(),
        b'T' | b'F' => found[0].to_ascii_lowercase(),
        _ => found[0].to_owned(),
    })
}

fn parse_as_written(text: &str) -> Result<SourceNode, SourceError> {
    let options = ParseOptions {
        // `["a" "b"]` may as well be a misplaced quote, and `"C:\x"` a missing backslash.
        allow_missing_commas: false,
        allow_extended_string_escapes: false,
        allow_hexadecimal_numbers: false,
        allow_non_finite_numbers: false,
        ..ParseOptions::default()
    };
    let mut converter = JsonConverter { text, offset: 0, line: 1 };
    match parse_to_ast(text, &CollectOptions::default(), &options).map(|parsed| parsed.value) {
        Ok(Some(value)) => converter.node(value, 0),
        Ok(None) => SourceNode::new(1, SourceValue::Scalar(Scalar::Literal(Value::Null))),
        Err(error) => Err(converter.error(error.range().start, &reason(text, &error))),
    }
}

fn reason(text: &str, error: &ParseError) -> String {
    let reason = format!("{} in column {}", error.kind().to_string().to_lowercase(), error.column_display());
    match text.get(error.range().start..).is_some_and(|rest| rest.starts_with(['“', '”', '„', '‘', '’']))
    {
        true => format!("{reason}; replace the typographic quotes with \""),
        false => reason,
    }
}

/// Converts values in the order of the text, and counts its lines on the way.
struct JsonConverter<'t> {
    text: &'t str,
    offset: usize,
    line: usize,
}

impl JsonConverter<'_> {
    fn line_at(&mut self, offset: usize) -> usize {
        let passed = self.text.as_bytes().get(self.offset..offset).unwrap_or_default();
        self.line += passed.iter().filter(|byte| **byte == b'\n').count();
        self.offset = offset;
        self.line
    }

    fn error(&mut self, offset: usize, reason: &str) -> SourceError {
        let before = self.text.get(..offset).unwrap_or_default();
        let key = KEY.captures_iter(before).last().and_then(|found| found.get(1));
        SourceError::syntax(self.line_at(offset), "JSON", reason, key.map(|key| key.as_str()))
    }

    fn node(&mut self, value: ast::Value<'_>, depth: usize) -> Result<SourceNode, SourceError> {
        let range = value.range();
        let line = self.line_at(range.start);
        check_depth(line, depth)?;
        let literal = |value: Value| SourceValue::Scalar(Scalar::Literal(value));
        let value = match value {
            ast::Value::StringLit(_) if self.text[range.start..range.end].contains('\n') => {
                let reason = "a string has a line break: close its quotes, or write \\n";
                return Err(self.error(range.start, reason));
            }
            ast::Value::StringLit(string) => SourceValue::Scalar(Scalar::Quoted(string.value.into_owned())),
            ast::Value::NumberLit(number) => {
                // `.5` and `+1` are no numbers for serde.
                let lenient = || Number::from_f64(number.value.parse().ok()?);
                let number = number.value.parse::<Number>().ok().or_else(lenient);
                literal(number.ok_or_else(|| self.error(range.start, "the number is out of range"))?.into())
            }
            ast::Value::BooleanLit(flag) => literal(flag.value.into()),
            ast::Value::NullKeyword(_) => literal(Value::Null),
            ast::Value::Array(array) => {
                let elements = array.elements.into_iter().map(|element| self.node(element, depth + 1));
                SourceValue::List(elements.collect::<Result<_, _>>()?)
            }
            ast::Value::Object(object) => {
                let entries = object.properties.into_iter().map(|property| {
                    let (line, key) = (self.line_at(property.range.start), property.name.into_string());
                    self.node(property.value, depth + 1).map(|node| SourceEntry { key, line, node })
                });
                SourceValue::Map(entries.collect::<Result<_, _>>()?)
            }
        };
        SourceNode::new(line, value)
    }
}
