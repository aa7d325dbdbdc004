//! How a snapshot holds the definition of an app.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use spec::app::{App, PackedApp, StoredApp};

use crate::model::apps::versions::KeptDefinition;

/// A definition as tagged fields. [`StoredApp`] also reads the JSON of the earliest format.
pub(super) enum Definition {
    Packed(StoredApp),
    /// One that the state keeps packed. It is only written.
    Kept(PackedApp),
}

impl Definition {
    pub(super) fn of(app: &Arc<App>) -> Self {
        Self::Packed(StoredApp(app.clone()))
    }

    pub(super) fn of_kept(definition: &KeptDefinition) -> Self {
        match definition {
            KeptDefinition::Packed(packed) => Self::Kept(packed.clone()),
            KeptDefinition::Whole(app) => Self::of(app),
        }
    }

    pub(super) fn into_app(self) -> Arc<App> {
        match self {
            Self::Packed(StoredApp(app)) => app,
            Self::Kept(packed) => packed.unpack(),
        }
    }
}

impl Serialize for Definition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Packed(app) => app.serialize(serializer),
            Self::Kept(app) => app.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Definition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredApp::deserialize(deserializer).map(Self::Packed)
    }
}
