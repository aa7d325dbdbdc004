//! Finds fields that an object of a JSON document has more than once. Parsers take the last one, and say nothing.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::validation::violation::Violation;

/// Number of fields that are named, and of characters of each name.
const NAMED_MAX: usize = 5;
const NAME_CHARS_MAX: usize = 64;

/// Returns the fields that are repeated in one object, with their names alone as paths.
pub fn repeated_fields(text: &[u8]) -> Vec<Violation> {
    let mut found = Vec::new();
    // Errors are reported where the document is parsed.
    let _no_json = Search(&mut found).deserialize(&mut serde_json::Deserializer::from_slice(text));
    found
}

/// Reads a value, and adds the repeated fields in it.
struct Search<'a>(&'a mut Vec<Violation>);

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of JSON")
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(Search(self.0))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let mut names: BTreeSet<String> = BTreeSet::new();
        while let Some(name) = fields.next_key::<String>()? {
            if names.contains(&name) && self.0.len() < NAMED_MAX {
                let name: String = name.chars().take(NAME_CHARS_MAX).collect();
                self.0.push(Violation::new(name, "is written more than once, and only the last one counts"));
            }
            names.insert(name);
            fields.next_value_seed(Search(self.0))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_that_an_object_has_twice_are_named() {
        for (text, expected) in [
            (r#"{"id": "/a", "instances": 1, "instances": 3}"#, &["instances"][..]),
            (r#"[{"env": {"A": "1", "A": "2"}, "cpus": 0.1}, {"env": {"A": null}}]"#, &["A"]),
            (r#"{"a": [{"b": 1}, {"b": -1}], "b": true}"#, &[]),
            ("", &[]),
        ] {
            let found = repeated_fields(text.as_bytes());
            assert!(found.iter().map(|field| field.path.as_str()).eq(expected.iter().copied()), "{text}");
        }
    }
}
