//! Records as tagged fields: in log entries, in snapshots and in the agent protocol. A field is its tag (one
//! byte) and its value as `postcard` writes it. Fields are in the order of their tags, and a field with its
//! default value is left out.
//!
//! A new field gets the next tag, a default, and `#[serde(skip)]`: serde writes a record as the fixed
//! structure of versions before 0.3, for masters and agents that read nothing else. Tags must keep their
//! meaning, and defaults their value, forever.
//!
//! Tags only grow, so a reader knows none of the fields after the first unknown one. Agents and masters
//! ignore unknown fields in each other's messages. Log entries and snapshots with unknown fields are refused,
//! because a master must not lose what the others keep: the leader writes a new field only when all masters
//! read it.

pub use postcard::Error;
use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};

/// Typical size of a record, for which memory is reserved. It also limits the memory that is reserved for a list of records to
/// what the remaining bytes can contain.
const RECORD_BYTES: usize = 64;

/// A record that can be written as tagged fields. [`tagged_fields!`](crate::tagged_fields) implements it.
pub trait Record: Sized {
    /// Appends the fields to `out`.
    fn put_fields(&self, out: &mut Vec<u8>) -> Result<(), Error>;

    /// Reads fields from the front of `rest`, up to the first unknown one.
    fn take_fields(rest: &mut &[u8]) -> Result<Self, Error>;
}

/// How a reader handles fields that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownFields {
    /// Read the record without them.
    Ignore,
    /// Refuse the record.
    Refuse,
}

/// Appends a value as `postcard` writes it.
#[inline]
pub fn put(value: &(impl Serialize + ?Sized), out: &mut Vec<u8>) -> Result<(), Error> {
    postcard::serialize_with_flavor(value, Appender(out))
}

/// Appends to a buffer.
struct Appender<'a>(&'a mut Vec<u8>);

impl Flavor for Appender<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Error> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn finalize(self) -> Result<(), Error> {
        Ok(())
    }
}

/// Reads a value from the front of `rest`.
#[inline]
pub fn take<'de, T: Deserialize<'de>>(rest: &mut &'de [u8]) -> Result<T, Error> {
    let (value, left) = postcard::take_from_bytes(rest)?;
    *rest = left;
    Ok(value)
}

/// Appends a record with its length in bytes in front.
pub fn put_record(record: &impl Record, out: &mut Vec<u8>) -> Result<(), Error> {
    let start = out.len();
    out.push(0);
    record.put_fields(out)?;
    let length = out.len() - start - 1;
    match u8::try_from(length) {
        Ok(short) if short < 0x80 => out[start] = short,
        _ => drop(out.splice(start..=start, postcard::to_allocvec(&length)?)),
    }
    Ok(())
}

/// Returns the encoded fields of a record, without their length.
pub fn fields_of(record: &impl Record) -> Result<Vec<u8>, Error> {
    let mut fields = Vec::with_capacity(RECORD_BYTES);
    record.put_fields(&mut fields)?;
    Ok(fields)
}

/// Reads a record from the front of `rest`.
pub fn take_record<R: Record>(rest: &mut &[u8], unknown: UnknownFields) -> Result<R, Error> {
    whole_record(take(rest)?, unknown)
}

/// Reads a record that consists of all of `fields`.
pub fn whole_record<R: Record>(mut fields: &[u8], unknown: UnknownFields) -> Result<R, Error> {
    let record = R::take_fields(&mut fields)?;
    if fields.is_empty() || unknown == UnknownFields::Ignore {
        Ok(record)
    } else {
        Err(Error::DeserializeBadEncoding)
    }
}

/// Appends the number of records, then each record.
pub fn put_records(records: &[impl Record], out: &mut Vec<u8>) -> Result<(), Error> {
    put(&records.len(), out)?;
    records.iter().try_for_each(|record| put_record(record, out))
}

/// Reads the records that [`put_records`] has written.
pub fn take_records<R: Record>(rest: &mut &[u8], unknown: UnknownFields) -> Result<Vec<R>, Error> {
    let count: usize = take(rest)?;
    let mut records = Vec::with_capacity(count.min(rest.len() / RECORD_BYTES));
    for _ in 0..count {
        records.push(take_record(rest, unknown)?);
    }
    Ok(records)
}

/// Whether a value differs from its default, so that it has to be written.
#[inline]
pub fn differs<T: PartialEq>(value: &T, default: &T) -> bool {
    value != default
}

/// Reads the field with this tag, if it is the next one.
#[inline]
pub fn take_field<'de, T: Deserialize<'de>>(rest: &mut &'de [u8], tag: u8) -> Result<Option<T>, Error> {
    match rest.split_first() {
        Some((&next, value)) if next == tag => {
            *rest = value;
            take(rest).map(Some)
        }
        _ => Ok(None),
    }
}

