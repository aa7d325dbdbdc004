//! Parses JSON value by value, and collects every error of its shape with its path, in the error codes of
//! play-json (marathon.md section 3). It knows nothing of the fields of apps, except where one belongs that is in the
//! wrong place.
//!
//! A parser returns `None` for a value that it cannot read, after it has recorded the error; so the caller
//! continues, and every bad field of a document is reported at once.
//!
//! Fields that no parser has asked for are unknown. They are no errors, and are recorded beside them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Map, Value};

use crate::app::{fields, pod};
use crate::validation::violation::{NUL_MESSAGE, Violation, Violations, has_nul};

/// Maximum number of errors that are collected: more are not useful, and a small document must not cause a
/// huge response.
const ERRORS_MAX: usize = 1000;
/// The message for a missing field contains the object that lacks it, but at most this many bytes of it.
const ECHO_BYTES_MAX: usize = 4096;

/// Most unknown fields that are recorded: each becomes a header of the response.
const UNKNOWN_FIELDS_MAX: usize = 16;
/// Longest name of an unknown field that is recorded, in characters.
const UNKNOWN_NAME_CHARS_MAX: usize = 64;
/// Longest path of an unknown field that is recorded, in characters. It contains keys that the user has chosen, such as
/// names of variables. A longer header would make the response unreadable for clients, and for the master that passes it on.
const UNKNOWN_PATH_CHARS_MAX: usize = 256;
/// Most fields of an object that are searched one after the other, which takes less time than to hash the name.
const SEARCHED_FIELDS_MAX: usize = 16;

/// What the fields of a document describe by default, for messages.
const APP: &str = "an app";
pub(super) const POD: &str = "a pod";

/// The errors found so far, and the unknown fields if they are asked for.
#[derive(Default)]
pub(super) struct JsonErrors {
    errors: RefCell<Vec<Violation>>,
    unknown: RefCell<Vec<Violation>>,
    /// Most unknown fields that are recorded.
    unknown_max: usize,
}

impl JsonErrors {
    /// Creates empty lists that record unknown fields as well.
    pub(super) fn with_unknown_fields() -> Self {
        Self { unknown_max: UNKNOWN_FIELDS_MAX, ..Self::default() }
    }

    /// Records an error, unless there are too many already.
    pub(super) fn push(&self, violation: Violation) {
        let mut list = self.errors.borrow_mut();
        if list.len() < ERRORS_MAX {
            list.push(violation);
        }
    }

    fn push_unknown(&self, field: Violation) {
        if !self.has_max_unknown() {
            self.unknown.borrow_mut().push(field);
        }
    }

    /// Whether further unknown fields are not recorded.
    fn has_max_unknown(&self) -> bool {
        self.unknown.borrow().len() >= self.unknown_max
    }

    /// Whether there are no errors.
    pub(super) fn is_empty(&self) -> bool {
        self.errors.borrow().is_empty()
    }

    /// Returns all errors, in the order of the document.
    pub(super) fn into_list(self) -> Vec<Violation> {
        self.errors.into_inner()
    }

    /// Returns what was parsed, unless there are errors.
    pub(super) fn into_result<T>(self, parsed: Option<T>) -> Result<T, Violations> {
        parsed.filter(|_| self.is_empty()).ok_or_else(|| Violations::malformed(self.into_list()))
    }

    /// Returns the errors, and then the unknown fields.
    pub(super) fn into_all(self) -> Vec<Violation> {
        [self.errors.into_inner(), self.unknown.into_inner()].concat()
    }

    /// Returns the unknown fields.
    pub(super) fn into_unknown(self) -> Vec<Violation> {
        self.unknown.into_inner()
    }
}

/// One value of the document and its place. Its path is only written when it is needed, since a document may have 80,000
/// values.
#[derive(Clone)]
pub(crate) struct JsonNode<'a> {
    /// Path of the object or list that contains the value.
    parent_path: Rc<str>,
    step: PathStep<'a>,
    value: &'a Value,
    errors: &'a JsonErrors,
    /// What the value and those inside it are parts of, for messages.
    subject: &'static str,
}

