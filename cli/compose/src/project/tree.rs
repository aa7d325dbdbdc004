//! The values of Compose files, each with the place that it came from.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::Arc;

use crate::error::{ComposeError, ComposeResult};
use crate::limits::VALUE_BYTES;

/// Where a value was written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub file: Arc<str>,
    /// For the value of a key, the line of the key.
    pub line: usize,
    /// Such as `services.web.ports[0]`.
    pub key: Arc<str>,
    /// The index of the variables and the directory that apply. Each included project has its own.
    pub scope: usize,
}

impl Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)?;
        if self.key.is_empty() { Ok(()) } else { write!(f, ": {}", self.key) }
    }
}

impl Position {
    pub fn error(&self, message: impl Display) -> ComposeError {
        ComposeError(format!("{self}: {message}"))
    }

    /// Creates a value that stands for something written here.
    pub fn item(&self, content: impl Into<ItemContent>) -> ComposeItem {
        ComposeItem { at: self.clone(), tag: MergeTag::Merge, content: content.into() }
    }

    pub fn map<'a>(&self, entries: impl IntoIterator<Item = (&'a str, ItemContent)>) -> ComposeItem {
        let entries = entries.into_iter().map(|(key, content)| (key.to_owned(), self.item(content)));
        self.item(ItemContent::Map(entries.collect()))
    }
}

/// What a value does to the same key of an earlier file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum MergeTag {
    #[default]
    Merge,
    Reset,
    Override,
}

pub(crate) type ItemMap = BTreeMap<String, ComposeItem>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum ItemContent {
    #[default]
    Null,
    Flag(bool),
    Integer(i128),
    Float(f64),
    /// An unquoted date, as `2001-01-31T00:00:00Z`.
    Time(String),
    Text(String),
    List(Vec<ComposeItem>),
    Map(ItemMap),
}

