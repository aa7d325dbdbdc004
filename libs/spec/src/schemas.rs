//! The JSON Schemas of the types that the API takes from this crate. Those of documents follow from their field tables.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::json;

use crate::job::{self, Job, Schedule};
use crate::{App, Timestamp, TreeId, app};

macro_rules! schema {
    ($type:ident, inline: $is_inline:literal, $schema:expr) => {
        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn inline_schema() -> bool {
                $is_inline
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                Schema::try_from($schema).unwrap_or_default()
            }
        }
    };
}

schema!(Timestamp, inline: true, json!({"type": "string", "format": "date-time"}));
schema!(TreeId, inline: true, json!({"type": "string", "pattern": "^[0-9a-f]{64}$"}));
schema!(App, inline: false, app::fields::json_schema());
schema!(Job, inline: false, job::fields::json_schema());
schema!(Schedule, inline: false, job::fields::schedule_json_schema());
