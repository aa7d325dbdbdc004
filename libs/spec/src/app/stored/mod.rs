//! The binary form of a definition inside log entries and snapshots, where every master reads every change: a
//! format number, then the fields that differ from the defaults, each with a tag. Parsing builds no tree and
//! compares no names, so it is several times faster than JSON, and the result is a fraction as long.
//!
//! Old data must stay readable: a tag keeps its meaning, [`USUAL`] its values and the enums of the model
//! their order forever. A new field gets a new tag, and has its default where it is absent; rare or deeply
//! nested values are JSON within their field, and can get new fields there. A new tag also needs a higher
//! feature level of the masters, because an older master would lose the field.

mod values;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, LazyLock};

use postcard::Error;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::values::{env, json, networks, plain, ports, unreachable, upgrade};
use super::model::*;
use crate::ids::AppId;
use crate::primitives::time::Timestamp;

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
            [b'{', ..] => serde_json::from_slice(bytes).map(Arc::new).map_err(E::custom),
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

/// The values that are not written, because nearly every app has them. Part of the format.
static USUAL: LazyLock<App> = LazyLock::new(|| App {
    id: AppId::parse("/app").expect("a constant"),
    accepted_resource_roles: None,
    args: Vec::new(),
    backoff_factor: 1.15,
    backoff_seconds: 1,
    check: None,
    cmd: None,
    constraints: Vec::new(),
    container: None,
    cpus: 1.0,
    dependencies: Vec::new(),
    devices: BTreeMap::new(),
    disk: 0.0,
    env: BTreeMap::new(),
    executor: String::new(),
    executor_resources: None,
    fetch: Vec::new(),
    gpus: 0,
    health_checks: Vec::new(),
    indexed: false,
    instances: 1,
    kill_selection: KillSelection::YoungestFirst,
    labels: BTreeMap::new(),
    max_launch_delay_seconds: 300,
    mem: 128.0,
    networks: vec![Network { mode: NetworkMode::Host, name: None, labels: BTreeMap::new() }],
    port_definitions: None,
    readiness_checks: Vec::new(),
    require_ports: false,
    residency: None,
    resource_limits: None,
    role: "*".to_owned(),
    secrets: BTreeMap::new(),
    task_kill_delay_seconds: None,
    task_kill_grace_period_seconds: None,
    tty: None,
    unreachable_strategy: UnreachableStrategy::Enabled {
        inactive_after_seconds: 0,
        expunge_after_seconds: 0,
        stop_after_seconds: None,
    },
    upgrade_strategy: UpgradeStrategy::new(1.0, 1.0),
    user: None,
    version: Timestamp::from_millis(0),
    version_info: None,
});

/// The table of fields: tag, name, and the encoding of the value. A field of [`App`] that is missing here
/// causes a compile error. Parts that a field has got later follow with tags from 128 on.
macro_rules! fields {
    ($($tag:literal $field:ident $form:ident;)* parts: $($part_tag:literal $whole:ident.$part:ident $part_form:ident;)*) => {
        fn write(app: &App, out: &mut Vec<u8>) -> Result<(), Error> {
            let App { $($field),* } = app;
            let usual = &*USUAL;
            $(if *$field != usual.$field {
                out.push($tag);
                $form::put($field, out)?;
            })*
            $(if $whole.$part != usual.$whole.$part {
                out.push($part_tag);
                $part_form::put(&$whole.$part, out)?;
            })*
            Ok(())
        }

        fn read_field(tag: u8, app: &mut App, rest: &mut &[u8]) -> Result<(), Error> {
            match tag {
                $($tag => app.$field = $form::take(rest)?,)*
                $($part_tag => app.$whole.$part = $part_form::take(rest)?,)*
                _ => return Err(Error::DeserializeBadEncoding),
            }
            Ok(())
        }
    };
}

fields! {
    1 id plain;
    2 cmd plain;
    3 args plain;
    4 instances plain;
    5 cpus plain;
    6 mem plain;
    7 disk plain;
    8 gpus plain;
    9 env env;
    10 labels plain;
    11 port_definitions ports;
    12 networks networks;
    13 container json;
    14 health_checks json;
    15 constraints json;
    16 fetch json;
    17 dependencies plain;
    18 upgrade_strategy upgrade;
    19 unreachable_strategy unreachable;
    20 backoff_factor plain;
    21 backoff_seconds plain;
    22 max_launch_delay_seconds plain;
    23 task_kill_grace_period_seconds plain;
    24 kill_selection plain;
    25 require_ports plain;
    26 role plain;
    27 user plain;
    28 version plain;
    29 version_info plain;
    30 accepted_resource_roles plain;
    31 executor plain;
    32 executor_resources json;
    33 readiness_checks json;
    34 check json;
    35 residency json;
    36 resource_limits json;
    37 secrets json;
    38 tty plain;
    39 task_kill_delay_seconds plain;
    40 devices plain;
    41 indexed plain;
    parts:
    128 upgrade_strategy.release json;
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
        read_field(tag, app, &mut fields)?;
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
