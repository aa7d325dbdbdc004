//! Prints a project as `docker compose config` does.

use std::cmp::Ordering;
use std::fmt::Write;

use serde_json::{Map, Value};

use super::schema::{KeyShape, PORT, PROJECT, SOFT_AND_HARD};
use super::tree::{ComposeItem, ItemContent, Position};
use super::yaml::plain_scalar;

/// Compose's two formats differ in content too: JSON has no `x-` keys below the top and no section `models`, and YAML no
/// empty placeholders.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Notation {
    Json,
    Yaml,
}

pub(super) fn project(project: &ComposeItem, format: Notation) -> Value {
    let mut printed = value(project, &PROJECT, format);
    if let (Value::Object(sections), Notation::Json) = (&mut printed, format) {
        sections.remove("models");
        sections.extend(extensions(project, format));
        sections.sort_keys();
    }
    printed
}

/// The `x-` keys of a map.
pub(super) fn extensions(item: &ComposeItem, format: Notation) -> Map<String, Value> {
    let entries = item.entries().iter().filter(|(key, _)| key.starts_with("x-"));
    entries.map(|(key, item)| (key.clone(), value(item, &KeyShape::Anything, format))).collect()
}

fn value(item: &ComposeItem, shape: &KeyShape, format: Notation) -> Value {
    match (&item.content, *shape.bare()) {
        (ItemContent::Null, KeyShape::Scalar) if matches!(shape, KeyShape::Scalar) => "".into(),
        (ItemContent::Null, _) => Value::Null,
        (ItemContent::Flag(flag), _) => (*flag).into(),
        (ItemContent::Integer(0), KeyShape::Ulimit) => Value::Object(Map::new()),
        (ItemContent::Integer(number), _) => {
            serde_json::Number::from_i128(*number).map_or(Value::Null, Value::Number)
        }
        (ItemContent::Float(number), _) if number.fract() == 0.0 && number.abs() < 1e15 => {
            (*number as i64).into()
        }
        (ItemContent::Float(number), _) => (*number).into(),
        (ItemContent::Text(text) | ItemContent::Time(text), _) => text.as_str().into(),
        (ItemContent::List(items), shape) => {
            let entry = match shape {
                KeyShape::List(entry, _) | KeyShape::Sequence(entry) => entry,
                KeyShape::Ports => &PORT,
                _ => &KeyShape::Anything,
            };
            items.iter().map(|item| value(item, entry, format)).collect()
        }
        (ItemContent::Map(_), KeyShape::Ulimit) => value(item, &SOFT_AND_HARD, format),
        (ItemContent::Map(entries), KeyShape::Object(keys)) => {
            let field = |(key, shape): &(&str, KeyShape)| {
                Some(((*key).to_owned(), field(entries.get(*key), shape, format)?))
            };
            let mut fields: Map<_, _> = keys.iter().filter_map(field).collect();
            if format == Notation::Yaml {
                fields.extend(extensions(item, format));
            }
            fields.into()
        }
        (ItemContent::Map(entries), _) => {
            let mut entries: Vec<_> = entries.iter().collect();
            if format == Notation::Yaml {
                entries.sort_by(|(one, _), (other, _)| natural_order(one, other));
            }
            let entry = |(key, item): (&String, _)| {
                (key.clone(), value(item, shape.of_key(key).unwrap_or(&KeyShape::Anything), format))
            };
            Value::Object(entries.into_iter().map(entry).collect())
        }
    }
}

/// Returns `None` for a key that is left out, as most are when they are zero, false or empty.
fn field(item: Option<&ComposeItem>, shape: &KeyShape, format: Notation) -> Option<Value> {
    let is_json = format == Notation::Json;
    let is_kept = shape.layers().any(|layer| matches!(layer, KeyShape::Kept(_)));
    let is_always = matches!(shape, KeyShape::Always(_));
    let Some(item) = item.filter(|item| !item.is_null()) else {
        return match shape.bare() {
            KeyShape::Command if is_kept && is_json => Some(Value::Null),
            _ => (is_always && is_json).then(|| value(&Position::default().map([]), shape, format)),
        };
    };
    let printed = value(item, shape, format);
    let is_empty = match (&printed, shape.bare()) {
        (Value::String(text), KeyShape::Bytes) => text == "0",
        (Value::String(text), KeyShape::Duration) => text == "0s",
        (Value::String(text), _) => text.is_empty(),
        (Value::Bool(flag), _) => !flag,
        (Value::Number(number), _) => number.as_i64() == Some(0),
        (Value::Array(items), _) => items.is_empty(),
        (Value::Object(entries), KeyShape::Object(_)) => entries.is_empty() && is_always && !is_json,
        (Value::Object(entries), _) => entries.is_empty() && !is_always,
        (Value::Null, _) => true,
    };
    (is_kept || !is_empty).then_some(printed)
}

