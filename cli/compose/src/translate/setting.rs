//! A key of a project, which remembers whether it was read and collects what is said about it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;

use serde_json::Value;

use crate::project::Project;

/// What was read of a project, and what was found.
pub(super) struct KeyReview<'a> {
    project: &'a Project,
    read: RefCell<BTreeSet<Vec<String>>>,
    warnings: RefCell<Vec<String>>,
    errors: RefCell<Vec<String>>,
}

impl<'a> KeyReview<'a> {
    pub fn new(project: &'a Project) -> Self {
        Self { project, read: RefCell::default(), warnings: RefCell::default(), errors: RefCell::default() }
    }

    pub fn root(&'a self, config: &'a Value) -> Setting<'a> {
        Setting { review: self, keys: Vec::new(), value: config }
    }

    /// Returns the warnings, or the errors if there are any.
    pub fn finish(&self) -> Result<Vec<String>, Vec<String>> {
        let errors = self.errors.take();
        if errors.is_empty() { Ok(self.warnings.take()) } else { Err(errors) }
    }
}

/// A key with its value, which is null if the key is missing. Taking a value marks the key as read.
#[derive(Clone)]
pub(super) struct Setting<'a> {
    review: &'a KeyReview<'a>,
    keys: Vec<String>,
    pub value: &'a Value,
}

impl<'a> Setting<'a> {
    fn child(&self, key: &str, value: &'a Value) -> Self {
        Self { review: self.review, keys: [&self.keys[..], &[key.to_owned()]].concat(), value }
    }

    pub fn get(&self, key: &str) -> Self {
        self.child(key, &self.value[key])
    }

    /// Returns a key further down, such as `deploy.mode`.
    pub fn at(&self, path: &str) -> Self {
        path.split('.').fold(self.clone(), |setting, key| setting.get(key))
    }

    pub fn entries(&self) -> Vec<(String, Self)> {
        let entries = self.value.as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.clone(), self.child(key, value))).collect()
    }

    /// Returns the elements of a list. A single value counts as a list of one.
    pub fn items(&self) -> Vec<Self> {
        match self.value {
            Value::Null => Vec::new(),
            Value::Array(list) => {
                list.iter().enumerate().map(|(n, value)| self.child(&n.to_string(), value)).collect()
            }
            _ => vec![self.clone()],
        }
    }

    /// Whether it says anything.
    pub fn is_set(&self) -> bool {
        match self.value {
            Value::Null => false,
            Value::Array(list) => !list.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        }
    }

    /// Marks it as read, with all that it contains.
    pub fn accept(&self) {
        self.review.read.borrow_mut().insert(self.keys.clone());
    }

    /// Returns a text, a number or a flag as text. A list or a map stays unread.
    pub fn text(&self) -> Option<String> {
        let text = match self.value {
            Value::String(text) => text.clone(),
            Value::Number(_) | Value::Bool(_) => self.value.to_string(),
            _ => return None,
        };
        self.accept();
        Some(text)
    }

    pub fn texts(&self) -> Vec<String> {
        self.items().iter().filter_map(Self::text).collect()
    }

    /// Returns the entries of a map as `name=value`, or the elements of a list that has them in that form.
    pub fn pairs(&self) -> Vec<String> {
        let pair = |(name, value): (String, Self)| Some(format!("{name}={}", value.text()?));
        if self.value.is_object() {
            self.entries().into_iter().filter_map(pair).collect()
        } else {
            self.texts()
        }
    }

    pub fn flag(&self) -> bool {
        self.text().is_some_and(|text| text == "true")
    }

    pub fn parsed<T: std::str::FromStr>(&self, expected: &str) -> Option<T> {
        let parsed = self.text()?.parse().ok();
        if parsed.is_none() {
            self.reject(format!("must be {expected}"));
        }
        parsed
    }

    pub fn count(&self) -> Option<u32> {
        self.parsed("a whole number from 0")
    }

    /// Returns a duration such as `1m30.5s` in whole seconds, rounded up.
    pub fn seconds(&self) -> Option<u32> {
        let seconds = seconds_of(&self.text()?);
        if seconds.is_none() {
            self.reject("must be a duration such as 1m30s");
        }
        seconds
    }

    pub fn warn(&self, message: impl Display) {
        self.say(&self.review.warnings, message);
    }

    pub fn reject(&self, message: impl Display) {
        self.say(&self.review.errors, message);
    }

    /// Warns that the key has no effect, if it is there.
    pub fn ignore(&self, reason: &str) {
        if self.is_set() {
            self.accept();
            self.warn(format!("is ignored: {reason}"));
        }
    }

    /// Rejects the key, if it is there.
    pub fn refuse(&self, reason: &str) {
        if self.is_set() {
            self.accept();
            self.reject(format!("is not supported: {reason}"));
        }
    }

    /// Rejects every key below this one that was not read, apart from the extensions of other programs.
    pub(crate) fn reject_unread(&self) {
        let read = |is_below: bool| {
            let read = self.review.read.borrow();
            let next = read.range(self.keys.clone()..).next();
            next.is_some_and(|keys| if is_below { keys.starts_with(&self.keys) } else { *keys == self.keys })
        };
        if !self.is_set() || read(false) || self.keys.last().is_some_and(|key| key.starts_with("x-")) {
            return;
        }
        let children = match self.value {
            Value::Array(_) => self.items(),
            _ => self.entries().into_iter().map(|(_, child)| child).collect(),
        };
        match read(true) || self.value.is_object() {
            true => children.iter().for_each(Self::reject_unread),
            false => self.reject("is not supported"),
        }
    }

    fn say(&self, list: &RefCell<Vec<String>>, message: impl Display) {
        let keys: Vec<&str> = self.keys.iter().map(String::as_str).collect();
        let place = (1..=keys.len()).rev().find_map(|depth| self.review.project.locate(&keys[..depth]));
        let place = place.map(|place| format!("{place}: ")).unwrap_or_default();
        let line = format!("{place}{} {message}", keys.join("."));
        if !list.borrow().contains(&line) {
            list.borrow_mut().push(line);
        }
    }
}

fn seconds_of(text: &str) -> Option<u32> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1e-9), ("us", 1e-6), ("µs", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];
    let (mut rest, mut sum) = (text, 0.0);
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let (unit, factor) = UNITS.iter().find(|(unit, _)| after.starts_with(unit))?;
        sum += number.parse::<f64>().ok()? * factor;
        rest = &after[unit.len()..];
    }
    Some(sum.ceil() as u32)
}
