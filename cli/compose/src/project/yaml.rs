//! Parses YAML as Compose's parser does: its numbers, merge keys, `!reset` and `!override`, and what it tolerates.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};

use super::tree::{ComposeItem, ItemContent, ItemMap, MergeTag, Position, SizeAllowance};
use crate::error::{ComposeError, ComposeResult, excerpt};
use crate::limits::{NESTING_MAX, TOLERATED_MISTAKES_MAX, VALUE_BYTES};

/// Parses the documents of a file, without the empty ones.
pub(super) fn parse(
    text: &str,
    file: &Position,
    allowance: &mut SizeAllowance,
    warnings: &mut Vec<String>,
) -> ComposeResult<Vec<ComposeItem>> {
    let mut text = text.to_owned();
    let mut first_error = None;
    for _ in 0..=TOLERATED_MISTAKES_MAX {
        let mut builder = DocumentBuilder {
            file,
            allowance: *allowance,
            warnings: Vec::new(),
            open: Vec::new(),
            anchors: BTreeMap::new(),
            documents: Vec::new(),
        };
        let Some(error) = builder.read(&text)? else {
            *allowance = builder.allowance;
            warnings.append(&mut builder.warnings);
            builder.documents.retain(|document| !document.is_null());
            return Ok(builder.documents);
        };
        // After an unclosed bracket or quote, the first error is the one closest to it.
        first_error.get_or_insert_with(|| builder.syntax_error(&error, &text));
        match repaired(&text, &error) {
            Some(next) => text = next,
            None => break,
        }
    }
    Err(first_error.unwrap_or_else(|| file.error("this is not YAML")))
}

/// Adds the white space that YAML demands and Compose does not: the indentation of lines within brackets or quotes, and
/// the space after a colon and before a comment. Values and line numbers stay the same.
fn repaired(text: &str, error: &ScanError) -> Option<String> {
    let start: usize =
        text.split_inclusive('\n').take(error.marker().line().checked_sub(1)?).map(str::len).sum();
    let mark = start + text[start..].char_indices().nth(error.marker().col())?.0;
    let (before, after) = text.split_at(mark);
    let indentation = " ".repeat(4 * NESTING_MAX);
    match error.info() {
        "invalid indentation"
        | "invalid indentation in flow construct"
        | "invalid indentation for anchor" => {
            Some(format!("{}{indentation}{}", &text[..start], &text[start..]))
        }
        "invalid indentation in quoted scalar" => {
            let (quoted, rest) = after.split_at(closing_quote(after)?);
            let indentation = " ".repeat(error.marker().col().min(indentation.len()) + 1);
            let quoted = quoted.replace('\n', &format!("\n{indentation}"));
            (quoted.len() < 4 * text.len()).then(|| format!("{before}{quoted}{rest}"))
        }
        info if info.starts_with("comments must be separated") => Some(format!("{before} {after}")),
        info if info.starts_with("':' must be followed by a valid YAML whitespace") => {
            Some(format!("{before} {after}"))
        }
        _ => None,
    }
    .filter(|next| next.len() <= 2 * crate::limits::FILE_BYTES_MAX)
}

/// The offset of the quote that ends the scalar with which `text` begins.
fn closing_quote(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().peekable();
    let (_, quote) = bytes.next()?;
    while let Some((offset, byte)) = bytes.next() {
        let is_doubled = byte == b'\'' && bytes.peek().is_some_and(|(_, next)| *next == b'\'');
        if (quote == b'"' && byte == b'\\') || (quote == b'\'' && is_doubled) {
            bytes.next();
        } else if byte == quote {
            return Some(offset);
        }
    }
    None
}

/// A list or a map whose end has not been read yet. The children of a map are keys and values in turn.
struct UnfinishedItem {
    item: ComposeItem,
    anchor: usize,
    is_map: bool,
    children: Vec<ComposeItem>,
}

struct DocumentBuilder<'a> {
    file: &'a Position,
    allowance: SizeAllowance,
    warnings: Vec<String>,
    open: Vec<UnfinishedItem>,
    anchors: BTreeMap<usize, ComposeItem>,
    documents: Vec<ComposeItem>,
}

