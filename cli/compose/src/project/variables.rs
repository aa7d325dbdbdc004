//! Interpolation of `$NAME` and `${NAME:-default}`, and the env files that define variables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::tree::{Position, SizeAllowance};
use crate::error::{ComposeResult, excerpt};
use crate::limits::{NESTING_MAX, VALUE_BYTES};

pub(crate) type VariableMap = BTreeMap<String, String>;

/// A place where a variable was taken as empty, because it is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsetVariable {
    /// Its name.
    pub name: String,
    /// The setting that uses it, such as `services.web.command`, or the variable of an env file that does.
    pub key: String,
    /// The name before the `=`, if the setting has the form `NAME=VALUE`.
    pub assigned: Option<String>,
}

/// What reading a project accumulates.
pub(super) struct ReadingTally {
    pub allowance: SizeAllowance,
    pub warnings: Vec<String>,
    /// Each use of a variable that has no value and no default.
    pub unset: Vec<UnsetVariable>,
    /// The variables that have a default which is not empty.
    pub with_default: BTreeSet<String>,
    /// The env files that are not required, each with whether it exists.
    pub optional_files: BTreeMap<String, bool>,
    /// The names in `unset`, which are reported once.
    reported: BTreeSet<String>,
    /// The sources of bind mounts that were written as relative paths.
    pub relative_sources: BTreeSet<PathBuf>,
}

impl ReadingTally {
    pub fn new(bytes_max: usize) -> Self {
        let allowance = SizeAllowance::new(bytes_max);
        Self {
            allowance,
            warnings: Vec::new(),
            unset: Vec::new(),
            with_default: BTreeSet::new(),
            optional_files: BTreeMap::new(),
            reported: BTreeSet::new(),
            relative_sources: BTreeSet::new(),
        }
    }

    pub fn warn(&mut self, at: &Position, message: impl std::fmt::Display) {
        self.warnings.push(format!("{at}: {message}"));
    }

    /// Replaces the variables in `text`. The first of the `sources` that has a variable decides.
    pub(crate) fn interpolate(
        &mut self,
        text: &str,
        sources: &[&VariableMap],
        at: &Position,
    ) -> ComposeResult<String> {
        self.expand(text, sources, at, 0)
    }

    fn expand(
        &mut self,
        text: &str,
        sources: &[&VariableMap],
        at: &Position,
        depth: usize,
    ) -> ComposeResult<String> {
        if depth > NESTING_MAX {
            return Err(at.error(format_args!("variables are nested more than {NESTING_MAX} deep")));
        }
        let (mut result, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            result.push_str(before);
            let (name, operation);
            if let Some(braced) = after.strip_prefix('{') {
                let Some(parts) = split_braced(braced) else {
                    let forms = "write ${NAME}, ${NAME:-default} or ${NAME:?error}, or $$ for a dollar sign";
                    // In an env file or under `environment`, this may be a part of a password.
                    let is_variable = !at.key.contains('.') || at.key.contains(".environment");
                    let found = excerpt(if is_variable { "${..." } else { &rest[before.len()..] });
                    return Err(at.error(format_args!("{found:?} cannot be interpolated: {forms}")));
                };
                (name, operation, rest) = parts;
            } else {
                ((name, rest), operation) = (split_name(after), "");
                if name.is_empty() {
                    result.push('$');
                    rest = after.strip_prefix('$').unwrap_or(after);
                    continue;
                }
            }
            let value = sources.iter().find_map(|source| source.get(name));
            let counted = value.filter(|value| !(operation.starts_with(':') && value.is_empty()));
            let operation = operation.strip_prefix(':').unwrap_or(operation);
            let (operator, argument) = operation.split_at(operation.len().min(1));
            if operator == "-" && !argument.is_empty() {
                self.with_default.insert(name.to_owned());
            }
            match (operator, counted) {
                ("-", None) | ("+", Some(_)) => result += &self.expand(argument, sources, at, depth + 1)?,
                ("+", None) => {}
                ("?", None) => {
                    let reason = self.expand(argument, sources, at, depth + 1)?;
                    let colon = if reason.is_empty() { "" } else { ": " };
                    return Err(at.error(format_args!("the variable {name} needs a value{colon}{reason}")));
                }
                (_, Some(value)) => {
                    self.allowance.spend(value.len(), at)?;
                    result.push_str(value);
                }
                (_, None) => {
                    let key = at.key.to_string();
                    self.allowance.spend(name.len() + key.len(), at)?;
                    let assigned = text.split_once('=').map(|(assigned, _)| excerpt(assigned).to_string());
                    self.unset.push(UnsetVariable { name: name.to_owned(), key, assigned });
                    if self.reported.insert(name.to_owned()) {
                        self.warn(at, format_args!("the variable {name} is not set, so it is empty"));
                    }
                }
            }
        }
        Ok(result + rest)
    }

    /// Adds the variables of an env file to `defined`. In values, those of `outer` take precedence over the file's own.
    pub(crate) fn read_env_file(
        &mut self,
        text: &str,
        file: &Position,
        is_raw: bool,
        outer: &[&VariableMap],
        defined: &mut VariableMap,
    ) -> ComposeResult {
        self.read_lines(text, file, if is_raw { EnvSyntax::Raw } else { EnvSyntax::Usual }, outer, defined)
    }

    /// Reads an env file that is to be stored. Its own variables win over the `stored` ones, which they are to replace.
    pub(crate) fn read_import(
        &mut self,
        text: &str,
        file: &Position,
        stored: &VariableMap,
        defined: &mut VariableMap,
    ) -> ComposeResult {
        self.read_lines(text, file, EnvSyntax::Import, &[stored], defined)
    }

