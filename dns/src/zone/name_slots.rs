//! Gives each shared name of an app one of a fixed number of slots, which is the same on every master.

use base::ids::AppId;
use hickory_proto::rr::Name;

use super::name_parser::{self, ParsedName};
use super::{Zone, index_key, index_keys};

/// The place of a name in a table of [`Self::COUNT`] entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NameSlot(pub(crate) u16);

impl NameSlot {
    /// Few enough that a list of all fits into one reply between masters.
    pub(crate) const COUNT: usize = 4096;
    /// Stands for names that lead to no app. It lies outside of the table.
    pub(crate) const NONE: Self = Self(u16::MAX);

    /// Masters exchange slots, so this hash (FNV-1a) must not change.
    fn of_key(key: &str) -> Self {
        let hash = key
            .bytes()
            .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        Self(((hash ^ (hash >> 16)) as usize % Self::COUNT) as u16)
    }
}

pub(crate) fn slots_of_app(app: &AppId) -> impl Iterator<Item = NameSlot> {
    index_keys(app).map(|key| NameSlot::of_key(&key))
}

impl Zone {
    /// Returns the slot of a name that a client asks for.
    pub(crate) fn slot_of(&self, name: &Name) -> NameSlot {
        let Some(text) = name_parser::labels_below_apex(name, &self.apex) else { return NameSlot::NONE };
        match name_parser::parse_name(&text) {
            ParsedName::Host(scope, name) | ParsedName::Service { scope, label: name, .. } => {
                NameSlot::of_key(&index_key(scope, name))
            }
            _ => NameSlot::NONE,
        }
    }
}