/// The last step of a path.
#[derive(Clone, Copy)]
enum PathStep<'a> {
    /// None: the path of the whole document.
    Root,
    /// To the field of an object.
    Field(&'a str),
    /// To the element of a list, counted from 0.
    Element(usize),
}

/// A JSON object of the document. When it is dropped, it records the fields that were not asked for.
pub(crate) struct JsonObject<'a> {
    node: JsonNode<'a>,
    /// Path of the object.
    path: Rc<str>,
    fields: &'a Map<String, Value>,
    /// The [`name_bit`] of each field: most fields that an app may have are not in its document, which is known without a search.
    name_bits: u64,
    /// The names that were asked for, while unknown fields are recorded.
    known: RefCell<Vec<&'static str>>,
    /// Further fields that may be there; `None` for any.
    ignored: Cell<Option<&'static [&'static str]>>,
    /// What the fields describe, for messages.
    subject: Cell<&'static str>,
}

/// The bounds of a text.
pub(super) struct TextRule {
    /// Fewest characters.
    pub(super) min: usize,
    /// Maximum number of characters.
    pub(super) max: usize,
    /// Pattern that the whole text must match.
    pub(super) pattern: Option<&'static LazyLock<Regex>>,
}

impl<'a> JsonNode<'a> {
    /// Returns the whole document.
    pub(super) fn root(value: &'a Value, errors: &'a JsonErrors) -> Self {
        Self { parent_path: "".into(), step: PathStep::Root, value, errors, subject: APP }
    }

    /// Says what this value and those inside it describe, if not an app.
    pub(super) fn describing(self, subject: &'static str) -> Self {
        Self { subject, ..self }
    }