impl From<&str> for ItemContent {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for ItemContent {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<bool> for ItemContent {
    fn from(flag: bool) -> Self {
        Self::Flag(flag)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ComposeItem {
    pub at: Position,
    pub tag: MergeTag,
    pub content: ItemContent,
}

impl PartialEq for ComposeItem {
    fn eq(&self, other: &Self) -> bool {
        self.content == other.content
    }
}

static NO_ENTRIES: ItemMap = ItemMap::new();

impl ComposeItem {
    pub fn is_null(&self) -> bool {
        matches!(self.content, ItemContent::Null)
    }

    pub fn text(&self) -> Option<&str> {
        if let ItemContent::Text(text) = &self.content { Some(text) } else { None }
    }

    /// A string, number or boolean as Compose passes it on: `1.10` is `1.1`.
    pub(crate) fn spelled(&self) -> Option<String> {
        Some(match &self.content {
            ItemContent::Text(text) => text.clone(),
            ItemContent::Flag(flag) => flag.to_string(),
            ItemContent::Integer(number) => number.to_string(),
            ItemContent::Float(number) => super::units::go_float(*number),
            ItemContent::Time(time) => time.replace('T', " ").replace('Z', " +0000 UTC"),
            _ => return None,
        })
    }

    pub fn items(&self) -> &[Self] {
        if let ItemContent::List(items) = &self.content { items } else { &[] }
    }

    pub fn entries(&self) -> &ItemMap {
        if let ItemContent::Map(entries) = &self.content { entries } else { &NO_ENTRIES }
    }

    /// The entries of a map. Any other value becomes an empty map first.
    pub fn entries_mut(&mut self) -> &mut ItemMap {
        if !matches!(self.content, ItemContent::Map(_)) {
            self.content = ItemContent::Map(ItemMap::new());
        }
        let ItemContent::Map(entries) = &mut self.content else { unreachable!("it was made a map") };
        entries
    }

    /// The values of a list or a map.
    pub fn children(&self) -> impl Iterator<Item = &Self> {
        self.items().iter().chain(self.entries().values())
    }

    pub(crate) fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.content {
            ItemContent::List(items) => items.iter_mut().collect(),
            ItemContent::Map(entries) => entries.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// The value of a key, unless it is null.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entries().get(key).filter(|item| !item.is_null())
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let ItemContent::Map(entries) = &mut self.content else { return None };
        entries.get_mut(key).filter(|item| !item.is_null())
    }

    pub fn find(&self, keys: &[&str]) -> Option<&Self> {
        keys.iter().try_fold(self, |item, key| item.get(key))
    }

    /// The string under a key, or an empty one.
    pub fn text_of(&self, key: &str) -> &str {
        self.get(key).and_then(Self::text).unwrap_or_default()
    }

    pub(crate) fn flag_of(&self, key: &str) -> Option<bool> {
        if let ItemContent::Flag(flag) = self.get(key)?.content { Some(flag) } else { None }
    }

    pub(crate) fn items_of(&self, key: &str) -> &[Self] {
        self.get(key).map_or(&[], Self::items)
    }

    pub fn entries_of(&self, key: &str) -> &ItemMap {
        self.get(key).map_or(&NO_ENTRIES, Self::entries)
    }

    pub(crate) fn children_of(&mut self, key: &str) -> Vec<&mut Self> {
        self.get_mut(key).map(Self::children_mut).unwrap_or_default()
    }

    pub fn take(&mut self, key: &str) -> Option<Self> {
        let ItemContent::Map(entries) = &mut self.content else { return None };
        entries.remove(key).filter(|item| !item.is_null())
    }

    pub fn set(&mut self, key: &str, content: impl Into<ItemContent>) {
        let item = self.at.item(content);
        self.entries_mut().insert(key.to_owned(), item);
    }

    /// Returns the value of a key, which is set first if it is missing.
    pub(crate) fn or_set(&mut self, key: &str, content: impl Into<ItemContent>) -> &mut Self {
        let item = self.at.item(content);
        self.entries_mut().entry(key.to_owned()).or_insert(item)
    }

    /// What the value counts towards the limit of a project's size.
    pub fn bytes(&self) -> usize {
        let own = self.text().map_or(0, str::len) + self.entries().keys().map(String::len).sum::<usize>();
        VALUE_BYTES + own + self.children().map(Self::bytes).sum::<usize>()
    }

    pub fn depth(&self) -> usize {
        1 + self.children().map(Self::depth).max().unwrap_or(0)
    }

    /// Removes the keys that were reset and forgets the tags, once they have had their effect.
    pub fn settle(&mut self) {
        self.tag = MergeTag::Merge;
        if let ItemContent::Map(entries) = &mut self.content {
            entries.retain(|_, item| item.tag != MergeTag::Reset);
        }
        self.children_mut().into_iter().for_each(Self::settle);
    }

    /// The error for a value of the wrong kind.
    pub fn expected(&self, what: &str) -> ComposeError {
        let found = match &self.content {
            ItemContent::Null => "nothing",
            ItemContent::Flag(_) => "a boolean",
            ItemContent::Integer(_) | ItemContent::Float(_) => "a number",
            ItemContent::Time(_) => "a date",
            ItemContent::Text(_) => "a string",
            ItemContent::List(_) => "a list",
            ItemContent::Map(_) => "a map",
        };
        let advice = match &self.content {
            _ if what != "a string" || self.is_null() => "",
            ItemContent::List(_) => "",
            ItemContent::Map(_) => "; quote a value that contains \": \"",
            _ => "; put it in quotes",
        };
        self.at.error(format_args!("expected {what}, found {found}{advice}"))
    }
}

/// How many more bytes a project may expand to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeAllowance {
    limit: usize,
    used: usize,
}

impl SizeAllowance {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: 0 }
    }

    pub(crate) fn spend(&mut self, bytes: usize, at: &Position) -> ComposeResult {
        self.used = self.used.saturating_add(bytes);
        if self.used > self.limit {
            return Err(at.error(format_args!("the project expands to more than {} MiB", self.limit >> 20)));
        }
        Ok(())
    }
}