/// Implements [`Record`]. Lists the fields in the order of their tags: tag, name, and the default unless the
/// field is always written. A field that is missing here causes a compile error. With `via f` after its name, a field is read
/// as the argument of `f`, which must have the same encoding.
#[macro_export]
macro_rules! tagged_fields {
    ($record:ty { $($tag:literal $field:ident $(via $convert:ident)? $(= $default:expr)?;)* }) => {
        impl $crate::tagged::Record for $record {
            fn put_fields(&self, out: &mut Vec<u8>) -> Result<(), $crate::tagged::Error> {
                let Self { $($field),* } = self;
                $($(if $crate::tagged::differs($field, &$default))? {
                    out.push($tag);
                    $crate::tagged::put($field, out)?;
                })*
                Ok(())
            }

            fn take_fields(rest: &mut &[u8]) -> Result<Self, $crate::tagged::Error> {
                const LAST: u8 = {
                    let tags: &[u8] = &[$($tag),*];
                    let mut at = 1;
                    while at < tags.len() {
                        assert!(tags[at - 1] < tags[at], "tags must ascend");
                        at += 1;
                    }
                    tags[tags.len() - 1]
                };
                let missing = || $crate::tagged::Error::DeserializeUnexpectedEnd;
                let record = Self {
                    $($field: $crate::tagged::take_field(rest, $tag)?
                        $(.map($convert))?
                        $(.or_else(|| Some($default)))?
                        .ok_or_else(missing)?,)*
                };
                match rest.first() {
                    // A repeated field, or one out of order.
                    Some(tag) if *tag <= LAST => Err($crate::tagged::Error::DeserializeBadEncoding),
                    _ => Ok(record),
                }
            }
        }
    };
}

/// Implements serde for a [`Record`], as the bytes of its fields, so that it can get new fields where it is a part
/// of other data. Unknown fields are refused.
#[macro_export]
macro_rules! serde_as_tagged_fields {
    ($($record:ty),*) => {$(
        impl serde::Serialize for $record {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let fields = $crate::tagged::fields_of(self).map_err(serde::ser::Error::custom)?;
                serializer.serialize_bytes(&fields)
            }
        }

        impl<'de> serde::Deserialize<'de> for $record {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let fields = <&[u8] as serde::Deserialize>::deserialize(deserializer)?;
                $crate::tagged::whole_record(fields, $crate::tagged::UnknownFields::Refuse)
                    .map_err(serde::de::Error::custom)
            }
        }
    )*};
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record as one release knows it; `Later` is the same record in a later release.
    #[derive(Debug, PartialEq)]
    struct Before {
        name: String,
        count: u32,
    }

    #[derive(Debug, PartialEq)]
    struct Later {
        name: String,
        count: u32,
        note: String,
    }

    tagged_fields!(Before { 1 name; 2 count = 1; });
    tagged_fields!(Later { 1 name; 2 count = 1; 3 note = String::new(); });
    serde_as_tagged_fields!(Before, Later);

    fn bytes(record: &impl Record) -> Vec<u8> {
        let mut out = Vec::new();
        put_record(record, &mut out).unwrap();
        out
    }

    fn read<R: Record>(mut bytes: &[u8], unknown: UnknownFields) -> Result<R, Error> {
        let record = take_record(&mut bytes, unknown)?;
        assert!(bytes.is_empty());
        Ok(record)
    }

    #[test]
    fn an_unknown_field_is_ignored_or_refused_as_the_reader_chooses() {
        let (name, note) = ("a".to_owned(), "new".to_owned());
        let before = Before { name: name.clone(), count: 1 };
        assert_eq!(bytes(&before), [3, 1, 1, b'a'], "a default is left out");
        let later = Later { name, count: 1, note: String::new() };
        assert_eq!(bytes(&later), bytes(&before), "nothing is new while the new field has its default");
        assert_eq!(read::<Later>(&bytes(&before), UnknownFields::Refuse), Ok(later));
        let noted = Later { name: "a".to_owned(), count: 1, note };
        assert_eq!(read::<Before>(&bytes(&noted), UnknownFields::Ignore), Ok(before));
        assert!(read::<Before>(&bytes(&noted), UnknownFields::Refuse).is_err());
    }

    #[test]
    fn a_record_within_other_data_can_get_new_fields() {
        let later = |note: &str| Later { name: "a".to_owned(), count: 1, note: note.to_owned() };
        let bytes = postcard::to_allocvec(&vec![(later(""), 7)]).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(vec![(later(""), 7)]));
        let before = Before { name: "a".to_owned(), count: 1 };
        assert_eq!(postcard::from_bytes(&bytes), Ok(vec![(before, 7)]));
        let noted = postcard::to_allocvec(&later("new")).unwrap();
        assert!(postcard::from_bytes::<Before>(&noted).is_err());
    }

    #[test]
    fn records_may_be_long() {
        for length in [0, 123, 124, 125, 126, 20_000] {
            let records = [7, 1].map(|count| Before { name: "x".repeat(length), count });
            let mut out = b"!".to_vec();
            put_records(&records, &mut out).unwrap();
            let mut rest = &out[1..];
            assert_eq!(take_records::<Before>(&mut rest, UnknownFields::Refuse).unwrap(), records);
            assert!(rest.is_empty());
        }
    }

    #[test]
    fn malformed_records_are_refused() {
        // No name, a tag of 0, a repeated field, one out of order, one that is cut short, and a record that
        // is cut short.
        for wrong in [
            &[0][..],
            &[2, 0, 1],
            &[6, 1, 1, b'a', 1, 1, b'a'],
            &[5, 2, 3, 1, 1, b'a'],
            &[2, 1, 1],
            &[4, 1, 1, b'a'],
        ] {
            assert!(read::<Before>(wrong, UnknownFields::Ignore).is_err(), "{wrong:?}");
        }
    }
}