impl DocumentBuilder<'_> {
    /// Returns the syntax error, if there is one.
    fn read(&mut self, text: &str) -> ComposeResult<Option<ScanError>> {
        for event in Parser::new_from_str(text) {
            match event {
                Ok((event, span)) => {
                    self.add(event, Position { line: span.start.line(), ..self.file.clone() })?
                }
                Err(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    /// Adds the keys of the open maps to a position.
    fn within(&self, at: &Position) -> Position {
        let maps = self.open.iter().filter(|open| open.is_map && open.children.len() % 2 == 1);
        let keys: Vec<_> = maps.filter_map(|open| open.children.last()?.text()).collect();
        Position { key: excerpt(&keys.join(".")).into(), ..at.clone() }
    }

    fn syntax_error(&self, error: &ScanError, text: &str) -> ComposeError {
        let line = error.marker().line();
        let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        let advice = if written.trim_start_matches(' ').starts_with('\t') {
            "; indent with spaces, not tabs"
        } else if text.lines().take(line).any(|line| line.contains(":\u{a0}") || line.starts_with('\u{a0}')) {
            "; the text has no-break spaces, as copied from a web page: replace them with spaces"
        } else if error.info().starts_with("mapping values are not allowed") {
            "; check the indentation, and quote a value that contains \": \""
        } else if error.info().starts_with("invalid indentation") {
            "; check that every bracket and quote is closed"
        } else {
            ""
        };
        let (reason, column) = (error.info(), error.marker().col() + 1);
        let at = self.within(&Position { line, ..self.file.clone() });
        at.error(format_args!("this is not YAML: {reason} in column {column}{advice}"))
    }

    fn add(&mut self, event: Event<'_>, at: Position) -> ComposeResult {
        let is_map = matches!(event, Event::MappingStart(..));
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                self.allowance.spend(VALUE_BYTES + text.len(), &at)?;
                let core = tag.as_deref().filter(|tag| tag.is_yaml_core_schema()).map(|tag| &*tag.suffix);
                let is_key = self.open.last().is_some_and(|open| open.is_map && open.children.len() % 2 == 0);
                let is_typed = core.map_or(style == ScalarStyle::Plain, |name| name != "str");
                let content = if is_typed && !is_key { plain_scalar(&text) } else { text.as_ref().into() };
                let tag = self.merge_tag(tag.as_deref(), &at);
                self.attach(ComposeItem { at, tag, content }, anchor)
            }
            Event::SequenceStart(anchor, tag) | Event::MappingStart(anchor, tag) => {
                self.allowance.spend(VALUE_BYTES, &at)?;
                self.check_depth(1, &at)?;
                let tag = self.merge_tag(tag.as_deref(), &at);
                let item = ComposeItem { at, tag, content: ItemContent::Null };
                self.open.push(UnfinishedItem { item, anchor, is_map, children: Vec::new() });
                Ok(())
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let Some(UnfinishedItem { mut item, anchor, is_map, mut children }) = self.open.pop() else {
                    return Ok(());
                };
                item.content = if is_map {
                    ItemContent::Map(self.entries(children)?)
                } else {
                    children.retain(|child| child.tag != MergeTag::Reset);
                    ItemContent::List(children)
                };
                self.attach(item, anchor)
            }
            Event::Alias(anchor) => {
                let Some(item) = self.anchors.get(&anchor) else {
                    return Err(self.within(&at).error("an alias refers to a value that contains it"));
                };
                self.check_depth(item.depth(), &at)?;
                self.allowance.spend(item.bytes(), &at)?;
                self.attach(item.clone(), 0)
            }
            _ => Ok(()),
        }
    }

    fn check_depth(&self, added: usize, at: &Position) -> ComposeResult {
        if self.open.len() + added > NESTING_MAX {
            return Err(self
                .within(at)
                .error(format_args!("values are nested more than {NESTING_MAX} deep")));
        }
        Ok(())
    }

    fn merge_tag(&mut self, tag: Option<&Tag>, at: &Position) -> MergeTag {
        let Some(tag) = tag.filter(|tag| !tag.is_yaml_core_schema()) else { return MergeTag::Merge };
        match tag.suffix.trim_start_matches('!') {
            "reset" => MergeTag::Reset,
            "override" => MergeTag::Override,
            other => {
                let (at, name) = (self.within(at), excerpt(other));
                self.warnings
                    .push(format!("{at}: the tag !{name} is ignored; quote a value that begins with !"));
                MergeTag::Merge
            }
        }
    }

    /// Adds a complete value to the collection around it. The parser numbers anchors from 1.
    fn attach(&mut self, mut item: ComposeItem, anchor: usize) -> ComposeResult {
        if item.tag == MergeTag::Reset {
            item.content = ItemContent::Null;
        }
        if anchor > 0 {
            self.allowance.spend(item.bytes(), &item.at)?;
            self.anchors.insert(anchor, item.clone());
        }
        self.open.last_mut().map_or(&mut self.documents, |parent| &mut parent.children).push(item);
        Ok(())
    }

    /// Pairs keys with values and resolves `<<`. The map's own keys win, and then the earlier of the merged maps.
    fn entries(&self, children: Vec<ComposeItem>) -> ComposeResult<ItemMap> {
        let mut entries = ItemMap::new();
        let mut children = children.into_iter();
        while let (Some(key), Some(mut item)) = (children.next(), children.next()) {
            let Some(name) = key.spelled() else {
                let advice = "quote a value that begins with {{, or fill in the template first";
                return Err(self.within(&key.at).error(format_args!("a key has to be a string; {advice}")));
            };
            item.at.line = key.at.line;
            if let Some(first) = entries.insert(name.clone(), item) {
                let message = format!("the key {:?} is already in line {}", excerpt(&name), first.at.line);
                return Err(self.within(&key.at).error(message));
            }
        }
        let Some(merged) = entries.remove("<<") else { return Ok(entries) };
        let at = merged.at.clone();
        let sources = if let ItemContent::List(sources) = merged.content { sources } else { vec![merged] };
        for source in sources {
            let ItemContent::Map(source) = source.content else {
                return Err(self.within(&at).error("\"<<\" takes a map or a list of maps"));
            };
            for (key, item) in source {
                match entries.get_mut(&key) {
                    // `!reset` undoes earlier files, but not `<<`.
                    Some(own) if own.tag == MergeTag::Reset && item.tag != MergeTag::Reset => {
                        *own = ComposeItem { tag: MergeTag::Override, ..item };
                    }
                    Some(_) => {}
                    None => drop(entries.insert(key, item)),
                }
            }
        }
        Ok(entries)
    }
}

/// Gives an unquoted scalar its type. `yes` and `22:22` are strings, `010` is octal, and `1_000` is a number.
pub(super) fn plain_scalar(text: &str) -> ItemContent {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => ItemContent::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        "-0" => ItemContent::Float(-0.0),
        _ if text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) => {
            time(text).or_else(|| number(&text.replace('_', ""))).unwrap_or_else(|| text.into())
        }
        _ => text.into(),
    }
}

fn number(text: &str) -> Option<ItemContent> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    if let Some(value) = u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+')) {
        return Some(ItemContent::Integer(i128::from(value) * if text.starts_with('-') { -1 } else { 1 }));
    }
    text.parse().ok().filter(|number: &f64| number.is_finite()).map(ItemContent::Float)
}

fn time(text: &str) -> Option<ItemContent> {
    let form: String = text.chars().take(21).map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    let time = match form.as_str() {
        "0000-00-00" => format!("{text}T00:00:00Z"),
        "0000-00-00T00:00:00Z" => text.to_owned(),
        "0000-00-00 00:00:00" => format!("{}Z", text.replace(' ', "T")),
        _ => return None,
    };
    let is_date = ("01"..="12").contains(&&time[5..7]) && ("01"..="31").contains(&&time[8..10]);
    is_date.then_some(ItemContent::Time(time))
}
