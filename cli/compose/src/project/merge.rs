//! Lays one file over another, or a service over the one that it extends.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::schema::{KeyShape, PORT_IDENTITY};
use super::tree::{ComposeItem, ItemContent, MergeTag};

/// Merges `later` into `earlier`. A reset key stays as a null with its tag, so that it also undoes what comes before both.
pub(super) fn merge(earlier: &mut ComposeItem, later: ComposeItem, shape: &KeyShape) {
    if later.tag != MergeTag::Merge || shape.layers().any(|layer| matches!(layer, KeyShape::Replaced(_))) {
        *earlier = later;
        return;
    }
    match (&mut earlier.content, later.content) {
        (_, ItemContent::Null) => {}
        (ItemContent::Map(entries), ItemContent::Map(added)) => {
            for (key, value) in added {
                let inner = shape.of_key(&key).unwrap_or(&KeyShape::Anything);
                let is_unset = value.is_null() && matches!(shape.bare(), KeyShape::Dictionary(_));
                match entries.get_mut(&key) {
                    Some(old) if !(is_unset || key == "logging" && have_other_drivers(old, &value)) => {
                        merge(old, value, inner);
                    }
                    _ => drop(entries.insert(key, value)),
                }
            }
        }
        (ItemContent::List(items), ItemContent::List(added)) => {
            items.extend(added);
            match shape.bare() {
                KeyShape::List(_, identity) => keep_last(items, identity),
                KeyShape::Ports => keep_last(items, PORT_IDENTITY),
                _ => {}
            }
        }
        (_, content) => *earlier = ComposeItem { content, ..later },
    }
}

/// The options of one logging driver mean nothing to another.
fn have_other_drivers(earlier: &ComposeItem, later: &ComposeItem) -> bool {
    earlier.get("driver").zip(later.get("driver")).is_some_and(|(earlier, later)| earlier != later)
}

/// Of the entries that are equal under the keys of `identity`, keeps the last, in the place of the first.
pub(super) fn keep_last(items: &mut Vec<ComposeItem>, identity: &[&str]) {
    let mut places = BTreeMap::new();
    for item in std::mem::take(items) {
        let value = |key: &&str| match item.get(key) {
            // A secret or config without a target is mounted under its name.
            None if *key == "target" => Some(format!("/run/secrets/{}", item.text_of("source"))),
            value => value?.spelled(),
        };
        let values: Vec<_> = identity.iter().map(value).chain([item.spelled()]).collect();
        match places.entry(values) {
            Entry::Occupied(place) => items[*place.get()] = item,
            Entry::Vacant(place) => {
                place.insert(items.len());
                items.push(item);
            }
        }
    }
}