    /// Returns the name of the field that has this value; empty for other values.
    pub(super) fn key(&self) -> &'a str {
        if let PathStep::Field(name) = self.step { name } else { "" }
    }

    /// Records this field as unknown, although a parser has asked for it.
    pub(crate) fn unknown(&self) {
        let path = self.path().to_string();
        self.errors.push_unknown(Violation::unknown_field(path, self.key(), self.subject, &[], None));
    }

    /// Returns empty lists for an attempt that may fail. They record the same as those of this value.
    pub(super) fn separate_errors(&self) -> JsonErrors {
        JsonErrors { unknown_max: self.errors.unknown_max, ..JsonErrors::default() }
    }

    /// Returns the same value with another list of errors: for a union, whose alternatives may fail.
    pub(super) fn with_errors<'b>(&self, faults: &'b JsonErrors) -> JsonNode<'b>
    where
        'a: 'b,
    {
        JsonNode { errors: faults, ..self.clone() }
    }

    /// Records an error that an attempt with a separate list has found.
    pub(super) fn push_error(&self, fault: Violation) {
        self.errors.push(fault);
    }

    /// Records the unknown fields that an attempt with a separate list has found.
    pub(super) fn push_unknown(&self, found: JsonErrors) {
        found.into_unknown().into_iter().for_each(|field| self.errors.push_unknown(field));
    }

    /// Returns the value itself.
    pub(super) fn value(&self) -> &'a Value {
        self.value
    }

    /// Records an error for this value; returns `None`, so that parsers can end with it.
    pub(super) fn error<T>(&self, code: &str) -> Option<T> {
        let path = self.path();
        self.errors.push(Violation::new(if path.is_empty() { "/" } else { &*path }, code));
        None
    }

    /// Returns the path of the value; empty for the whole document.
    fn path(&self) -> Rc<str> {
        let parent = &*self.parent_path;
        match self.step {
            PathStep::Root => self.parent_path.clone(),
            PathStep::Field(name) => [parent, "/", name].concat().into(),
            PathStep::Element(number) => format!("{parent}({number})").into(),
        }
    }

    /// Returns a value inside this one. All of them share `path`, which [`Self::path`] has returned.
    fn child(&self, path: &Rc<str>, step: PathStep<'a>, value: &'a Value) -> JsonNode<'a> {
        JsonNode { parent_path: path.clone(), step, value, errors: self.errors, subject: self.subject }
    }

    /// Parses an object.
    pub(super) fn object(self) -> Option<JsonObject<'a>> {
        match self.value {
            Value::Object(fields) => {
                let (known, ignored) = (RefCell::default(), Cell::new(Some(&[][..])));
                let (path, subject) = (self.path(), Cell::new(self.subject));
                let name_bits = fields.keys().fold(0, |bits, name| bits | name_bit(name));
                Some(JsonObject { node: self, path, fields, name_bits, known, ignored, subject })
            }
            _ => self.error("error.expected.jsobject"),
        }
    }

    /// Parses a list; elements with errors are left out.
    pub(crate) fn list<T>(self, read: impl Fn(JsonNode<'a>) -> Option<T>) -> Option<Vec<T>> {
        let Value::Array(items) = self.value else {
            return self.error("error.expected.jsarray");
        };
        let path = self.path();
        let nodes = items.iter().enumerate().map(|(n, item)| self.child(&path, PathStep::Element(n), item));
        Some(nodes.filter_map(read).collect())
    }

    /// Parses a list that represents a set: of equal elements the first is kept.
    pub(crate) fn set<T: Ord>(self, read: impl Fn(JsonNode<'a>) -> Option<T>) -> Option<Vec<T>> {
        self.list(read).map(distinct)
    }

    /// Parses an object with any keys. Each entry has to have a value: null is no way to remove one, since an update replaces
    /// the whole object (marathon.md section 0).
    pub(crate) fn map<T>(self, read: impl Fn(JsonNode<'a>) -> Option<T>) -> Option<BTreeMap<String, T>> {
        let Value::Object(fields) = self.value else {
            return self.error("error.expected.jsobject");
        };
        let path = self.path();
        let entries = fields.iter().filter_map(|(key, value)| {
            let node = self.child(&path, PathStep::Field(key), value);
            let value = if has_nul(key) { node.error(NUL_MESSAGE) } else { read(node) };
            Some((key.clone(), value?))
        });
        Some(entries.collect())
    }

    /// Parses any text without NUL.
    pub(crate) fn text(self) -> Option<String> {
        match self.value {
            Value::String(text) if has_nul(text) => self.error(NUL_MESSAGE),
            Value::String(text) => Some(text.clone()),
            _ => self.error("error.expected.jsstring"),
        }
    }

    /// Parses a text within bounds and without NUL; every violated bound is reported.
    pub(super) fn text_like(&self, rule: &TextRule) -> Option<String> {
        let Value::String(text) = self.value else {
            return self.error("error.expected.jsstring");
        };
        let length = text.chars().count();
        let mismatch = rule.pattern.is_some_and(|pattern| !pattern.is_match(text));
        let faults = [
            (length < rule.min, "error.minLength"),
            (length > rule.max, "error.maxLength"),
            (mismatch, "error.pattern"),
            (has_nul(text), NUL_MESSAGE),
        ];
        for (_, code) in faults.iter().filter(|(broken, _)| *broken) {
            self.error::<()>(code);
        }
        faults.iter().all(|(broken, _)| !broken).then(|| text.clone())
    }

    /// Parses `true` or `false`.
    pub(crate) fn flag(self) -> Option<bool> {
        match self.value {
            Value::Bool(flag) => Some(*flag),
            _ => self.error("error.expected.jsboolean"),
        }
    }

    /// Parses a decimal number between the bounds.
    pub(crate) fn number(self, min: f64, max: f64) -> Option<f64> {
        match self.value.as_f64().filter(|_| self.value.is_number()) {
            None => self.error("error.expected.jsnumber"),
            Some(number) if number < min => self.error("error.min"),
            Some(number) if number > max => self.error("error.max"),
            Some(number) => Some(number),
        }
    }

    /// Parses a whole number of 32 bits between the bounds. `3.000000` is accepted, because Python clients
    /// send it.
    pub(crate) fn int(self, min: u32, max: u32) -> Option<u32> {
        let number = self.whole(i64::from(i32::MIN), i64::from(i32::MAX), "error.expected.int")?;
        match number {
            _ if number < i64::from(min) => self.error("error.min"),
            _ if number > i64::from(max) => self.error("error.max"),
            _ => u32::try_from(number).ok(),
        }
    }

    /// Like [`Self::int`], for a field that Marathon lacks: the error names the bounds.
    pub(super) fn int_within(self, min: u32, max: u32) -> Option<u32> {
        match self.value.as_f64() {
            Some(number) if number < f64::from(min) || number > f64::from(max) => {
                self.error(&format!("must be from {min} to {max}"))
            }
            _ => self.int(min, max),
        }
    }

    /// Parses a priority, which may be negative.
    pub(crate) fn priority(self) -> Option<i32> {
        let max = i64::from(crate::limits::PRIORITY_MAX);
        match self.whole(i64::MIN, i64::MAX, "error.expected.int")? {
            number if !(-max..=max).contains(&number) => self.error(&format!("must be from -{max} to {max}")),
            number => i32::try_from(number).ok(),
        }
    }

    /// Parses a whole number of 64 bits that is not negative.
    pub(crate) fn long(self) -> Option<u64> {
        let number = self.whole(i64::MIN, i64::MAX, "error.expected.long")?;
        u64::try_from(number).ok().or_else(|| self.error("error.min"))
    }

    fn whole(&self, min: i64, max: i64, code: &str) -> Option<i64> {
        let Value::Number(number) = self.value else {
            return self.error("error.expected.jsnumber");
        };
        let rounded = || number.as_f64().filter(|value| value.fract() == 0.0 && value.abs() < 9e15);
        let whole = number.as_i64().or_else(|| rounded().map(|value| value as i64));
        whole.filter(|value| (min..=max).contains(value)).or_else(|| self.error(code))
    }

    /// Parses one of a list of names, in any case (marathon.md section 0).
    pub(crate) fn choice<T: Copy>(self, names: &[(&str, T)]) -> Option<T> {
        let text = self.value.as_str();
        let found = text.and_then(|text| names.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)));
        found.map(|(_, value)| *value).or_else(|| self.error("error.unknown.enum.literal"))
    }
}

