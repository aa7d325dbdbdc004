//! How a snapshot holds the definition of an app: packed, or as the JSON of the earliest format.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use spec::app::{App, JsonApp, PackedApp, StoredApp};

use crate::model::FeatureLevel;
use crate::model::apps::versions::KeptDefinition;

/// A definition in the format of the snapshot; both are read.
pub(super) enum Definition {
    Json(JsonApp),
    Packed(StoredApp),
    /// One that the state keeps packed. It is only written.
    Kept(PackedApp),
}

impl Definition {
    pub(super) fn of(app: &Arc<App>, format: FeatureLevel) -> Self {
        if format.since_0_2() {
            Self::Packed(StoredApp(app.clone()))
        } else {
            Self::Json(JsonApp(app.clone()))
        }
    }

    pub(super) fn of_kept(definition: &KeptDefinition, format: FeatureLevel) -> Self {
        match definition {
            KeptDefinition::Packed(packed) if format.since_0_2() => Self::Kept(packed.clone()),
            KeptDefinition::Packed(packed) => Self::of(&packed.unpack(), format),
            KeptDefinition::Whole(app) => Self::of(app, format),
        }
    }

    pub(super) fn into_app(self) -> Arc<App> {
        match self {
            Self::Json(JsonApp(app)) | Self::Packed(StoredApp(app)) => app,
            Self::Kept(packed) => packed.unpack(),
        }
    }
}

impl Serialize for Definition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Json(app) => app.serialize(serializer),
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
