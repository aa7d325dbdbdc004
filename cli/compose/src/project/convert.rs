//! Checks the values of one file against the schema, and brings each into the one form that the later steps know.

use std::path::Path;

use super::schema::{KeyShape, PORT, PORT_IDENTITY, SOFT_AND_HARD};
use super::tree::{ComposeItem, ItemContent, MergeTag};
use super::variables::ReadingTally;
use super::{merge, paths, short, units};
use crate::error::{ComposeResult, excerpt, suggestion};
use crate::limits::VALUE_BYTES;

pub(super) struct FileConverter<'a> {
    /// Where relative paths start.
    pub directory: &'a Path,
    pub home: Option<&'a str>,
    pub tally: &'a mut ReadingTally,
}

impl FileConverter<'_> {
    /// Null passes, because a later file may leave a key empty that an earlier one has set.
    pub fn convert(&mut self, item: &mut ComposeItem, shape: &KeyShape) -> ComposeResult {
        if item.is_null() {
            return Ok(());
        }
        match *shape {
            KeyShape::Short(write_out, inner) => {
                let tag = std::mem::replace(&mut item.tag, MergeTag::Merge);
                *item = ComposeItem { tag, ..write_out(std::mem::take(item))? };
                self.convert(item, inner)
            }
            _ if let Some(inner) = shape.inner() => self.convert(item, inner),
            KeyShape::Anything => Ok(()),
            KeyShape::Object(_) | KeyShape::Named(_) | KeyShape::Dictionary(_) => self.map(item, shape),
            KeyShape::Ulimit if matches!(item.content, ItemContent::Map(_)) => self.map(item, &SOFT_AND_HARD),
            KeyShape::Sequence(entry) => self.list(item, entry, None),
            KeyShape::List(entry, identity) => self.list(item, entry, Some(identity)),
            KeyShape::Ports => self.ports(item),
            KeyShape::Command => self.command(item),
            _ => {
                item.content = self.scalar(item, shape)?;
                Ok(())
            }
        }
    }

    fn map(&mut self, item: &mut ComposeItem, shape: &KeyShape) -> ComposeResult {
        let ItemContent::Map(entries) = &mut item.content else { return Err(item.expected("a map")) };
        for (key, value) in entries {
            let Some(inner) = shape.of_key(key) else {
                let known = if let KeyShape::Object(keys) = shape { *keys } else { &[] };
                let mut advice = suggestion(key, known.iter().map(|(name, _)| *name));
                if advice.is_empty() && value.get("image").or(value.get("build")).is_some() {
                    advice = "; a service belongs directly under the key services".to_owned();
                }
                return Err(value.at.error(format_args!("unknown key{advice}")));
            };
            let is_name =
                !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
            if matches!(shape, KeyShape::Named(_)) && !is_name {
                return Err(value
                    .at
                    .error("a name may contain only letters, digits, \".\", \"_\" and \"-\""));
            }
            self.convert(value, inner)?;
        }
        if matches!(shape, KeyShape::Object(_)) {
            self.resolve_bound_paths(item);
        }
        Ok(())
    }

    /// Makes those strings absolute that are paths because of the keys beside them.
    fn resolve_bound_paths(&mut self, item: &mut ComposeItem) {
        let is_bound_volume = item.text_of("driver") == "local"
            && item.get("driver_opts").is_some_and(|options| options.text_of("o") == "bind");
        let path = if is_bound_volume {
            item.get_mut("driver_opts").and_then(|options| options.get_mut("device"))
        } else if item.text_of("type") == "bind" {
            item.get_mut("source")
        } else {
            None
        };
        if let Some(ComposeItem { content: ItemContent::Text(path), .. }) = path {
            let written = std::mem::take(path);
            *path = paths::absolute(&written, self.directory, self.home);
            if *path != written && !written.starts_with('~') {
                self.tally.relative_sources.insert(path.as_str().into());
            }
        }
    }

    fn list(&mut self, item: &mut ComposeItem, entry: &KeyShape, identity: Option<&[&str]>) -> ComposeResult {
        let ItemContent::List(items) = &mut item.content else { return Err(item.expected("a list")) };
        for item in items.iter_mut() {
            if item.is_null() {
                return Err(item.expected("a value"));
            }
            self.convert(item, entry)?;
        }
        if let Some(identity) = identity {
            merge::keep_last(items, identity);
        }
        Ok(())
    }

    fn ports(&mut self, item: &mut ComposeItem) -> ComposeResult {
        let ItemContent::List(items) = &mut item.content else { return Err(item.expected("a list")) };
        for written in std::mem::take(items) {
            // A port has up to five keys.
            self.tally.allowance.spend(short::port_count(&written) * 6 * VALUE_BYTES, &written.at)?;
            match short::port(written)? {
                ComposeItem { content: ItemContent::List(ports), .. } => items.extend(ports),
                port => items.push(port),
            }
        }
        for port in items.iter_mut().filter(|port| !port.entries().is_empty()) {
            port.or_set("protocol", "tcp");
            port.or_set("mode", "ingress");
        }
        self.list(item, &PORT, Some(PORT_IDENTITY))
    }

    fn command(&mut self, item: &mut ComposeItem) -> ComposeResult {
        let Some(line) = item.text() else { return self.list(item, &KeyShape::Text, None) };
        let (words, lost) = units::words(line).map_err(|reason| {
            item.at.error(format_args!("the command cannot be split into words: {reason}"))
        })?;
        if let Some(operator) = lost.chars().next().filter(|_| lost.trim_end() != ";") {
            let advice = "no shell reads it; write sh -c '...' to run the rest";
            self.tally
                .warn(&item.at, format_args!("the command ends at the first {operator}, because {advice}"));
        }
        self.tally.allowance.spend(words.len() * VALUE_BYTES, &item.at)?;
        item.content = ItemContent::List(words.into_iter().map(|word| item.at.item(word)).collect());
        Ok(())
    }

    /// Strings are accepted for every type, since that is what interpolation yields.
    fn scalar(&self, item: &ComposeItem, shape: &KeyShape) -> ComposeResult<ItemContent> {
        let text = || item.text().ok_or_else(|| item.expected("a string"));
        let parsed = |what: &str, parse: &dyn Fn(&str) -> Option<ItemContent>| {
            let text = match item.content {
                ItemContent::Float(number) => number.to_string(),
                _ => item.spelled().ok_or_else(|| item.expected(what))?,
            };
            parse(&text)
                .ok_or_else(|| item.at.error(format_args!("expected {what}, found {:?}", excerpt(&text))))
        };
        match (shape, &item.content) {
            (KeyShape::Scalar, _) => Ok(item.spelled().ok_or_else(|| item.expected("a string"))?.into()),
            (KeyShape::Choice(choices), _) => parsed(&format!("one of {}", choices.join(", ")), &|text| {
                choices.contains(&text).then(|| text.into())
            }),
            (KeyShape::Context, _) if paths::is_remote(text()?) => Ok(text()?.into()),
            (KeyShape::Context, _) if text()?.is_empty() => {
                Ok(paths::absolute(".", self.directory, None).into())
            }
            (KeyShape::Path | KeyShape::Context, _) => {
                Ok(paths::absolute(text()?, self.directory, self.home).into())
            }
            (KeyShape::Flag, _) => {
                parsed("true or false", &|text| match text.to_ascii_lowercase().as_str() {
                    "true" | "yes" | "y" | "on" => Some(true.into()),
                    "false" | "no" | "n" | "off" => Some(false.into()),
                    _ => None,
                })
            }
            (KeyShape::Integer, ItemContent::Float(number)) => {
                Ok(ItemContent::Integer((*number as i64).into()))
            }
            (KeyShape::Integer | KeyShape::Ulimit, _) => {
                parsed("a whole number", &|text| Some(ItemContent::Integer(text.parse::<i64>().ok()?.into())))
            }
            // Compose keeps these numbers with single precision.
            (KeyShape::Number, _) => parsed("a number", &|text| {
                let number = text.parse::<f32>().ok().filter(|number| number.is_finite())?;
                number.to_string().parse().ok().map(ItemContent::Float)
            }),
            (KeyShape::Bytes, _) => {
                parsed("a size such as 512m or 2g", &|text| Some(units::bytes(text)?.to_string().into()))
            }
            (KeyShape::Duration, _) => {
                parsed("a duration such as 30s or 1m30s", &|text| units::duration(text).map(Into::into))
            }
            (KeyShape::Mode, content) => parsed("permissions such as 0440", &|text| {
                let radix = if matches!(content, ItemContent::Text(_)) { 8 } else { 10 };
                Some(format!("0{:o}", u32::from_str_radix(text, radix).ok()?).into())
            }),
            _ => Ok(text()?.into()),
        }
    }
}