impl<'a> JsonObject<'a> {
    /// Returns the field, unless it is absent or null, which means the same (marathon.md section 0).
    pub(super) fn get(&self, name: &'static str) -> Option<JsonNode<'a>> {
        if !self.node.errors.has_max_unknown() {
            self.known.borrow_mut().push(name);
        }
        let value = self.find(name).filter(|value| !value.is_null())?;
        Some(self.node.child(&self.path, PathStep::Field(name), value))
    }

    fn find(&self, name: &str) -> Option<&'a Value> {
        if self.name_bits & name_bit(name) == 0 {
            return None;
        }
        if self.fields.len() > SEARCHED_FIELDS_MAX {
            return self.fields.get(name);
        }
        self.fields.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Parses the field if it exists.
    pub(crate) fn optional<T>(
        &self,
        name: &'static str,
        read: impl FnOnce(JsonNode<'a>) -> Option<T>,
    ) -> Option<T> {
        self.get(name).and_then(read)
    }

    /// Parses the field; its absence is an error.
    pub(super) fn required<T>(
        &self,
        name: &'static str,
        read: impl FnOnce(JsonNode<'a>) -> Option<T>,
    ) -> Option<T> {
        match self.get(name) {
            Some(node) => read(node),
            None => {
                let whole = self.node.value.to_string();
                let end = whole.floor_char_boundary(ECHO_BYTES_MAX);
                self.field_error(name, &format!("'{name}' is undefined on object: {}", &whole[..end]))
            }
        }
    }

    /// Records an error for a field that may be absent.
    pub(super) fn field_error<T>(&self, name: &'static str, text: &str) -> Option<T> {
        self.node.child(&self.path, PathStep::Field(name), self.node.value).error(text)
    }
}

impl JsonObject<'_> {
    /// Accepts fields that have no effect.
    pub(super) fn ignore(&self, names: &'static [&'static str]) {
        self.ignored.set(Some(names));
    }

    /// Says what the fields describe, if not an app.
    pub(super) fn describes(&self, subject: &'static str) {
        self.subject.set(subject);
    }

    /// Makes each field an error that is not described under the path `parent`, if its name `is_risky`.
    pub(super) fn reject_others(&self, parent: &str, subject: &'static str, is_risky: fn(&str) -> bool) {
        self.describes(subject);
        let described = fields::FIELDS.iter().filter_map(|field| field.0.strip_prefix(parent));
        let known: Vec<&str> = described.filter_map(|rest| rest.split(['.', '[']).next()).collect();
        for name in self
            .fields
            .keys()
            .filter(|name| !known.contains(&name.as_str()) && is_risky(name))
            .take(UNKNOWN_FIELDS_MAX)
        {
            let short = first_chars(name, UNKNOWN_NAME_CHARS_MAX);
            let path = format!("{}/{short}", self.path);
            self.ignore_others();
            self.node.errors.push(Violation::unknown_field(path, &short, subject, &known, None));
        }
    }

    /// Accepts fields of any name.
    pub(super) fn ignore_others(&self) {
        self.ignored.set(None);
    }
}

impl Drop for JsonObject<'_> {
    fn drop(&mut self) {
        let Some(ignored) = self.ignored.get() else { return };
        // Comparing names takes long in a document with very many objects.
        if self.node.errors.has_max_unknown() {
            return;
        }
        let known = self.known.take();
        let is_known = |name: &str| known.iter().chain(ignored).any(|known| *known == name);
        let given = self.fields.iter().filter(|(_, value)| !value.is_null()).map(|(name, _)| name);
        for name in given.filter(|name| !is_known(name)).take(UNKNOWN_FIELDS_MAX) {
            let short = first_chars(name, UNKNOWN_NAME_CHARS_MAX);
            let path = first_chars(&format!("{}/{short}", self.path), UNKNOWN_PATH_CHARS_MAX);
            let (subject, is_element) = (self.subject.get(), matches!(self.node.step, PathStep::Element(_)));
            // In a list the name of a field of the app itself is meant otherwise, as `cmd` of a health check is.
            let place = match subject {
                APP => fields::place_of(&short),
                POD => pod::fields::place_of(&short),
                _ => None,
            };
            let place = place.filter(|place| !is_element || place.contains('.'));
            let field = Violation::unknown_field(path, &short, subject, &known, place);
            self.node.errors.push_unknown(field);
        }
    }
}

/// Returns one of 64 bits for the name of a field. Few names in a document have the same one.
fn name_bit(name: &str) -> u64 {
    let number = |byte: Option<&u8>| byte.copied().map_or(0, usize::from);
    let bytes = name.as_bytes();
    1 << ((bytes.len() + number(bytes.first()) + number(bytes.last())) % 64)
}

fn first_chars(text: &str, count: usize) -> String {
    text.chars().take(count).collect()
}

/// Drops elements that equal an earlier one, in less than quadratic time.
pub(in crate::app) fn distinct<T: Ord>(list: Vec<T>) -> Vec<T> {
    if list.len() < 2 {
        return list;
    }
    let mut seen = BTreeSet::new();
    let first: Vec<bool> = list.iter().map(|item| seen.insert(item)).collect();
    let pairs = list.into_iter().zip(first);
    pairs.filter_map(|(item, first)| first.then_some(item)).collect()
}
