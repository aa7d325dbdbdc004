//! Jobs, which run to their end: Metronome's documents (metronome.md sections 2 to 4) and ours.
//!
//! [`model`] is the form that everything else works with. A document passes three stages, and a later one only
//! begins when the one before has found nothing: `schema` checks its shape, `validate` the values and then the
//! rules. [`cron`] says when a schedule is due, [`Job::definition`] what a run starts, and `roles` what the instances of
//! a gang are.

mod array;
pub mod batch;
mod definition;
mod elastic;
pub mod fields;
mod framework;
mod identity;
pub mod model;
mod parameters;
mod roles;
pub mod saved_files;
mod schema;
mod trees;
mod validate;

pub use array::{ArrayIndexes, ArrayIndexesError, JobArray, index_name};
pub use framework::Framework;
pub use identity::InstanceIdentity;
pub use model::*;
pub use parameters::{WITHHELD_INPUT_VARIABLE, check_parameters};
pub use roles::*;

pub use crate::primitives::cron;

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use crate::app::{containers_of_job, health_checks_of_role, unsupported_fields, user_without_effect};
use crate::validation::violation::{Violation, Violations};

/// Reads and validates a job (`POST /v1/jobs`).
pub fn create(document: &Value) -> Result<Job, Violations> {
    Violations::check(schema::violations(&schema::JOB, document))?;
    Violations::check(validate::values(document))?;
    Violations::check(array::array_values(document).into_iter().collect())?;
    let job = read(&*with_complete_lists(document)?)?;
    Violations::check(validate::rules(&job))?;
    Violations::check(saved_files::violations(&job))?;
    Violations::check(array::array_rules(&job).into_iter().collect())?;
    Violations::check(elastic::range_rules(&job).into_iter().collect())?;
    Ok(job)
}

/// Returns the fields of a document that a job does not have, as [`crate::app::unknown_fields`] does for apps. Schedules and
/// dependencies may have such, which have no effect; elsewhere they are errors.
pub fn unknown_fields(document: &Value) -> Vec<Violation> {
    schema::unknown(&schema::JOB, document)
}

/// Returns the fields of a job that do something else than they seem to, with what to write instead.
pub fn misleading_fields(job: &Job) -> Vec<Violation> {
    [users_without_effect(job), unsupported_fields(&serde_json::json!(job))].concat()
}

fn users_without_effect(job: &Job) -> Vec<Violation> {
    let user = |path: &str, run: &RunSpec| {
        user_without_effect(path, run.user.as_deref()?, &run.docker.as_ref()?.parameters)
    };
    if job.roles.is_empty() {
        return user("/run/user", &job.run).into_iter().collect();
    }
    let roles = job.roles.iter().enumerate();
    roles.filter_map(|(n, role)| user(&format!("/roles/{n}/user"), &role.run(&job.run))).collect()
}

/// Like [`create`], for `/v0/scheduled-jobs`, which does not know one of the fields.
pub fn create_v0(document: &Value) -> Result<Job, Violations> {
    let is_unknown = document["run"].get(schema::GRACE_PERIOD).is_some();
    let unknown = is_unknown.then(|| schema::additional("/run", &[schema::GRACE_PERIOD]));
    Violations::check(unknown.into_iter().collect())?;
    create(document)
}

/// Reads and validates a schedule (`POST /v1/jobs/{id}/schedules`).
pub fn create_schedule(document: &Value) -> Result<Schedule, Violations> {
    Violations::check(schema::violations(&schema::SCHEDULE, document))?;
    Violations::check(validate::schedule_values(document, ""))?;
    let schedule = read(document)?;
    Violations::check(validate::schedule_rules(&schedule, ""))?;
    Ok(schedule)
}

/// Reads the sidecars, init containers and health checks of a document, and returns it with their defaults filled in.
fn with_complete_lists(document: &Value) -> Result<Cow<'_, Value>, Violations> {
    let roles = 0..document["roles"].as_array().map_or(0, Vec::len);
    let roles = roles.map(|n| (format!("/roles/{n}"), format!("/roles({n})")));
    let mut complete = Cow::Borrowed(document);
    for (pointer, at) in std::iter::once(("/run".to_owned(), "/run".to_owned())).chain(roles) {
        for name in ["initContainers", "sidecars", "healthChecks"] {
            let pointer = format!("{pointer}/{name}");
            let Some(list) = document.pointer(&pointer) else { continue };
            let inside =
                |found: Violation| Violation::new(format!("{at}/{name}{}", found.path), found.message);
            let read = match name {
                "healthChecks" => health_checks_of_role(list).map(|checks| json!(checks)),
                _ => containers_of_job(list).map(|containers| json!(containers)),
            };
            let read = read.map_err(|found| Violations::invalid(found.into_iter().map(inside).collect()))?;
            if let Some(list) = complete.to_mut().pointer_mut(&pointer) {
                *list = read;
            }
        }
    }
    Ok(complete)
}

fn read<T: DeserializeOwned>(document: &Value) -> Result<T, Violations> {
    T::deserialize(document)
        .map_err(|error| Violations::invalid(vec![Violation::new("/", error.to_string())]))
}

/// Implements serde for documents whose derived implementation is an associated function (`remote = "Self"`).
/// Log entries and snapshots have their JSON as bytes, so that documents can get new fields.
macro_rules! serde_as_json {
    ($($document:ident),*) => {$(
        // These are compiled once, and not in each crate that reads or writes a command.
        impl $document {
            fn to_bytes(&self) -> serde_json::Result<Vec<u8>> {
                serde_json::to_vec(self)
            }

            fn from_value(document: &Value) -> serde_json::Result<Self> {
                $document::deserialize(document)
            }

            fn from_bytes(bytes: &[u8]) -> serde_json::Result<Self> {
                Self::from_value(&serde_json::from_slice(bytes)?)
            }
        }

        impl Serialize for $document {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    return $document::serialize(self, serializer);
                }
                let bytes = self.to_bytes().map_err(serde::ser::Error::custom)?;
                serializer.serialize_bytes(&bytes)
            }
        }

        impl<'de> Deserialize<'de> for $document {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    return Self::from_value(&Value::deserialize(deserializer)?).map_err(serde::de::Error::custom);
                }
                let bytes = <&[u8] as Deserialize>::deserialize(deserializer)?;
                Self::from_bytes(bytes).map_err(serde::de::Error::custom)
            }
        }
    )*};
}

serde_as_json!(Job, Schedule);