/// The order of keys in Compose's YAML: punctuation, then numbers by their value, then letters.
fn natural_order(one: &str, other: &str) -> Ordering {
    fn parts(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
        let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() && next.is_ascii_digit());
        runs.map(|run| {
            (u8::from(run[0].is_ascii_digit()) + 2 * u8::from(run[0].is_ascii_alphabetic()), run.len(), run)
        })
    }
    parts(one).cmp(parts(other))
}

/// Go writes the characters that mean something in HTML as escapes.
pub(super) fn json(config: &Value) -> String {
    let mut text = format!("{config:#}\n").replace('$', "$$");
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
    }
    text
}

pub(super) fn yaml(config: &Value) -> String {
    let mut text = String::new();
    write_yaml(&mut text, config, 0);
    text.replace('$', "$$")
}

/// Writes a value and its line break. The indentation of its first line is already written.
fn write_yaml(text: &mut String, value: &Value, indentation: usize) {
    let indent = |text: &mut String, columns| text.extend(std::iter::repeat_n(' ', columns));
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            for (index, (key, value)) in entries.iter().enumerate() {
                indent(text, if index == 0 { 0 } else { indentation });
                text.push_str(&inline_string(key));
                let has_lines = value.as_object().is_some_and(|entries| !entries.is_empty())
                    || value.as_array().is_some_and(|items| !items.is_empty());
                text.push_str(if has_lines { ":\n" } else { ": " });
                indent(text, if has_lines { indentation + 2 } else { 0 });
                write_yaml(text, value, indentation + 2);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                indent(text, if index == 0 { 0 } else { indentation });
                text.push_str("- ");
                write_yaml(text, item, indentation + 2);
            }
        }
        Value::String(string) if is_block(string) => {
            let start = if string.starts_with([' ', '\n']) { "2" } else { "" };
            let end = match string.strip_suffix('\n') {
                None => "-",
                Some(rest) if rest.ends_with('\n') => "+",
                Some(_) => "",
            };
            let _ = writeln!(text, "|{start}{end}");
            for line in string.lines() {
                indent(text, if line.is_empty() { 0 } else { indentation });
                let _ = writeln!(text, "{line}");
            }
        }
        Value::String(string) => drop(writeln!(text, "{}", inline_string(string))),
        other => drop(writeln!(text, "{other}")),
    }
}

fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn is_block(text: &str) -> bool {
    let is_printable = text.chars().all(|c| c == '\n' || c == '\t' || !needs_escape(c));
    let has_trailing_space = text.contains(" \n") || text.ends_with(' ');
    let begins_with_text = !text.trim().is_empty() && !text.trim_start_matches('\n').starts_with('\t');
    text.contains('\n') && is_printable && !has_trailing_space && begins_with_text
}

fn inline_string(text: &str) -> String {
    if text.contains(needs_escape) || text == "<<" || !matches!(plain_scalar(text), ItemContent::Text(_)) {
        let escape =
            |c: char| if needs_escape(c) { format!("\\u{:04X}", u32::from(c)) } else { c.to_string() };
        return Value::from(text).to_string().chars().map(escape).collect();
    }
    // YAML 1.1 reads these as booleans, and `22:22` as a number.
    let old_flags =
        ["y", "Y", "yes", "Yes", "YES", "on", "On", "ON", "n", "N", "no", "No", "NO", "off", "Off", "OFF"];
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_sexagesimal = text.split_once(':').is_some_and(|(first, rest)| {
        is_number(first)
            && rest
                .split(':')
                .all(|part| is_number(part) && (part.len() == 1 || (part.len() == 2 && part < "60")))
    });
    let has_indicator = text.starts_with(|c| " #,[]{}&*!|>'\"%@`".contains(c))
        || ["- ", "? ", "---", "..."].iter().any(|start| text.starts_with(start))
        || ["-", "?"].contains(&text)
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #");
    if has_indicator || is_sexagesimal || old_flags.contains(&text) {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        text.to_owned()
    }
}