/// Checks what only holds once all files are merged: that no required key is missing, and no key is left without a value.
pub(super) fn check_complete(item: &ComposeItem, shape: &KeyShape) -> ComposeResult {
    if item.is_null() {
        let may_be_null =
            shape.layers().any(|layer| matches!(layer, KeyShape::Nullable(_) | KeyShape::Anything));
        return if may_be_null {
            Ok(())
        } else {
            Err(item.at.error("the key has no value; give it one or remove it"))
        };
    }
    match *shape.bare() {
        KeyShape::List(entry, _) | KeyShape::Sequence(entry) | KeyShape::Named(entry) => {
            item.children().try_for_each(|child| check_complete(child, entry))
        }
        KeyShape::Dictionary(entry) => item
            .children()
            .filter(|child| !child.is_null())
            .try_for_each(|child| check_complete(child, entry)),
        KeyShape::Ports => item.children().try_for_each(|port| check_complete(port, &PORT)),
        KeyShape::Ulimit if matches!(item.content, ItemContent::Map(_)) => {
            check_complete(item, &SOFT_AND_HARD)
        }
        KeyShape::Object(keys) => keys.iter().try_for_each(|(key, shape)| match item.entries().get(*key) {
            Some(value) => check_complete(value, shape),
            None if matches!(shape, KeyShape::Required(_)) => {
                Err(item.at.error(format_args!("the key {key} is missing")))
            }
            None => Ok(()),
        }),
        _ => Ok(()),
    }
}
