//! The binary form of a definition inside log entries and snapshots, where every master reads every change: a
//! format number, then the fields that differ from the defaults, each with a tag. Parsing builds no tree and
//! compares no names, so it is several times faster than JSON, and the result is a fraction as long.
//!
//! Old data must stay readable: a tag keeps its meaning, [`USUAL`] its values and the enums of the model
//! their order forever. A new field gets a new tag, and has its default where it is absent; rare or deeply
//! nested values are JSON within their field, and can get new fields there. A new tag also needs a higher
//! feature level of the masters, because an older master would lose the field.

pub(super) mod values;

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use postcard::Error;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::values::{json, plain};
use super::model::*;
use super::table::USUAL;

/// First byte of this format. Older data is JSON, which begins with a brace and is still read.
const FORMAT: u8 = 1;
/// Largest buffer that a thread keeps, in bytes. Most definitions are much shorter.
const BUFFER_BYTES_MAX: usize = 16 * 1024;

thread_local! {
    /// The buffer in which definitions are written, since their length comes before them. Masters write each changed definition
    /// several times, also to learn its size.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// An app inside log entries and snapshots.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredApp(pub Arc<App>);

impl Serialize for StoredApp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        with_stored_form(&self.0, |bytes| serializer.serialize_bytes(bytes))
            .map_err(serde::ser::Error::custom)?
    }
}

/// Returns what `take` makes of the binary form of a definition.
fn with_stored_form<T>(app: &App, take: impl FnOnce(&[u8]) -> T) -> Result<T, Error> {
    let mut bytes = BUFFER.take();
    bytes.clear();
    bytes.push(FORMAT);
    write(app, &mut bytes)?;
    let taken = take(&bytes);
    if bytes.capacity() <= BUFFER_BYTES_MAX {
        BUFFER.set(bytes);
    }
    Ok(taken)
}

impl<'de> Deserialize<'de> for StoredApp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(StoredAppVisitor)
    }
}

/// Parses a definition from borrowed bytes without a copy.
struct StoredAppVisitor;

impl Visitor<'_> for StoredAppVisitor {
    type Value = StoredApp;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the bytes of an app")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<StoredApp, E> {
        let app = match bytes {
            [FORMAT, fields @ ..] => read(fields).map_err(E::custom),
            [b'{', ..] => App::from_json(bytes).map_err(E::custom),
            _ => Err(E::custom("an app of an unknown form")),
        };
        app.map(StoredApp)
    }
}

/// A definition that is kept in its binary form. Most take a tenth of the memory of an [`App`] then. It is written like a
/// [`StoredApp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedApp(Box<[u8]>);

impl PackedApp {
    /// Packs a definition.
    pub fn of(app: &App) -> Self {
        let bytes = with_stored_form(app, <[u8]>::to_vec);
        Self(bytes.expect("definitions hold nothing that postcard or JSON cannot write").into())
    }

    /// Returns the definition.
    pub fn unpack(&self) -> Arc<App> {
        read(&self.0[1..]).expect("definitions can be read as they are written")
    }

    /// Returns the size of the definition in log entries and snapshots, in bytes.
    pub fn stored_bytes(&self) -> usize {
        // Its length comes before it.
        postcard::experimental::serialized_size(&self.0.len()).unwrap_or(0) + self.0.len()
    }
}

impl Serialize for PackedApp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

/// The tags of the fields that have no row in the table.
const ID: u8 = 1;
const VERSION: u8 = 28;
const VERSION_INFO: u8 = 29;
/// Parts that a field has got later follow with tags from 128 on.
const RELEASE: u8 = 128;
/// The highest tag of a field that 0.3.0 knows.
pub(super) const LAST_TAG_OF_0_3: u8 = 41;

fn tags_in(mut bits: u128) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let tag = bits.trailing_zeros() as u8;
        bits &= bits.wrapping_sub(1);
        (tag <= App::LAST_TAG).then_some(tag)
    })
}

/// Writes the fields that differ from their defaults, in the order of their tags.
fn write(app: &App, out: &mut Vec<u8>) -> Result<(), Error> {
    let usual = &*USUAL;
    for tag in tags_in(app.set_tags_after(0) | 1 << ID | 1 << VERSION | 1 << VERSION_INFO) {
        match tag {
            ID if app.id != usual.id => plain::put(&(tag, &app.id), out)?,
            VERSION if app.version != usual.version => plain::put(&(tag, app.version), out)?,
            VERSION_INFO if app.version_info.is_some() => plain::put(&(tag, app.version_info), out)?,
            _ => app.put_field(tag, out)?,
        }
    }
    if app.upgrade_strategy.release != usual.upgrade_strategy.release {
        out.push(RELEASE);
        json::put(&app.upgrade_strategy.release, out)?;
    }
    Ok(())
}

impl App {
    /// Whether it sets a field with a higher tag than `last`, or has pod sidecars or a volume for each agent or instance.
    pub(crate) fn has_fields_after(&self, last: u8) -> bool {
        self.set_tags_after(last) != 0
            || self.has_pod_sidecars()
            || self.per_agent && self.has_persistent_volumes()
            || self.shared_volumes.iter().any(|mount| mount.per_instance)
    }

