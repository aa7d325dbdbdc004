//! The JSON Schemas of the types that the API takes from this crate. Those of documents follow from their field tables.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::job::{self, Job, Schedule};
use crate::{App, app};

macro_rules! schema {
    ($type:ident, $schema:expr) => {
        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                Schema::try_from($schema).unwrap_or_default()
            }
        }
    };
}

schema!(App, app::fields::json_schema());
schema!(Job, job::fields::json_schema());
schema!(Schedule, job::fields::schedule_json_schema());