    fn read_lines(
        &mut self,
        text: &str,
        file: &Position,
        syntax: EnvSyntax,
        outer: &[&VariableMap],
        defined: &mut VariableMap,
    ) -> ComposeResult {
        let is_raw = syntax == EnvSyntax::Raw;
        let (mut at, mut rest, mut counted) = (Position { line: 1, ..file.clone() }, text, 0);
        loop {
            rest = rest.trim_start();
            let offset = text.len() - rest.len();
            at.line += text[counted..offset].matches('\n').count();
            counted = offset;
            if rest.is_empty() {
                return Ok(());
            }
            let (line, next_lines) = rest.split_once('\n').unwrap_or((rest, ""));
            if line.starts_with('#') {
                rest = next_lines;
                continue;
            }
            let (separator, name) = match listed_key(line) {
                Some(key) if syntax == EnvSyntax::Import => (Some(key.len()), key),
                _ => {
                    let separator = line.find(|c| c == '=' || (c == ':' && !is_raw));
                    (separator, env_name(&line[..separator.unwrap_or(line.len())], is_raw, &at)?)
                }
            };
            let at = Position { key: excerpt(name).into(), ..at.clone() };
            let written = separator.map(|separator| &rest[separator + 1..]);
            rest = next_lines;
            let value = match written {
                None => outer.iter().find_map(|source| source.get(name)).cloned(),
                Some(written) if is_raw => written.split('\n').next().map(str::to_owned),
                Some(written) => {
                    let template;
                    (template, rest) = env_value(written)
                        .ok_or_else(|| at.error("the quote at the start of the value is not closed"))?;
                    let mut sources = outer.to_vec();
                    sources.insert(if syntax == EnvSyntax::Import { 0 } else { outer.len() }, defined);
                    Some(self.interpolate(&template, &sources, &at)?)
                }
            };
            if let Some(value) = value {
                self.allowance.spend(VALUE_BYTES + name.len() + value.len(), &at)?;
                defined.insert(name.to_owned(), value);
            }
        }
    }
}

/// How the lines of an env file are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EnvSyntax {
    Usual,
    /// Without quotes and references.
    Raw,
    /// Also as `compose env list --values` writes them.
    Import,
}

/// Returns the key of a line such as `db.env:USER="shop"`. Without the quote, that could be a variable with a colon for its `=`.
fn listed_key(line: &str) -> Option<&str> {
    let (key, value) = line.split_once('=')?;
    let (file, name) = key.rsplit_once(':')?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c));
    (is_name && !file.is_empty() && !file.contains([':', '"', '\'']) && value.starts_with('"')).then_some(key)
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Splits what follows `${` into the name, the operator with its argument, and the text after the closing brace.
fn split_braced(text: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = split_name(text);
    let has_operator = rest.strip_prefix(':').unwrap_or(rest).starts_with(['-', '+', '?']);
    if name.is_empty() || !(has_operator || rest.starts_with('}')) {
        return None;
    }
    // Braces pair up. If they cannot, the last one of the line closes.
    let (mut open, mut end) = (1, None);
    for (offset, byte) in rest.bytes().enumerate().take_while(|(_, byte)| *byte != b'\n') {
        match byte {
            b'{' => open += 1,
            b'}' => (open, end) = (open - 1, Some(offset)),
            _ => {}
        }
        if open == 0 {
            break;
        }
    }
    end.map(|end| (name, &rest[..end], &rest[end + 1..]))
}

fn env_name<'a>(written: &'a str, is_raw: bool, at: &Position) -> ComposeResult<&'a str> {
    let exported = written.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']) && !is_raw);
    let name = exported.unwrap_or(written).trim();
    let is_allowed = |c: char| c.is_alphanumeric() || "_.-[]".contains(c) || (is_raw && !c.is_whitespace());
    // The line is not quoted: it may be a part of a password.
    match name.chars().find(|c| !is_allowed(*c)) {
        Some(c) => Err(at.error(format_args!("expected NAME=value, but the name contains {c:?}"))),
        None if name.is_empty() => Err(at.error("expected NAME=value, but the name is missing")),
        None => Ok(name),
    }
}

/// Reads a value as a template, with `$$` for each dollar sign that stays, and returns the text after it.
fn env_value(text: &str) -> Option<(String, &str)> {
    let text = text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n');
    let Some(quote) = text.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
        return Some((line.split_once(" #").map_or(line, |(value, _)| value).trim_end().to_owned(), rest));
    };
    let (mut value, mut characters) = (String::new(), text[1..].chars());
    loop {
        match characters.next()? {
            c if c == quote => break,
            '\\' => match characters.next()? {
                c if c == quote => value.push(c),
                c if quote == '\'' => value.extend(['\\', c]),
                '$' => value.push_str("$$"),
                '0' if let Some(code) =
                    characters.as_str().get(..3).and_then(|d| u8::from_str_radix(d, 8).ok()) =>
                {
                    value.push(char::from(code));
                    characters.nth(2);
                }
                c => match "abfnrtv\\".find(c) {
                    Some(index) => value.push(char::from(b"\x07\x08\x0c\n\r\t\x0b\\"[index])),
                    None => value.extend(['\\', c]),
                },
            },
            c => value.push(c),
        }
    }
    Some((if quote == '\'' { value.replace('$', "$$") } else { value }, characters.as_str()))
}