    /// Returns the size of the fields with higher tags than `last` in the binary form.
    pub(super) fn stored_bytes_after(&self, last: u8) -> usize {
        let mut bytes = Vec::new();
        let written = tags_in(self.set_tags_after(last)).try_for_each(|tag| self.put_field(tag, &mut bytes));
        written.map_or(0, |()| bytes.len())
    }
}

/// Reads the fields, which must be in the order of their tags, so that a definition has only one encoding. They are read to
/// where the definition stays, since a copy of it takes a kilobyte.
fn read(mut fields: &[u8]) -> Result<Arc<App>, Error> {
    let mut shared = Arc::new(USUAL.clone());
    let app = Arc::make_mut(&mut shared);
    let mut before = 0;
    while let Some((&tag, rest)) = fields.split_first() {
        if tag <= before {
            return Err(Error::DeserializeBadEncoding);
        }
        (before, fields) = (tag, rest);
        match tag {
            ID => app.id = plain::take(&mut fields)?,
            VERSION => app.version = plain::take(&mut fields)?,
            VERSION_INFO => app.version_info = plain::take(&mut fields)?,
            RELEASE => app.upgrade_strategy.release = json::take(&mut fields)?,
            _ => app.take_field(tag, &mut fields)?,
        }
    }
    Ok(shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(app: App) -> Vec<u8> {
        let bytes = postcard::to_stdvec(&StoredApp(Arc::new(app))).unwrap();
        postcard::from_bytes::<&[u8]>(&bytes).unwrap().to_vec()
    }

    fn back(bytes: &[u8]) -> Result<App, Error> {
        let framed = postcard::to_stdvec(bytes).unwrap();
        postcard::from_bytes::<StoredApp>(&framed).map(|app| App::clone(&app.0))
    }

    #[test]
    fn default_fields_are_not_stored_and_others_round_trip() {
        assert_eq!(stored(USUAL.clone()), [FORMAT]);
        assert_eq!(back(&[FORMAT]).as_ref(), Ok(&*USUAL));
        let app = App { cmd: Some("x".to_owned()), instances: 300, tty: Some(true), ..USUAL.clone() };
        let bytes = stored(app.clone());
        assert_eq!(bytes, [FORMAT, 2, 1, 1, b'x', 4, 0xac, 2, 38, 1, 1]);
        assert_eq!([2, 37, 38].map(|last| app.stored_bytes_after(last)), [6, 3, 0]);
        assert_eq!(back(&bytes), Ok(app));
    }

    /// The first two are what releases before `stopAfterSeconds` have written.
    #[test]
    fn an_unreachable_strategy_is_stored_as_long_as_it_has_to_be() {
        let enabled = |stop_after_seconds| UnreachableStrategy::Enabled {
            inactive_after_seconds: 5,
            expunge_after_seconds: 6,
            stop_after_seconds,
        };
        for (unreachable_strategy, bytes) in [
            (UnreachableStrategy::Disabled, vec![FORMAT, 19, 0]),
            (enabled(None), vec![FORMAT, 19, 1, 5, 6]),
            (enabled(Some(60)), vec![FORMAT, 19, 2, 5, 6, 60]),
        ] {
            let app = App { unreachable_strategy, ..USUAL.clone() };
            assert_eq!((stored(app.clone()), back(&bytes)), (bytes, Ok(app)));
        }
    }

    #[test]
    fn a_packed_definition_is_written_and_measured_like_a_stored_one() {
        for cmd in ["x", &"x".repeat(20_000)] {
            let app = Arc::new(App { cmd: Some(cmd.to_owned()), instances: 7, ..USUAL.clone() });
            let (packed, bytes) =
                (PackedApp::of(&app), postcard::to_stdvec(&StoredApp(app.clone())).unwrap());
            assert_eq!(postcard::to_stdvec(&packed).unwrap(), bytes);
            assert_eq!((packed.stored_bytes(), packed.unpack()), (bytes.len(), app));
        }
    }

    #[test]
    fn json_is_read_too() {
        assert_eq!(back(&serde_json::to_vec(&*USUAL).unwrap()).as_ref(), Ok(&*USUAL));
    }

    #[test]
    fn numbers_that_json_cannot_hold_are_refused() {
        for number in [f64::MAX, f64::NAN, f64::INFINITY] {
            for app in [
                App { cpus: number, ..USUAL.clone() },
                App { mem: number, ..USUAL.clone() },
                App { disk: number, ..USUAL.clone() },
                App { backoff_factor: number, ..USUAL.clone() },
                App { upgrade_strategy: UpgradeStrategy::new(number, 0.5), ..USUAL.clone() },
                App { upgrade_strategy: UpgradeStrategy::new(0.5, number), ..USUAL.clone() },
            ] {
                assert_eq!(back(&stored(app.clone())).ok(), number.is_finite().then_some(app));
            }
        }
    }

    #[test]
    fn malformed_records_are_refused() {
        // Nothing, an unknown format, an unknown field, no field, a repeated one, one out of order, one that
        // is cut short, and one with an invalid value.
        for wrong in [
            &[][..],
            &[2],
            &[FORMAT, 200, 1],
            &[FORMAT, 0],
            &[FORMAT, 8, 1, 8, 1],
            &[FORMAT, 8, 1, 4, 1],
            &[FORMAT, 2, 1],
            b"{}",
        ] {
            assert!(back(wrong).is_err(), "{wrong:?}");
        }
    }
}
